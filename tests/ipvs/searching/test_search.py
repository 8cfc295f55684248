"""A table with conntrack and a long list of connections. tests/kernel/test_busy_host.py has the real ones."""

import threading
from dataclasses import replace

import pytest

from pyminuteman.ipvs import DrainPolicy, ForwardingMethod, IPVSTable, Scope
from pyminuteman.ipvs.connections import parse_connections
from pyminuteman.ipvs.searching.tracked import Tracked
from pyminuteman.ipvs.statistics import Connections
from pyminuteman.testing.fake_kernel import FakeKernel
from tests.support.ipvs.connection_lines import LEAVES, STAYS, WEB, line
from tests.support.waiting import PATIENCE_SECONDS


class BusyHost(FakeKernel):
    def __init__(self, tracked, *, others=100_000, drain=None):
        super().__init__()
        self.tracked, self.may_answer, self.cut, self.now = tracked, threading.Event(), [], 0.0
        self.may_answer.set()
        self.table = IPVSTable(scope=Scope.everything(), backend=self, drain=drain, clock=lambda: self.now)
        self.table.converge({WEB: (replace(STAYS, weight=0), LEAVES)})
        self.connect(WEB, STAYS, 0, others)
        counted = tracked.counted or Connections(1)
        self.connect(WEB, LEAVES, counted.active, counted.inactive)
        self.connections = [line(port, "TIME_WAIT", destination="0A000005") for port in range(1, 600)]

    def tracked_connections(self, rows, _is_enough):
        assert self.may_answer.wait(PATIENCE_SECONDS)
        return dict.fromkeys(rows, self.tracked)

    def converge(self, *rows):
        """Return the weights in the kernel."""
        for thread in threading.enumerate():
            if thread.name == "minuteman-connections" and self.may_answer.is_set():
                thread.join(PATIENCE_SECONDS)
        self.table.converge({WEB: rows}, audit=False, on_cut=lambda cut, _: self.cut.extend(c.client_port for c in cut))
        return [row.weight for row in self.table[WEB]]


def answer(*states, active=0, inactive=0, **more):
    connections = parse_connections(line(port, state) for port, state in enumerate(states, 1))
    return Tracked(list(connections), counted=Connections(active, inactive), **more)


def with_checks(count, tracked):
    checks = parse_connections(line(1000 + port, "SYN_RECV") for port in range(count))
    return replace(tracked, open=tracked.open + [replace(check, expires_seconds=0) for check in checks])


def test_a_destination_takes_no_new_connections_before_its_own_are_searched():
    host = BusyHost(answer(active=1))
    host.connections = [line(1), line(2, "SYN_RECV")]
    assert (host.converge(STAYS), host.cut) == ([1, 0], [])
    host.connections = [line(1), line(2), line(3)]
    host.converge(STAYS)
    assert (host.converge(STAYS), host.cut) == ([1], [1, 2, 3])


def test_conntrack_is_asked_although_the_list_is_short():
    """The list skips entries when others expire while it is read."""
    host = BusyHost(answer("ESTABLISHED", "ESTABLISHED", active=2), others=0)
    host.connections = [line(2)]
    for _ in range(3):
        host.converge(STAYS)
    assert host.cut == [1, 2]


def test_a_handshake_is_reported_only_if_the_server_has_answered():
    """A client that still waits for an answer would take the knock for one."""
    tracked = answer("SYN_RECV", "SYN_RECV", active=2)
    waiting, answered = (replace(connection, expires_seconds=60) for connection in tracked.open)
    host = BusyHost(replace(tracked, open=[waiting, replace(answered, is_answered=True)]))
    for _ in range(3):
        host.converge(STAYS)
    assert host.cut == [2]


def test_new_connections_move_while_the_search_goes_on():
    host = BusyHost(answer("ESTABLISHED", active=1))
    host.may_answer.clear()
    assert host.converge(STAYS) == [1, 0]
    assert host.converge(replace(STAYS, weight=2)) == [2, 0]
    host.may_answer.set()
    assert (host.converge(STAYS), host.cut) == ([1], [1])


def test_a_destination_that_returns_during_the_search_keeps_its_connections():
    host = BusyHost(answer("ESTABLISHED", active=1))
    for _ in range(2):
        host.converge(STAYS)
    assert (host.converge(STAYS, LEAVES), host.cut) == ([1, 1], [])


