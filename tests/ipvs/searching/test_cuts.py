"""``converge`` tells of the connections that it is about to cut, and reads the kernel's list only if there may be some."""

from collections.abc import Iterator, Sequence

import pytest

from pyminuteman.ipvs import Desired, Destination, DrainPolicy, IPVSTable, Scope
from pyminuteman.ipvs.connections import Connection
from pyminuteman.testing.fake_kernel import FakeKernel
from tests.support.ipvs.connection_lines import LEAVES, STAYS, WEB, line


class Kernel(FakeKernel):
    """It counts the readings of its list of connections, and each line takes time."""

    readings = 0
    now = 0.0
    line_seconds = 0.0

    def connection_lines(self) -> Iterator[str]:
        self.readings += 1
        for text in self.connections:
            self.now += self.line_seconds
            yield text


class Rig:
    def __init__(self, *lines: str, active: int = 1, inactive: int = 0, drain: DrainPolicy | None = None) -> None:
        self.kernel = Kernel()
        self.table = IPVSTable(scope=Scope.everything(), backend=self.kernel, drain=drain, clock=lambda: self.kernel.now)
        self.table.converge({WEB: (STAYS, LEAVES)})
        self.kernel.connect(WEB.key, LEAVES, active, inactive)
        self.kernel.connections = list(lines)

    def converge(self, desired: Desired) -> list[tuple[list[int], bool]]:
        """Return the client ports of each call of ``on_cut``, and whether they were all."""
        calls = []

        def on_cut(connections: Sequence[Connection], is_complete: bool) -> None:
            assert len(self.kernel.read().destinations(WEB.key)) == 2, "nothing is removed yet"
            calls.append(([connection.client_port for connection in connections], is_complete))

        self.table.converge(desired, on_cut=on_cut)
        return calls


@pytest.mark.parametrize("desired", [{WEB: (STAYS,)}, {}], ids=["destination", "service"])
def test_only_the_open_connections_of_removed_destinations_are_reported(desired: Desired) -> None:
    others = line(3, "TIME_WAIT"), line(4, "SYN_RECV"), line(5, port=81), line(6, destination="0A000007"), line(0)
    assert Rig(line(1), line(2, "FIN_WAIT"), *others).converge(desired) == [([1, 2], True)]


def test_a_half_closed_connection_is_reported_although_none_is_active() -> None:
    assert Rig(line(1, "FIN_WAIT"), active=0, inactive=1).converge({WEB: (STAYS,)}) == [([1], True)]


def test_the_list_is_not_read_for_a_new_weight_or_for_a_destination_without_connections() -> None:
    rig = Rig(line(1))
    assert rig.converge({WEB: (STAYS, Destination("10.0.0.6", 8080, 0))}) == []
    assert rig.converge({WEB: (LEAVES,)}) == []
    assert rig.kernel.readings == 0


def test_a_drain_cuts_only_when_it_times_out() -> None:
    rig = Rig(line(1), drain=DrainPolicy(60))
    assert rig.converge({WEB: (STAYS,)}) == []
    rig.kernel.now = 61
    assert rig.converge({WEB: (STAYS,)}) == [([1], True)]


def test_the_list_is_not_read_again_after_a_drain_has_finished() -> None:
    rig = Rig(line(1, "TIME_WAIT"), active=0, inactive=1, drain=DrainPolicy(60))
    assert rig.converge({WEB: (STAYS,)}) == rig.converge({WEB: (STAYS,)}) == []
    assert (rig.table[WEB], rig.kernel.readings) == ((STAYS,), 1)


def test_a_slow_list_does_not_hold_the_removal_up() -> None:
    rig = Rig(*map(line, range(1, 100)))
    rig.kernel.line_seconds = 0.4
    assert rig.converge({WEB: (STAYS,)}) == [([1, 2], False)]
    assert rig.table[WEB] == (STAYS,)
