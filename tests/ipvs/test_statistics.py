"""Statistics as the kernel sends them."""

from pyminuteman.ipvs import Counters, Destination
from pyminuteman.ipvs.records import COUNTERS
from pyminuteman.ipvs.statistics import Connections, DestinationStatistics, PackedDestinations, Rates


def test_packed_destinations_read_and_print_like_a_dictionary() -> None:
    row = Destination("10.0.0.1", 80)
    numbers = DestinationStatistics(Counters(1, 2, 3, 4, 5), Rates(6, 7, 8, 9, 10), Connections(11, 12, 13))
    packed = PackedDestinations(row.packed, COUNTERS.pack(*range(1, 14)))
    assert list(packed.values()) == [numbers]
    assert repr(packed) == repr({row: numbers})
