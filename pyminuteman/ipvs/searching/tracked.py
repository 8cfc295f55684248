"""Decides whether conntrack knows a destination's connections. Pure.

Conntrack may have been flushed, may time out sooner than IPVS, or may not track a VIP at all. So its answer is complete only if
it accounts for the destination's counters in IPVS.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Final

from pyminuteman.ipvs.connections import Connection
from pyminuteman.ipvs.destination import Destination
from pyminuteman.ipvs.service import ServiceKey
from pyminuteman.ipvs.statistics import Connections

RowKey = tuple[bytes, bytes]
"""The packed keys of a service and of a destination behind it."""
Rows = Mapping[RowKey, tuple[ServiceKey, Destination]]
IsEnough = Callable[[RowKey, Connection], bool]
"""For a caller that only asks whether a destination is in use: whether this connection shows that."""

ACTIVE_STATES: Final = frozenset({"ESTABLISHED", "SYN_SENT", "SYN_RECV", "SYNACK"})
"""What IPVS counts as active (``tcp_state_active_table`` in ip_vs_proto_tcp.c)."""
_INACTIVE_SHARE: Final = 0.75
"""Both keep an ended connection for two minutes, but the timers of IPVS fire up to an eighth late (kernel/time/timer.c)."""


@dataclass(slots=True)
class Tracked:
    """What conntrack has of one destination."""

    open: list[Connection] = field(default_factory=list)
    """The connections that have not ended, in the terms of IPVS."""
    ended: int = 0
    counted: Connections | None = None
    """The counters of IPVS after the listing; None if that was cut short."""

    def is_complete(self, *, inactive_share: float = _INACTIVE_SHARE) -> bool:
        if self.counted is None:
            return False
        if len(self.open) + self.ended < int(inactive_share * self.counted.inactive + 0.5):
            return False
        return sum(connection.state in ACTIVE_STATES for connection in self.open) >= self.counted.active