def test_the_search_does_not_begin_a_second_drain():
    host = BusyHost(answer("ESTABLISHED", active=1), drain=DrainPolicy(60))
    host.converge(STAYS)
    host.now = 61
    host.converge(STAYS)
    assert (host.converge(STAYS), host.cut) == ([1], [1])


def test_the_list_supplies_what_conntrack_lacks():
    host = BusyHost(answer("ESTABLISHED", active=2))
    host.connections += [line(1), line(2)]
    for _ in range(2):
        host.converge(STAYS)
    assert (host.converge(STAYS), host.cut) == ([1], [1, 2])


@pytest.mark.parametrize(
    ("tracked", "weights"),
    [
        (answer(inactive=10, ended=10), [1]),
        (answer(inactive=10, ended=9), [1, 0]),
        (answer("CLOSE_WAIT", inactive=10, ended=9), [1, 0]),
        (answer(inactive=1), [1, 0]),
    ],
    ids=["ended", "one is missing", "half closed", "flushed"],
)
def test_only_a_complete_answer_ends_the_drain_of_a_removed_destination(tracked, weights):
    host = BusyHost(tracked, drain=DrainPolicy(60))
    assert [host.converge(STAYS) for _ in range(3)][-1] == weights


@pytest.mark.parametrize(
    ("tracked", "others", "is_awaited"),
    [
        pytest.param(with_checks(30, answer(active=30)), 100_000, False, id="checks"),
        pytest.param(with_checks(30, answer("ESTABLISHED", active=31)), 100_000, True, id="checks and a client"),
        pytest.param(answer(active=1), 100_000, True, id="flushed"),
        pytest.param(Tracked(), 100_000, True, id="cut short"),
        pytest.param(with_checks(30, answer(active=31)), 100_000, True, id="checks and a flushed client"),
    ],
)
def test_what_the_drain_of_a_cluster_waits_for(tracked, others, is_awaited):
    host, drained = BusyHost(tracked, others=others), replace(LEAVES, weight=0)
    host.converge(STAYS, drained)
    assert bool(host.table.statistics_for_drains()[WEB.key].destinations[drained].connections.active) == is_awaited


def test_checks_do_not_hide_a_client_that_only_the_list_has():
    host, drained = BusyHost(with_checks(30, answer(active=31)), others=20_000), replace(LEAVES, weight=0)
    host.connections.append(line(1))
    host.converge(STAYS, drained)
    assert host.table.statistics_for_drains()[WEB.key].destinations[drained].connections.active


def test_the_list_supplies_a_check_that_conntrack_has_forgotten():
    host, drained = BusyHost(with_checks(30, answer(active=31)), others=20_000), replace(LEAVES, weight=0)
    without_seconds_left, _ = line(1, "SYN_RECV").rsplit(maxsplit=1)
    host.connections.append(f"{without_seconds_left} 30")
    host.converge(STAYS, drained)
    assert not host.table.statistics_for_drains()[WEB.key].destinations[drained].connections.active


def test_a_scheduler_that_cannot_skip_a_weight_of_0_loses_its_destination_at_once():
    host, cut = BusyHost(answer("ESTABLISHED", active=1)), []
    host.table.converge({replace(WEB, scheduler="dh"): [STAYS]}, on_cut=lambda found, _: cut.extend(found))
    assert (host.table[WEB], len(cut)) == ((STAYS,), 1)


@pytest.mark.parametrize(("state", "weights"), [("CLOSE_WAIT", [1, 0]), ("TIME_WAIT", [1])])
def test_the_list_decides_on_an_inactive_connection_that_conntrack_lacks(state, weights):
    host = BusyHost(answer(inactive=10, ended=9), others=20_000, drain=DrainPolicy(60))
    host.connections.append(line(1, state))
    assert [host.converge(STAYS) for _ in range(3)][-1] == weights


@pytest.mark.parametrize(
    ("forward", "is_lost", "is_awaited"),
    [
        (ForwardingMethod.MASQUERADE, True, False),
        (ForwardingMethod.MASQUERADE, False, True),
        (ForwardingMethod.ROUTE, True, True),
    ],
)
def test_a_drain_does_not_wait_for_a_lost_connection_unless_it_is_routed(forward, is_lost, is_awaited):
    host, drained = BusyHost(answer("ESTABLISHED", active=1)), replace(LEAVES, weight=0, forward=forward)
    host.converge(STAYS, drained)
    statistics = host.table.statistics_for_drains(is_lost=lambda _: is_lost)
    assert bool(statistics[WEB.key].destinations[drained].connections.active) == is_awaited
