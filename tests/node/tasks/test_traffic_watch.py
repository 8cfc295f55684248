"""The kernel's counters are sampled every ten seconds; what cannot be read leaves a gap.

Whose services they are learns what there is.
"""

from collections.abc import Set as AbstractSet

import trio

from pyminuteman.ipvs import Counters, KernelError, ServiceKey
from pyminuteman.ipvs.traffic_history import TrafficHistory
from pyminuteman.node.tasks.traffic_watch import watch_traffic
from tests.support.virtual_time import on_virtual_clock, running

WEB = ServiceKey.tcp("11.0.0.1", 80)


class Reader:
    def __init__(self) -> None:
        self.asked = 0

    def counters(self) -> dict[ServiceKey, Counters]:
        self.asked += 1
        if self.asked == 3:
            raise KernelError(5, "read the table")
        return {WEB: Counters(connections=5 * self.asked**2)}


class Table:
    def __init__(self) -> None:
        self.served, self.groups = frozenset({WEB}), frozenset()
        self.told: list[tuple[set[ServiceKey], frozenset[ServiceKey]]] = []

    def compare(self, there: AbstractSet[ServiceKey], served: frozenset[ServiceKey]) -> None:
        self.told.append((set(there), served))


@on_virtual_clock
async def test_samples_come_every_ten_seconds() -> None:
    history, reader, table, began = TrafficHistory(), Reader(), Table(), trio.current_time()
    async with running(lambda: watch_traffic(reader, history, table, clock=trio.current_time)):
        await trio.sleep(34)
    assert [(round((sample.at - began) / 10), *sample.connections) for sample in history.samples] == [(2, 6), (3, 12)]
    assert table.told == 6 * [({WEB}, table.served)]


@on_virtual_clock
async def test_a_slow_reading_does_not_put_off_the_next() -> None:
    class Slow(Reader):
        def counters(self) -> dict[ServiceKey, Counters]:
            trio.lowlevel.current_clock().jump(0.5)
            return {}

    table = Table()
    async with running(lambda: watch_traffic(Slow(), TrafficHistory(), table)):
        await trio.sleep(7)
    assert len(table.told) == 2
