"""Counts the connections that IPVS itself refuses, because their VIP has no backend in use. Pure.

IPVS keeps no trace of them (ip_vs_leave in net/netfilter/ipvs/ip_vs_core.c), so the rules report its ICMP errors.
"""

from math import inf
from typing import Final, NamedTuple

RECENT_SECONDS: Final = 300.0


class Refusals(NamedTuple):
    """Those of one VIP. ``last_at`` is in seconds of trio's clock."""

    total: int = 0
    last_at: float = -inf

    def are_recent(self, now: float) -> bool:
        """Whether the VIP has clients."""
        return now < self.last_at + RECENT_SECONDS


NO_REFUSALS: Final = Refusals()
