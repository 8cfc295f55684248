"""Connections that have ended, but are still in the kernel's list, do not hold a drain back."""

import threading
from collections.abc import Callable, Iterator

import pytest

from pyminuteman.ipvs import Desired, Destination, DrainPolicy, ForwardingMethod, IPVSTable, Persistence, Scope, Service
from pyminuteman.ipvs.connections import parse_connections
from pyminuteman.testing.fake_kernel import FakeKernel
from tests.support.waiting import PATIENCE_SECONDS

pytestmark = pytest.mark.concurrent

WEB = Service.tcp("11.0.0.1", 80)
STAYS, LEAVES = Destination("10.0.0.5", 8080), Destination("10.0.0.6", 8080)


def line(
    state: str, *, client_port: str = "1267", virtual: str = "0B000001", destination: str = "0A000006", expires: int = 100
) -> str:
    return f"TCP 0A000009 {client_port} {virtual} 0050 {destination} 1F90 {state} {expires:7}"


def draining_table(
    lines: list[str],
    active: int,
    inactive: int,
    service: Service = WEB,
    leaves: Destination = LEAVES,
    *,
    drain_udp: bool = False,
) -> int:
    """How much is still draining at the second look."""
    kernel = FakeKernel()
    table = IPVSTable(scope=Scope.everything(), backend=kernel, drain=DrainPolicy(60, drain_udp), clock=lambda: 0.0)
    table.converge({service: (STAYS, leaves)})
    assert len(table.converge({service: (STAYS,)}).draining) == 1
    leaving = next(row for row in table.snapshot().destinations(service.key) if row.key == leaves.key)
    kernel.connect(service.key, leaving, active=active, inactive=inactive)
    kernel.connections = lines
    return len(table.converge({service: (STAYS,)}).draining)


@pytest.mark.parametrize("state", ["TIME_WAIT", "CLOSE", "CLOSED"])
def test_an_ended_connection_does_not_delay_a_drain(state: str) -> None:
    assert draining_table([line(state)], active=0, inactive=1) == 0


@pytest.mark.parametrize("state", ["FIN_WAIT", "SYN_RECV", "LAST_ACK", "CLOSE_WAIT"])
def test_a_stalled_connection_delays_a_drain(state: str) -> None:
    assert draining_table([line("TIME_WAIT"), line(state)], active=0, inactive=2) == 1


def test_an_established_connection_delays_a_drain_even_if_the_list_misses_it() -> None:
    assert draining_table([], active=1, inactive=0) == 1


def test_unrelated_connections_do_not_delay_a_drain() -> None:
    others = [
        line("FIN_WAIT", destination="0A000005"),
        line("FIN_WAIT", virtual="0B000002"),
        line("NONE", client_port="0000"),
    ]
    assert draining_table(others, active=0, inactive=1) == 0


def test_a_firewall_mark_matches_every_virtual_address() -> None:
    assert draining_table([line("FIN_WAIT", virtual="0B000007")], active=0, inactive=1, service=Service.fwmark(7)) == 1


def test_port_0_stands_for_every_port() -> None:
    key = Service.tcp("11.0.0.1", 80).key
    (one,) = parse_connections([line("ESTABLISHED")])
    assert one.concerns(key, LEAVES)
    assert not one.concerns(Service.tcp("11.0.0.1", 81).key, LEAVES)
    every = Service.tcp("11.0.0.1", 0, persistence=Persistence())
    for service in (every, Service.fwmark(7)):
        assert one.concerns(service.key, Destination(LEAVES.address, 0))
        assert not one.concerns(service.key, Destination("10.0.0.7", 0))


@pytest.mark.parametrize("service", [Service.tcp("11.0.0.1", 0, persistence=Persistence()), Service.fwmark(7)])
@pytest.mark.parametrize(("state", "left"), [("CLOSE_WAIT", 1), ("FIN_WAIT", 1), ("TIME_WAIT", 0)])
def test_half_closed_connections_to_a_destination_of_port_0_hold_it_back(service: Service, state: str, left: int) -> None:
    leaves = Destination(LEAVES.address, 0)
    assert draining_table([line(state)], active=0, inactive=1, service=service, leaves=leaves) == left


def test_udp_to_a_destination_of_port_0_holds_it_back_if_asked_for() -> None:
    service, leaves = Service.udp("11.0.0.1", 0, persistence=Persistence()), Destination(LEAVES.address, 0)
    udp = line("UDP").replace("TCP", "UDP")
    assert draining_table([udp], 0, 1, service, leaves, drain_udp=True) == 1
    assert draining_table([], 0, 0, service, leaves, drain_udp=True) == 0


@pytest.mark.parametrize("forward", [ForwardingMethod.ROUTE, ForwardingMethod.TUNNEL])
@pytest.mark.parametrize(("expires", "left"), [(119, 1), (115, 1), (114, 0), (3, 0)])
def test_a_quiet_fin_wait_connection_has_ended_under_direct_return(forward: ForwardingMethod, expires: int, left: int) -> None:
    leaves = Destination(LEAVES.address, LEAVES.port, forward=forward)
    assert draining_table([line("FIN_WAIT", expires=expires)], 0, 1, leaves=leaves) == left
    assert draining_table([line("FIN_WAIT", expires=expires)], 0, 1) == 1, "masqueraded: we see the server end it"
    assert draining_table([line("LAST_ACK", expires=expires)], 0, 1, leaves=leaves) == 1


CHECKS = [line("SYN_RECV", client_port="0001", expires=54), line("SYN_RECV", client_port="0002", expires=3)]


