"""Both clients keep the rules for threads, closing, interrupts and forks of ``docs/reference/library.md``."""

import copy
import gc
import multiprocessing
import pickle
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import count, islice
from pathlib import Path
from typing import Any

import anyio
import pytest
import trio

from pyminuteman import VIP, Backend
from pyminuteman.api.async_client import AsyncDaemonClient
from pyminuteman.api.client import DaemonClient
from pyminuteman.api.client_errors import DaemonError, DaemonUnreachable
from pyminuteman.server import routes
from tests.api.double import observation
from tests.api.running import Running
from tests.support.cancellations import cancelled_at, task_cancelled_at
from tests.support.interruptions import (
    PATIENCE_SECONDS,
    at_every_point,
    in_another_thread,
    in_forked_child,
    interrupted_at,
    under_signals,
    working_threads,
)
from tests.support.waiting import until

# Nothing can close a socket that an interrupt takes away as it is returned. Python does, and warns.
pytestmark = [pytest.mark.concurrent, pytest.mark.filterwarnings("ignore::ResourceWarning")]

WEB = VIP.tcp("198.18.0.1", 80, [Backend("10.0.0.1", 80)])
CALLS: dict[str, Callable[[Any], Any]] = {
    "read": lambda client: client.get("/v1/drains"),
    "change": lambda client: client.drain(node="two"),
    "refused": lambda client: gets_its_own_answer(client),  # noqa: PLW0108 - defined below
    "set_vips": lambda client: client.set_vips([WEB]),
    "events": lambda client: next(client.events()),
    "close": lambda client: client.close(),
}
ASYNC_CALLS: dict[str, Callable[[Any], Awaitable[Any]]] = {
    "change": lambda client: client.drain(node="two"),
    "set_vips": lambda client: client.set_vips([WEB]),
}
each_cancellation = pytest.mark.parametrize(
    ("loop", "cancel"),
    [("trio", cancelled_at), ("asyncio", cancelled_at), ("asyncio", task_cancelled_at)],
    ids=["trio", "anyio", "asyncio"],
)
Cancel = Callable[[int, Callable[[], Awaitable[object]]], Awaitable[bool]]
_numbers = count()


@pytest.fixture
def running(tmp_path: Path) -> Iterator[Running]:
    seen = observation()
    runners = (replace(seen.runners[0], name="pushed"),)
    found = Running(tmp_path / "api.sock", events=["first", "second"])
    found.double.seen = replace(seen, runners=runners)  # as set_vips needs them
    yield found
    found.end()
    gc.collect()  # or the warnings could fail a later test


def new_client(running: Running) -> DaemonClient:
    return DaemonClient(running.path, timeout_seconds=PATIENCE_SECONDS / 2, source="pushed")


def new_async_client(running: Running) -> AsyncDaemonClient:
    return AsyncDaemonClient(running.path, timeout_seconds=PATIENCE_SECONDS / 2, source="pushed")


def gets_its_own_answer(client: DaemonClient) -> None:
    """The daemon repeats the name of a node that it does not know."""
    name = f"node{next(_numbers)}"
    with pytest.raises(DaemonError, match=f'there is no node "{name}"'):
        client.drain(node=name)


def unless_closed(call: Callable[[], object]) -> None:
    try:
        call()
    except DaemonUnreachable as error:
        if "the client was closed" not in str(error):
            raise


@pytest.mark.parametrize(
    ("kind", "step"), [("read", 9), ("change", 13), ("refused", 29), ("set_vips", 199), ("events", 17), ("close", 1)]
)
def test_the_call_after_an_interrupt_is_right(kind: str, step: int, running: Running) -> None:
    def attempt(point: int) -> bool:
        with new_client(running) as client:
            if point % 2 or kind == "close":  # otherwise the call has to connect
                client.text("/healthz")
            was_reached = interrupted_at(point, partial(CALLS[kind], client))
            in_another_thread(partial(client.undrain, node="two"))
            assert client.text("/healthz") == "ok\n"
            assert next(change[0] for change in reversed(running.double.done) if change[0] != "push") == "undrain"
        return was_reached

    with new_client(running) as first:
        CALLS[kind](first)  # the imports are not the client's points
    at_every_point(attempt, step=step)
    until(lambda: not running.api.metrics()["connections_open"] - running.api.metrics()["streams_open"])


