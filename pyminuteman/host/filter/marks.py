"""The firewall marks that lead the ports of a VIP to one service (:mod:`pyminuteman.ipvs.port_groups`). Pure.

1. Their rules exist only while a VIP has ``more_ports``, so other hosts pay nothing.
2. They are among the other rules of the VIPs. So they return with those after a flush, and 0.11.0 removes them.
3. A packet loses its mark before it leaves. A tunnel's outer packet would inherit it, and IPVS would then balance that.
"""

from collections.abc import Iterable
from typing import Final, NamedTuple

from pyminuteman._util.strings import abbreviate
from pyminuteman.ipvs.port_groups import PortGroup

MORE_PORTS: Final = "more ports"
"""The name of the step in the status."""


class Marked(NamedTuple):
    """A range of ports, and the mark of its packets."""

    address: str
    protocol: str
    first: int
    last: int
    mark: int


def marked_of(groups: Iterable[PortGroup]) -> frozenset[Marked]:
    """What the packet filter must mark for these groups."""
    return frozenset(
        Marked(key.address, key.protocol.name.lower(), *ports, mark)
        for key, mark, ranges in groups
        if key.protocol is not None
        for ports in ranges
    )


def without_marks(groups: Iterable[PortGroup], cause: str) -> str:
    """The problem of groups whose packets get no mark."""
    return f"{abbreviate(sorted(group.key for group in groups))}: only the first port works on this host, because {cause}"