@pytest.mark.parametrize(
    ("others", "active", "inactive", "left"),
    [
        pytest.param([], 2, 0, 0, id="only checks"),
        pytest.param([line("TIME_WAIT")], 2, 1, 0, id="and an ended connection"),
        pytest.param([line("ESTABLISHED", virtual="0B000002")], 2, 0, 0, id="and a client of another service"),
        pytest.param([line("CLOSE_WAIT")], 2, 1, 1, id="and a half-closed connection"),
        pytest.param([line("ESTABLISHED", expires=3)], 3, 0, 1, id="and an idle connection"),
        pytest.param([line("ESTABLISHED")], 2, 0, 1, id="and a connection that was not counted yet"),
        pytest.param([line("SYN_RECV", expires=55)], 3, 0, 1, id="and a handshake that has just begun"),
        pytest.param(CHECKS, 3, 0, 1, id="listed twice, while the list misses a connection"),
    ],
)
def test_the_half_open_checks_of_a_balancer_hold_no_drain(others: list[str], active: int, inactive: int, left: int) -> None:
    assert draining_table([*CHECKS, *others], active, inactive) == left


@pytest.mark.parametrize(
    ("others", "active", "counted"),
    [([], 2, 0), ([], 3, 3), ([line("ESTABLISHED")], 2, 2), ([line("ESTABLISHED", virtual="0B000002")], 2, 0)],
)
def test_nor_do_they_count_for_the_drains_of_a_cluster(others: list[str], active: int, counted: int) -> None:
    kernel, drained = FakeKernel(), Destination("10.0.0.6", 8080, weight=0)
    table = IPVSTable(scope=Scope.everything(), backend=kernel)
    table.converge({WEB: (STAYS, drained)})
    kernel.connect(WEB, drained, active=active)
    kernel.connections = [*CHECKS, *others]
    assert table.statistics_for_drains()[WEB.key].destinations[drained].connections.active == counted


class Slow(FakeKernel):
    """Its list of connections is long, and stops in the middle until it may go on."""

    readings = 0

    def __init__(self) -> None:
        super().__init__()
        self.go_on = threading.Event()

    def connection_lines(self) -> Iterator[str]:
        self.readings += threading.current_thread().name == "minuteman-connections"
        others = [line("TIME_WAIT", destination="0A0000FF")] * 5000
        yield from others
        assert self.go_on.wait(PATIENCE_SECONDS)
        yield from others
        yield from self.connections


def join_searches() -> None:
    for thread in threading.enumerate():
        if thread.name == "minuteman-connections":
            thread.join(PATIENCE_SECONDS)


def settled(table: IPVSTable, wanted: Desired) -> int:
    """How much drains after the reading that is under way."""
    join_searches()
    return len(table.converge(wanted).draining)


@pytest.fixture
def slow() -> Iterator[Slow]:
    kernel = Slow()
    yield kernel
    kernel.go_on.set()


WEBS = [Service.tcp("11.0.0.1", port) for port in range(80, 90)]


def draining(kernel: FakeKernel, clock: Callable[[], float] = lambda: 0.0) -> IPVSTable:
    """Ten services, each with a destination that leaves, of which one connection is not counted as active."""
    table = IPVSTable(scope=Scope.everything(), backend=kernel, drain=DrainPolicy(60), clock=clock)
    table.converge(dict.fromkeys(WEBS, (STAYS, LEAVES)))
    table.converge(dict.fromkeys(WEBS, (STAYS,)))
    for service in WEBS:
        kernel.connect(service.key, LEAVES, 0, 1)
    return table


def test_one_background_scan_serves_all_services(slow: Slow) -> None:
    slow.connections = [line("FIN_WAIT"), line("TIME_WAIT")]
    table, wanted = draining(slow), dict.fromkeys(WEBS, (STAYS,))
    new = Service.tcp("11.0.0.2", 80)
    for rows in ((STAYS,), (STAYS, LEAVES), ()):
        left = [key for key, _, _ in table.converge({**wanted, new: rows}).draining]
        assert left[: len(WEBS)] == [service.key for service in WEBS]
        assert {row for row in table.snapshot().destinations(new.key) if row.weight} == set(rows)
    slow.go_on.set()
    assert settled(table, wanted) == 1, "that of port 80 is half-closed"
    join_searches()
    assert slow.readings == 2, "one for all, and another one for that which is left"


def test_a_destination_reused_during_a_scan_is_scanned_again(slow: Slow) -> None:
    table, wanted = draining(slow), dict.fromkeys(WEBS, (STAYS,))
    table.converge(wanted)
    table.converge({**wanted, WEBS[0]: (STAYS, LEAVES)})
    table.converge(wanted)
    slow.go_on.set()
    assert settled(table, wanted) == 1
    assert settled(table, wanted) == 0


@pytest.mark.parametrize("what", ["too many", "too slow", "refused"])
def test_an_unreadable_connection_list_drains_until_the_deadline(what: str) -> None:
    now = [0.0]

    class Kernel(FakeKernel):
        def connection_lines(self) -> Iterator[str]:
            for count in range(60_000 if what == "too many" else 2000):
                if what == "refused" and count == 1000:
                    raise PermissionError
                if what == "too slow" and count == 1000:
                    now[0] += 31
                yield line("TIME_WAIT")

    table, wanted = draining(Kernel(), lambda: now[0]), dict.fromkeys(WEBS, (STAYS,))
    assert settled(table, wanted) == len(WEBS)
    assert settled(table, wanted) == len(WEBS)
    now[0] = 60.0
    assert settled(table, wanted) == 0


def test_closing_the_table_cancels_a_scan(slow: Slow) -> None:
    table, before = draining(slow), set(threading.enumerate())
    table.converge(dict.fromkeys(WEBS, (STAYS,)))
    (reading,) = set(threading.enumerate()) - before
    table.close()
    slow.go_on.set()
    reading.join(PATIENCE_SECONDS)
    assert not reading.is_alive()
