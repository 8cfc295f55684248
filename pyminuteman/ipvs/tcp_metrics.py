"""The kernel's cached TCP metrics by peer address (``ip tcp_metrics``). Pure: records in, objects out.

The kernel updates a row when a local socket closes (tcp_update_metrics in net/ipv4/tcp_metrics.c), under the address that the
socket was connected to. The round trip is TCP's smoothed one, in eighths of a microsecond. The deviation is the mean
deviation, not a variance, in quarters of a microsecond (``srtt_us`` and ``mdev_us`` in linux/tcp.h).
"""

from dataclasses import dataclass
from struct import Struct
from typing import Final

from pyminuteman.addresses import IPV4, format_address

METRIC: Final = Struct("=B3x16sIII")
"""family, address, age, round trip, deviation: ``struct pmm_metric``."""
_EIGHTHS: Final = 8e6
_QUARTERS: Final = 4e6


@dataclass(frozen=True, slots=True)
class TCPMetric:
    """The smoothed round trip to one address, its mean deviation, and the time since the kernel last updated them."""

    rtt_seconds: float
    deviation_seconds: float
    age_seconds: float

    @property
    def estimate_seconds(self) -> float:
        """An upper estimate: the smoothed round trip plus three deviations."""
        return self.rtt_seconds + 3 * self.deviation_seconds


def read_metrics(packed: bytes) -> dict[str, TCPMetric]:
    """Parse records into metrics by address.

    Rows without a round trip or without a deviation are skipped. The kernel keeps one row for each pair of source
    and destination: of those to one address, the newest counts.
    """
    newest: dict[bytes, tuple[int, int, int]] = {}
    for family, address, age, rtt, deviation in METRIC.iter_unpack(packed):
        if not rtt or not deviation:
            continue
        key = address[:4] if family == IPV4 else address
        known = newest.get(key)
        if known is None or age < known[0]:
            newest[key] = (age, rtt, deviation)
    return {
        format_address(key): TCPMetric(rtt / _EIGHTHS, deviation / _QUARTERS, age / 1000)
        for key, (age, rtt, deviation) in newest.items()
    }
