"""Lapses wait for their reader, but not for ever."""

from pyminuteman.kv.lapses import Lapse, Lapses
from tests.kv.support import node


def test_a_store_without_a_reader_keeps_only_the_last_minute() -> None:
    lapses = Lapses(lambda _owner: None)
    for number, now in enumerate((0.0, 30.0, 70.0)):
        lapses.add(Lapse(node(number), (1, 1), {}), now)
    assert [lapse.owner for lapse in lapses.take()] == [node(1), node(2)]
    assert lapses.take() == []
