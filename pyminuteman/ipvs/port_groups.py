"""Several ports of an address that lead a client to one server. Pure.

IPVS remembers a client's server for each service, and only a service with a firewall mark can have several ports
(ip_vs_sched_persist in net/netfilter/ipvs/ip_vs_core.c). So the service at the *first port* gets a *twin* with a mark:

1. The twin copies that service's destinations with port 0, which keeps the port that the client has asked for.
2. The packet filter marks the packets for the ports, and a mark wins over an address (ip_vs_service_find in ip_vs_ctl.c).
   Without the filter's rules, the service at the first port goes on alone.
3. The twin's *labels* are destinations of weight 0 at the group's own address. Each begins a range, and its thresholds
   have the first port and the range's end. So the kernel's table alone says whose twin it is, and what to mark.
"""

from collections.abc import Container, Iterable, Mapping
from dataclasses import astuple
from operator import add
from typing import Final, NamedTuple
from zlib import crc32

from pyminuteman._util.port_ranges import Ranges, has_port
from pyminuteman.addresses import PORT_MAX
from pyminuteman.ipvs.connections import Connection
from pyminuteman.ipvs.destination import Destination, ForwardingMethod
from pyminuteman.ipvs.service import Protocol, ServiceKey
from pyminuteman.ipvs.snapshot import Snapshot
from pyminuteman.ipvs.statistics import ByService, Connections, Counters, DestinationStatistics, Rates, ServiceStatistics

MARK, MASK = 0x4000_0000, 0xC0FF_FF03
"""The fixed bits of our marks. Swarm, kube-proxy, Tailscale, wg-quick and Cilium use others, and so does our way back."""
GROUPS_MAX: Final = 2048
"""Of one protocol and address family."""
_UDP: Final = 0b100
_ABOVE: Final = 100_000
"""The kernel wants an upper threshold above the lower one. This leaves the port readable in a listing."""


class PortGroup(NamedTuple):
    """A twin in the kernel. One without ranges only keeps its connections."""

    key: ServiceKey
    mark: int
    ranges: Ranges

    @property
    def twin(self) -> ServiceKey:
        return ServiceKey.fwmark(self.mark, self.key.family)

    def labels(self) -> list[Destination]:
        route = ForwardingMethod.ROUTE  # IPVS looks for its masqueraded destinations among the sources of packets
        return [
            Destination(self.key.address, port, 0, route, upper_threshold=_ABOVE + last, lower_threshold=self.key.port)
            for port, last in self.ranges or [(self.key.port, 0)]
        ]

    def has(self, connection: Connection) -> bool:
        """Whether a connection to the group's address is one to its ports."""
        assert self.key.protocol is not None
        is_alike = connection.protocol == self.key.protocol.name and connection.client_port > 0
        return is_alike and has_port(self.ranges, connection.virtual_port)


type Groups = Mapping[ServiceKey, PortGroup]
"""By the service at the first port."""


def is_twin(key: ServiceKey) -> bool:
    """Whether a service has one of our marks."""
    return key.mark & MASK == MARK


def free_mark(key: ServiceKey, taken: Container[ServiceKey]) -> int:
    """A mark for the twin of a service, which is usually the same at each start. It is 0 if none is left."""
    for step in range(GROUPS_MAX):
        high, low = divmod((crc32(key.packed) + step) % GROUPS_MAX, 32)
        mark = MARK | high << 24 | low << 3 | (_UDP if key.protocol is Protocol.UDP else 0)
        if ServiceKey.fwmark(mark, key.family) not in taken:
            return mark
    return 0


def marked_services(table: Snapshot) -> list[ServiceKey]:
    """Those that have one of our marks, with or without labels."""
    keys = (ServiceKey.from_packed(packed) for packed in table.entries if packed[0])  # see records.SERVICE_KEY
    return list(filter(is_twin, keys))


def _is_label(row: Destination) -> bool:
    return not row.weight and 0 < row.lower_threshold <= PORT_MAX < _ABOVE <= row.upper_threshold <= _ABOVE + PORT_MAX


def groups_in(table: Snapshot) -> dict[ServiceKey, PortGroup]:
    """The twins of a table."""
    found = {}
    for twin in marked_services(table):
        if labels := list(filter(_is_label, table.destinations(twin))):
            key = ServiceKey(Protocol.UDP if twin.mark & _UDP else Protocol.TCP, labels[0].address, labels[0].lower_threshold)
            ranges = ((row.port, row.upper_threshold - _ABOVE) for row in labels if row.upper_threshold > _ABOVE)
            found[key] = PortGroup(key, twin.mark, tuple(ranges))
    return found


def group_at(groups: Iterable[PortGroup], key: ServiceKey) -> PortGroup | None:
    """The group that has this port."""
    alike = (group for group in groups if (group.key.protocol, group.key.address) == (key.protocol, key.address))
    return next((group for group in alike if has_port(group.ranges, key.port)), None)


def is_further_port(groups: Iterable[PortGroup], connection: Connection) -> bool:
    """Whether a connection goes to a group, and not to its first port."""
    alike = (group for group in groups if group.key.address == connection.virtual)
    return any(group.has(connection) and group.key.port != connection.virtual_port for group in alike)


# One set of counters


def added[T: (Counters, Rates, Connections)](one: T, other: T) -> T:
    """The sums of their fields."""
    return type(one)(*map(add, astuple(one), astuple(other), strict=True))


def with_twins(statistics: Mapping[ServiceKey, ServiceStatistics], groups: Iterable[PortGroup]) -> ByService[ServiceStatistics]:
    """The statistics, in which each twin counts as a part of its service."""
    merged = ByService(statistics)
    for group in groups:
        if group.key in merged and (twin := merged.pop(group.twin, None)):
            merged[group.key] = _with_twin(merged[group.key], twin)
    return merged


def _with_twin(own: ServiceStatistics, twin: ServiceStatistics) -> ServiceStatistics:
    copies = {row.address: counted for row, counted in twin.destinations.items() if not row.port}
    rows = dict(own.destinations.items())
    for row, one in rows.items():
        if row.port == own.service.key.port and (other := copies.get(row.address)):
            rows[row] = DestinationStatistics(
                added(one.counters, other.counters), added(one.rates, other.rates), added(one.connections, other.connections)
            )
    return ServiceStatistics(own.service, added(own.counters, twin.counters), added(own.rates, twin.rates), rows)
