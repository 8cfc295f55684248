"""What one host needs to keep its clients' addresses, and to send replies back for other nodes. Pure."""

from collections.abc import Iterable
from dataclasses import dataclass
from ipaddress import collapse_addresses
from typing import Any, Final, NamedTuple

from pyminuteman.host.interfaces.routing import Hop

MASK: Final = 0xFF00_0000
"""Our bits of a packet's and a connection's mark. Docker, kube-proxy, Tailscale and wg-quick use only lower ones."""
OURS: Final = 0x8000_0000
"""It is set in each of our marks."""
IN_TRANSIT: Final = 0x4000_0000
"""It is added for a reply that has arrived from the LAN, as when the server's host has passed the request on."""
NARROW: Final = 0x2000_0000
"""It is added for an IPv6 datagram whose path has a smaller MTU than the LAN."""
NUMBERS: Final = range(1, 31)
"""Those that a host can give to the other nodes, in each IP version."""
SIGN: Final = 255
"""The TTL of the requests whose replies must come back."""
ELSEWHERE_MAX: Final = 16
PROBE_PORT: Final = 9
"""That of the discard service (RFC 863)."""


def mark_of(number: int) -> int:
    """The mark of the connections that have come through the node with this number."""
    return OURS | number << 24


KEPT: Final = mark_of(NUMBERS.stop)
"""The holder's mark of a connection that it does not masquerade."""


class Offer(NamedTuple):
    """What a node tells the others about its host on one LAN.

    Attributes:
        gateway: The address through which they send replies to it.
        macs: Those from which it sends. The first one also receives, and a bond may use those of its ports.
        addresses: Its addresses in that subnet.
        sources: Those of them from which a UDP server that listens on all addresses would answer an outside client.
        obstacle: Why it does not send replies back, with the fix; empty if it should.
        elsewhere: The networks that it reaches by another device or from another address. Its UDP servers would answer
            clients there from that address.
        is_strict: Whether it drops all packets of those clients that arrive from the LAN.
    """

    gateway: str
    macs: tuple[bytes, ...]
    addresses: tuple[str, ...]
    sources: tuple[str, ...] = ()
    obstacle: str = ""
    elsewhere: tuple[str, ...] = ()
    is_strict: bool = False


class Neighbour(NamedTuple):
    """Another node on the LAN of the floating address ``lan``. Its ``number`` is 0 if none was left."""

    lan: str
    node: str
    offer: Offer
    number: int = 0

    @property
    def version(self) -> int:
        return version_of(self.lan)


class Attachment(NamedTuple):
    """This host on one LAN, in one IP version. ``answers`` says whether it may answer probes."""

    floating: tuple[str, ...]
    device: str
    device_index: int
    mac: bytes
    mtu: int
    answers: bool = True

    @property
    def lan(self) -> str:
        """The floating address that stands for the LAN."""
        return self.floating[0]

    @property
    def version(self) -> int:
        return version_of(self.lan)


class Ports(NamedTuple):
    """A port of an address, or a range such as ``30000-30099``."""

    address: str
    protocol: str
    ports: str


@dataclass(frozen=True, slots=True)
class Plan:
    """All that the rules and routes depend on.

    Attributes:
        returning: The addresses of the hosts that send replies back.
        returning_udp: Those of them that UDP servers answer from.
        containers: The addresses at which this host reaches the backends in its own containers.
        insisting: The services with ``client_address = "keep"``.
    """

    attachments: tuple[Attachment, ...] = ()
    neighbours: tuple[Neighbour, ...] = ()
    returning: frozenset[str] = frozenset()
    returning_udp: frozenset[str] = frozenset()
    containers: frozenset[str] = frozenset()
    insisting: frozenset[Ports] = frozenset()

    @property
    def is_needed(self) -> bool:
        """Whether any connection can need a rule."""
        return bool(self.neighbours or self.containers or self.insisting)

    @property
    def versions(self) -> list[int]:
        return sorted({attachment.version for attachment in self.attachments})

    def numbered(self, attachment: Attachment) -> list[Neighbour]:
        """The nodes on a LAN to which this host sends replies."""
        return [neighbour for neighbour in self.neighbours if neighbour.lan == attachment.lan and neighbour.number]


def routed_elsewhere(hops: Iterable[Hop], attachment: Attachment, source: str) -> tuple[str, ...]:
    """:attr:`Offer.elsewhere`, for a host that answers outside clients from ``source``. Too many networks are widened."""
    networks: list[Any] = []
    for hop in hops:
        has_other_source = bool(source and hop.source) and str(hop.source) != source
        is_elsewhere = hop.device != attachment.device_index or has_other_source
        if is_elsewhere and hop.network.prefixlen and hop.network.version == attachment.version:
            networks.append(hop.network)
    while len(networks := list(collapse_addresses(networks))) > ELSEWHERE_MAX:
        longest = max(network.prefixlen for network in networks)
        networks = [network.supernet() if network.prefixlen == longest else network for network in networks]
    return tuple(map(str, networks))


def version_of(address: str) -> int:
    """The IP version of an address."""
    return 6 if ":" in address else 4
