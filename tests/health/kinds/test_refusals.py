"""A UDP check sends only its message, and fails when the host's clients get the ICMP errors in its place."""

import socket
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass

import pytest
import trio

from pyminuteman.health.checks import ConnectionRefused
from pyminuteman.health.kinds.exchanges import DatagramCheck
from pyminuteman.health.kinds.refusals import note_refusal, note_reply
from pyminuteman.health.monitor import Target, open_monitor
from tests.support.virtual_time import on_virtual_clock


@pytest.fixture
def collector() -> Iterator[socket.socket]:
    with socket.socket(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as sock:
        sock.bind(("127.0.0.1", 0))
        yield sock


def check_of(collector: socket.socket) -> DatagramCheck:
    return DatagramCheck(*collector.getsockname(), b"ping", None, 0.5)


@on_virtual_clock
async def test_only_a_recent_error_about_its_own_port_fails_a_check(collector: socket.socket) -> None:
    check = check_of(collector)
    note_refusal(check.address, check.port + 1)
    await check.run()
    note_refusal(check.address, check.port)
    with pytest.raises(ConnectionRefused, match="a datagram from this host was refused"):
        await check.run()
    await trio.sleep(1)
    await check.run()


@on_virtual_clock
async def test_one_error_a_second_keeps_a_server_out_and_each_check_is_one_datagram(collector: socket.socket) -> None:
    async with open_monitor() as monitor:
        monitor.watch({"log": Target(check_of(collector))})
        await trio.sleep(5)
        note_refusal(*collector.getsockname())
        await trio.sleep(15)
        assert monitor.metrics()["became_unhealthy_total"] == 0, "a single error is not enough"
        for second in range(30):
            note_refusal(*collector.getsockname())
            await trio.sleep(1)
            assert second < 5 or not monitor.health("log").healthy
        await trio.sleep(5)
        assert monitor.health("log").healthy
        checks = monitor.metrics()["checks_total"] + monitor.metrics()["running"]
    assert checks < 29
    assert {collector.recv(9) for _ in range(checks)} == {b"ping"}
    with pytest.raises(BlockingIOError):
        collector.recv(9)


class LimitedHost:
    """Loopback has no limit on ICMP errors, so this plays inet_peer_xrlim_allow for ports that only pretend to be closed."""

    def __init__(self) -> None:
        self.closed: set[int] = set()
        self._next_error_at = trio.current_time()

    def refuses(self, port: int) -> bool:
        now = trio.current_time()
        if port not in self.closed or now < self._next_error_at:
            return False
        self._next_error_at = max(self._next_error_at, now - 5) + 1
        return True


@dataclass(frozen=True)
class LimitedCheck:
    host: LimitedHost
    check: DatagramCheck

    async def run(self) -> None:
        if self.host.refuses(self.check.port):
            note_refusal(self.check.address, self.check.port)
            raise ConnectionRefused("refused")
        await self.check.run()


@pytest.mark.parametrize(("address", "count"), [("127.0.0.1", 1), ("127.0.0.1", 3), ("::1", 3), ("127.0.0.1", 20)])
@on_virtual_clock
async def test_a_stopped_server_stays_out_returns_soon_and_gets_only_the_message(address: str, count: int) -> None:
    host, family = LimitedHost(), socket.AF_INET6 if ":" in address else socket.AF_INET
    with ExitStack() as stack:
        sockets = [
            stack.enter_context(socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)) for _ in range(count + 1)
        ]
        for sock in sockets:
            sock.bind((address, 0))
        ports = [sock.getsockname()[1] for sock in sockets]
        host.closed = set(ports[1:])
        for port in host.closed:
            note_refusal(address, port)
        async with open_monitor() as monitor:
            monitor.watch(
                {port: Target(LimitedCheck(host, DatagramCheck(address, port, b"ping", None, 0.5))) for port in ports}
            )
            await trio.sleep(10)
            for _ in range(100):
                await trio.sleep(1)
                assert [port for port in ports if monitor.health(port).healthy] == ports[:1]
            host.closed.clear()
            await trio.sleep(6)
            assert all(monitor.health(port).healthy for port in ports)
            checks = monitor.metrics()["checks_total"] + monitor.metrics()["running"]
        received = []
        for sock in sockets:
            with suppress(BlockingIOError):
                while True:
                    received.append(sock.recv(9))
    assert set(received) == {b"ping"}
    assert len(received) <= checks


async def seconds_until_it_passes(check: DatagramCheck, *, other_port_refuses: bool) -> float:
    began = trio.current_time()
    for _ in range(100):
        if other_port_refuses:
            note_refusal(check.address, check.port + 1)
        with suppress(ConnectionRefused):
            await check.run()
            break
    return round(trio.current_time() - began)


@on_virtual_clock
async def test_a_checks_own_refusal_stands_until_it_expires_while_another_port_takes_the_errors(
    collector: socket.socket,
) -> None:
    check = check_of(collector)
    collector.close()
    with pytest.raises(ConnectionRefused):
        await check.run()
    with socket.socket(type=socket.SOCK_DGRAM) as restarted:
        restarted.bind((check.address, check.port))
        assert await seconds_until_it_passes(check, other_port_refuses=True) == 30


@on_virtual_clock
async def test_silence_that_has_misled_is_not_believed_again_but_a_reply_is(collector: socket.socket) -> None:
    check = check_of(collector)
    for seconds in 2, 30, 2:
        note_refusal(check.address, check.port)
        assert await seconds_until_it_passes(check, other_port_refuses=False) == seconds
    note_refusal(check.address, check.port)
    note_reply(check.address, check.port)
    await check.run()
