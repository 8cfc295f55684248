"""Calls that come at once wait their turn, on one client and on several, and each change is made once."""

import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, suppress
from pathlib import Path
from random import Random

import anyio
import pytest

from pyminuteman._system.http_server import ServerLimits
from pyminuteman.api.async_client import AsyncDaemonClient
from pyminuteman.api.client import DaemonClient
from pyminuteman.api.client_errors import DaemonRefused, DaemonUnreachable, is_busy, no_connection, no_turn, pause_seconds
from tests.api.running import Running
from tests.support.waiting import PATIENCE_SECONDS, until

LONG = 300.0
each_loop = pytest.mark.parametrize("loop", ["trio", "asyncio"])


def serving(path: Path, connections: int) -> Iterator[Running]:
    found = Running(path / "api.sock", ServerLimits(connections=connections, head_seconds=LONG, body_seconds=LONG))
    yield found
    found.end()


@pytest.fixture
def running(tmp_path: Path) -> Iterator[Running]:
    yield from serving(tmp_path, 64)


@pytest.fixture
def small(tmp_path: Path) -> Iterator[Running]:
    yield from serving(tmp_path, 2)


def reasons(running: Running) -> list[int]:
    return sorted(int(change[-1]) for change in running.double.done)


@each_loop
def test_one_client_stays_within_the_limits_beside_its_streams(loop: str, running: Running) -> None:
    async def main() -> None:
        async with AsyncDaemonClient(running.path, timeout_seconds=LONG) as client, AsyncExitStack() as streams:
            for _ in range(17):
                await streams.enter_async_context(client.events())
            async with anyio.create_task_group() as group:
                for _ in range(100):
                    group.start_soon(client.members)

    anyio.run(main, backend=loop)
    assert running.api.metrics()["requests_total"] == 117


@each_loop
def test_several_clients_make_each_change_once(loop: str, small: Running) -> None:
    async def drain(client: AsyncDaemonClient, number: int) -> None:
        await client.drain(node="two", reason=str(number))

    async def main() -> None:
        async with AsyncExitStack() as stack:
            clients = [await stack.enter_async_context(AsyncDaemonClient(small.path, timeout_seconds=LONG)) for _ in range(3)]
            async with anyio.create_task_group() as group:
                for number in range(30):
                    group.start_soon(drain, clients[number % 3], number)

    anyio.run(main, backend=loop)
    assert reasons(small) == list(range(30))


@pytest.mark.parametrize("count", [1, 10])
def test_threads_make_each_change_once(count: int, small: Running) -> None:
    with ExitStack() as stack, ThreadPoolExecutor(20) as pool:
        clients = [stack.enter_context(DaemonClient(small.path, timeout_seconds=LONG)) for _ in range(count)]
        answers = pool.map(lambda at: clients[at % count].post("/v1/drain", {"node": "two", "reason": str(at)}), range(40))
        assert all(answer["done"] for answer in answers)
    assert reasons(small) == list(range(40))


def test_a_stream_takes_no_turn_and_ends_with_its_client(running: Running) -> None:
    with ThreadPoolExecutor(1) as pool, DaemonClient(running.path, timeout_seconds=LONG) as client:
        events = client.events()
        assert next(events)["kind"] == "hello"
        assert client.get("/v1/status")["version"] == 1
        running.tell("member_down", "two")
        assert next(events)["text"] == "two"
        rest = pool.submit(list, events)
        until(rest.running)
        client.close()
        assert isinstance(rest.exception(LONG), DaemonUnreachable)


def test_the_wait_for_a_full_daemon_ends(small: Running) -> None:
    with DaemonClient(small.path, timeout_seconds=LONG) as holder, DaemonClient(small.path, timeout_seconds=0.3) as client:
        streams = [holder.events(), holder.events()]
        assert [next(stream)["kind"] for stream in streams] == ["hello", "hello"]

        def is_refused() -> bool:
            with pytest.raises((DaemonRefused, DaemonUnreachable)) as caught:  # on a slow host a read may time out first
                client.get("/v1/status")
            return is_busy(caught.value)

        until(is_refused)


def test_the_wait_for_another_thread_ends(tmp_path: Path) -> None:
    with DaemonClient(tmp_path / "s", timeout_seconds=0.01) as client, client._channels._turn, ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(client.post, "/v1/reload")
        with pytest.raises(DaemonRefused, match="nothing was sent"):
            waiting.result(LONG)


# On asyncio anyio itself waits for room, and leaves its socket to the garbage collector when that wait is cancelled.
@pytest.mark.parametrize("loop", ["trio", "threads"])
def test_a_call_waits_while_the_queue_of_the_socket_is_full(loop: str, tmp_path: Path) -> None:
    async def main() -> None:
        async with AsyncDaemonClient(tmp_path / "s", timeout_seconds=0.2) as client:
            await client.reload()

    with socket.socket(socket.AF_UNIX) as listener, ExitStack() as stack:
        listener.bind(str(tmp_path / "s"))
        listener.listen(0)
        with suppress(BlockingIOError):
            while True:
                waiting = stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK))
                waiting.connect(str(tmp_path / "s"))
        blocking = stack.enter_context(DaemonClient(tmp_path / "s", timeout_seconds=0.2))
        with pytest.raises(DaemonUnreachable, match=r"accepts no connections|no answer within"):
            blocking.post("/v1/reload") if loop == "threads" else anyio.run(main, backend=loop)


def test_only_requests_that_were_not_begun_are_repeated() -> None:
    assert is_busy(no_connection(BlockingIOError(), Path("/s")))
    assert is_busy(no_turn(1))
    assert not is_busy(DaemonRefused(503, "too_long", "the request timed out"))
    assert not is_busy(no_connection(ConnectionRefusedError(), Path("/s")))


@pytest.mark.parametrize(("refusals", "most"), [(1, 0.05), (3, 0.2), (10_000, 1.0)])
def test_pauses_grow_up_to_a_second(refusals: int, most: float) -> None:
    assert most / 2 <= pause_seconds(refusals, Random(1)) <= most  # noqa: S311


def test_a_refusal_that_arrives_with_the_answer_before_it_is_not_lost(tmp_path: Path) -> None:
    """The daemon answers, and evicts the connection at once. The next change must wait its turn, and not fail."""
    done = b'HTTP/1.1 200 OK\r\ncontent-length: 14\r\n\r\n{"done": true}'
    error = b'{"error": {"code": "busy", "message": "there are too many connections", "hint": ""}}'
    busy = b"HTTP/1.1 503 Busy\r\nconnection: close\r\ncontent-length: %d\r\n\r\n%s" % (len(error), error)

    def serve(listener: socket.socket) -> None:
        for answers in (done + busy, done):
            with listener.accept()[0] as connection:
                request = b""
                while not request.endswith(b"{}"):
                    request += connection.recv(4096)
                connection.sendall(answers)

    with socket.create_server(str(tmp_path / "api.sock"), family=socket.AF_UNIX) as listener, ThreadPoolExecutor(1) as pool:
        listener.settimeout(PATIENCE_SECONDS)
        pool.submit(serve, listener)
        with DaemonClient(tmp_path / "api.sock", timeout_seconds=LONG) as client:
            assert [client.post("/v1/drain"), client.post("/v1/drain")] == [{"done": True}] * 2
