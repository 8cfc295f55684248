"""The VIP sets of the packet filter, for nftables and iptables alike. Pure.

Masquerade, guard and bypass use two sets that the daemon maintains: VIP addresses, and VIP services (address, protocol,
port). At an address that is not ours alone, only the listed *shared* services are touched. Without a daemon, everything that
IPVS forwards is masqueraded, except services known to be foreign.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, Literal, NamedTuple, Self

from pyminuteman.addresses import IPV4, parse_address
from pyminuteman.host.filter.marks import Marked
from pyminuteman.ipvs.service import ServiceKey

EngineName = Literal["auto", "nft", "iptables"]
RESET_MARK: Final = 0x6D
"""The firewall mark of the packets that reset a cut connection whose client is on this host, and so has the VIP as its address.
The carriers of nudges have it too. The guard lets them pass. It has none of the bits that Kubernetes, CNI, Calico, Cilium and
Tailscale use."""
WELL_KNOWN_PORT_MAX: Final = 599
"""A UDP client with a source port up to this one gets any free port if its own is taken.

By itself, masquerading replaces a port below 1024 only by one of about 500 other low ones (nf_nat_l4proto_unique_tuple in
net/netfilter/nf_nat_core.c). Devices that all send from port 514 or 123 use those up. RPC clients choose a port from 600 to
1023 because their servers demand a privileged one, so they keep that rule.
"""


class Port(NamedTuple):
    """One port of one VIP address."""

    address: str
    protocol: str
    """``tcp``, ``udp`` or ``sctp``."""
    port: int

    @classmethod
    def of(cls, key: ServiceKey) -> Self | None:
        """The port of an IPVS service; None for a firewall mark."""
        if key.protocol is None:
            return None
        return cls(key.address, key.protocol.name.lower(), key.port)


@dataclass(frozen=True, slots=True)
class Parts:
    """The groups of rules to install.

    Attributes:
        masquerade: Rewrite the source of NAT connections to this host, so that replies return through it.
        guard: Reject traffic to a VIP address that matches no service, so that host ports such as ssh are not exposed
            there.
        bypass: Exempt VIP addresses from other software's destination NAT (host ports of Docker and CNI portmap).
        clamp: Lower the MSS of connections to VIPs to what the route to the backend carries.
    """

    masquerade: bool = True
    guard: bool = True
    bypass: bool = True
    clamp: bool = False

    def __bool__(self) -> bool:
        return self.masquerade or self.guard or self.bypass or self.clamp


@dataclass(frozen=True, slots=True)
class Listed:
    """The contents of the sets: VIP addresses and VIP services.

    Attributes:
        all_but: If None, only VIP addresses are masqueraded. Otherwise (no daemon) all IPVS NAT traffic is, except to these.
        shared: Our services at addresses that are not ours alone. They are masqueraded, bypassed and clamped one by one.
        marks: The firewall marks of others' services, which a guard in front of IPVS must let pass.
        marked: The ports of the VIPs that have several. Only the replacement of all rules changes them.
    """

    addresses: frozenset[str] = frozenset()
    ports: frozenset[Port] = frozenset()
    all_but: frozenset[str] | None = None
    shared: frozenset[Port] = frozenset()
    marks: frozenset[int] = frozenset()
    marked: frozenset[Marked] = frozenset()

    @classmethod
    def of(cls, addresses: Iterable[str], services: Iterable[ServiceKey] = ()) -> Self:
        """The sets for these VIP addresses and IPVS services; the services' own addresses are included."""
        ports = frozenset(port for key in services if (port := Port.of(key)) is not None)
        return cls(frozenset(addresses) | {port.address for port in ports}, ports)

    def shared_ranges(self) -> frozenset[Marked]:
        """The marked ports that belong to shared services."""
        firsts = ((row, port) for row in self.marked for port in self.shared if port[:2] == row[:2])
        marks = {row.mark for row, port in firsts if row.first <= port.port <= row.last}
        return frozenset(row for row in self.marked if row.mark in marks and row.address not in self.addresses)

    def masquerades(self, port: Port) -> bool:
        """Whether masquerade rules with these sets cover a service."""
        if port in self.shared:
            return True
        return port.address in self.addresses if self.all_but is None else port.address not in self.all_but

    def __or__(self, other: Listed) -> Listed:
        all_but = None if self.all_but is None or other.all_but is None else self.all_but | other.all_but
        return Listed(
            self.addresses | other.addresses,
            self.ports | other.ports,
            all_but,
            self.shared | other.shared,
            self.marks | other.marks,
            self.marked | other.marked,
        )

    def __sub__(self, other: Listed) -> Listed:
        return Listed(
            self.addresses - other.addresses,
            self.ports - other.ports,
            None,
            self.shared - other.shared,
            self.marks - other.marks,
        )

    def __bool__(self) -> bool:
        return self != NOTHING


NOTHING = Listed()


def family_of(address: str) -> int:
    """The IP version: 4 or 6."""
    return 4 if parse_address(address)[0] == IPV4 else 6