@pytest.mark.parametrize("kind", ["read", "events"])
@pytest.mark.parametrize("handler", [DaemonClient.close, gets_its_own_answer])
def test_a_signal_handler_may_use_the_client(kind: str, handler: Callable[[DaemonClient], None], running: Running) -> None:
    def call(client: DaemonClient) -> None:
        answer = CALLS[kind](client)
        assert "drains" in answer or answer["kind"] == "hello"

    def attempt(point: int) -> bool:
        with new_client(running) as client:
            client.text("/healthz")
            was_reached = interrupted_at(point, partial(unless_closed, partial(call, client)), partial(handler, client))
            in_another_thread(partial(gets_its_own_answer, client))
        return was_reached

    at_every_point(attempt, step=23)


def test_a_new_stream_goes_on_where_an_interrupted_one_stopped(running: Running) -> None:
    def attempt(point: int) -> bool:
        with new_client(running) as client:
            events = client.events(since=0)
            hello = next(events)
            was_reached = interrupted_at(point, partial(next, events))
            again = client.events(since=hello["id"], life=hello["life"])
            assert [event.get("text") for event in islice(again, 3)] == [None, "first", "second"]
        return was_reached

    at_every_point(attempt, step=2)


@pytest.mark.parametrize("handler", ["interrupt", "call", "close"])
def test_threads_share_a_client_under_signals(handler: str, running: Running) -> None:
    with new_client(running) as client:
        call: Callable[[], None] = partial(gets_its_own_answer, client)
        if handler == "close":
            call = partial(unless_closed, lambda: client.get("/v1/drains")["drains"])
        more: dict[str, Any] = {"interrupt": {}, "call": {"handler": call}, "close": {"handler": client.close}}[handler]
        with working_threads(call, call):
            under_signals(call, count=30, after_each=call, **more)


def test_a_change_does_not_overtake_one_whose_client_gave_up(running: Running, monkeypatch: pytest.MonkeyPatch) -> None:
    caller, slow = routes._caller, [True]

    async def slow_at_first(request: Any) -> str:
        if slow and slow.pop():
            await trio.sleep(0.3)
        return await caller(request)

    monkeypatch.setattr(routes, "_caller", slow_at_first)
    with DaemonClient(running.path, timeout_seconds=0.05) as hasty, suppress(DaemonUnreachable):
        hasty.drain(node="two")
    with new_client(running) as client:
        client.undrain(node="two")
    until(lambda: len(running.double.done) == 2)
    assert [change[0] for change in running.double.done] == ["drain", "undrain"]


def test_a_child_forked_during_calls_has_its_own_connection(running: Running) -> None:
    with new_client(running) as client, working_threads(partial(gets_its_own_answer, client)):
        for _ in range(3):
            in_forked_child(partial(gets_its_own_answer, client))


@pytest.mark.parametrize("copied", [copy.copy, copy.deepcopy, lambda client: pickle.loads(pickle.dumps(client))])  # noqa: S301
def test_copies_of_clients_work(copied: Callable[[Any], Any], running: Running) -> None:
    async def main() -> None:
        async with new_async_client(running) as client, client.events() as events:
            assert await copied(client).members()
            with pytest.raises(TypeError, match="event stream cannot be copied"):
                copied(events)

    anyio.run(main)
    with new_client(running) as client:
        client.vips()
        with copied(client) as second:
            second.set_vips([WEB])
        gets_its_own_answer(client)
        with pytest.raises(TypeError, match="generator"):
            copied(client.events())


@pytest.mark.filterwarnings("ignore:.*multi-threaded:DeprecationWarning")
def test_process_pools_take_a_clients_methods(running: Running) -> None:
    context = multiprocessing.get_context("fork")
    with new_client(running) as client:
        client.vips()
        with context.Pool(2) as pool:
            assert pool.map_async(client.text, ["/healthz"] * 8).get(PATIENCE_SECONDS) == ["ok\n"] * 8
        with ProcessPoolExecutor(2, context) as executor:
            assert list(executor.map(client.text, ["/healthz"] * 8, timeout=PATIENCE_SECONDS)) == ["ok\n"] * 8


def test_vip_takes_a_vip(running: Running) -> None:
    absent = VIP.tcp("198.18.9.9", 81, [])
    with new_client(running) as client, pytest.raises(DaemonError, match=r'no VIP "tcp://198\.18\.9\.9:81"'):
        client.drain(backend="10.0.0.1:80", vip=absent)


# The async client


@each_cancellation
@pytest.mark.parametrize(("kind", "step"), [("change", 1), ("set_vips", 5)])
def test_the_call_after_a_cancellation_is_right(kind: str, step: int, loop: str, cancel: Cancel, running: Running) -> None:
    async def attempt(point: int) -> bool:
        async with new_async_client(running) as client:
            was_reached = await cancel(point, partial(ASYNC_CALLS[kind], client))
            if kind == "set_vips":
                await client.set_vips([])
                assert not running.double.done[-1][2].vips
            else:
                await client.undrain(node="two")
                assert running.double.done[-1][0] == "undrain"
        return was_reached

    at_every_point(lambda point: anyio.run(attempt, point, backend=loop), step=step)
    until(lambda: not running.api.metrics()["connections_open"])


@each_cancellation
def test_a_cancelled_block_ends(loop: str, cancel: Cancel, running: Running) -> None:
    async def block() -> None:
        async with new_async_client(running) as client, client.events(since=0) as events:
            await anext(events)

    at_every_point(lambda point: anyio.run(cancel, point, block, backend=loop))
    until(lambda: not running.api.metrics()["connections_open"])


@each_cancellation
def test_a_stream_goes_on_after_cancelled_reads(loop: str, cancel: Cancel, running: Running) -> None:
    async def attempt(point: int) -> bool:
        texts = []

        async def read() -> None:
            texts.append((await anext(events)).text)

        async with new_async_client(running) as client, client.events() as events:
            await cancel(2, read)  # so that the next read has to connect again
            running.tell("sync", "a")
            running.tell("sync", "b")
            was_reached = await cancel(point, read)
            while texts[-1:] != ["b"]:
                await read()
        assert texts == ["a", "b"]
        return was_reached

    at_every_point(lambda point: anyio.run(attempt, point, backend=loop))


@pytest.mark.parametrize("loop", ["trio", "asyncio"])
def test_the_block_may_end_during_calls(loop: str, running: Running) -> None:
    async def until_it_fails(call: Callable[[], Awaitable[object]]) -> None:
        with suppress(DaemonError):
            while True:
                await call()

    async def attempt(point: int) -> bool:
        async with anyio.create_task_group() as group:
            async with new_async_client(running) as client, client.events() as events:
                group.start_soon(until_it_fails, client.drains)
                group.start_soon(until_it_fails, partial(anext, events))
                for _ in range(point - 1):
                    await anyio.lowlevel.checkpoint()
            await client.__aexit__(None, None, None)
        return point < 20

    at_every_point(lambda point: anyio.run(attempt, point, backend=loop))


def test_a_child_inherits_neither_turns_nor_streams(running: Running) -> None:
    def child(client: AsyncDaemonClient, events: Any) -> None:
        anyio.run(client.set_vips, [WEB])
        with pytest.raises(DaemonUnreachable, match="before a fork"):
            anyio.run(events.__anext__)

    def waiting_vips() -> Iterator[VIP]:
        """The fork comes while the parent's ``set_vips`` has its turn."""
        in_another_thread(partial(in_forked_child, partial(child, *opened)))
        yield WEB

    async def main() -> None:
        async with new_async_client(running) as client, client.events() as events:
            opened.extend([client, events])
            await client.set_vips(waiting_vips())

    opened: list[Any] = []
    anyio.run(main, backend="trio")
