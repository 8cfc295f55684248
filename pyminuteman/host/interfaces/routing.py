"""Decodes the kernel's messages about devices, addresses, routes, routing rules and nexthop objects.

The numbers and layouts are those of include/uapi/linux/{rtnetlink,if_link,if_addr,if_arp,fib_rules,nexthop}.h.
"""

from collections.abc import Iterator, Mapping, Sequence
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from socket import AF_INET, AF_INET6
from struct import Struct
from typing import Final, NamedTuple, Self

from pyminuteman.host.interfaces.links import IFLA_IFNAME, LINK, kind_of
from pyminuteman.host.interfaces.messages import ADDRESS, LOCAL_TABLE, PROTOCOL, WAY_BACK_TABLES
from pyminuteman.host.kernel_calls.netlink import attribute, attributes

IPAddress = IPv4Address | IPv6Address
IPNetwork = IPv4Network | IPv6Network

ROUTE: Final = Struct("=BBxxBBxBI")
"""A routing rule has the same layout."""
NEXTHOP_BYTES: Final = 8
_BITS: Final[Mapping[int, int]] = {AF_INET: 32, AF_INET6: 128}
_WAY: Final = Struct("=HxxI")
_MEMBER: Final = Struct("=I4x")
_NUMBER: Final = Struct("=I")
_IFA_ADDRESS, _IFA_LOCAL = 1, 2
_RTA_DST, _RTA_OIF, _RTA_GATEWAY, _RTA_PREFSRC, _RTA_MULTIPATH, _RTA_TABLE = 1, 4, 5, 7, 9, 15
_RTA_UID, _RTA_IP_PROTO, _RTA_NH_ID = 25, 27, 30
_NHA_ID, _NHA_GROUP, _NHA_OIF, _NHA_GATEWAY = 1, 2, 5, 6
_UNICAST, _LOCAL = 1, 2
_CLONED, _LOOKUP_TABLE, _FIB_MATCH = 0x200, 0x1000, 0x2000
_SECONDARY, _DEPRECATED = 0x01, 0x20
_UP, _POINT_TO_POINT, _RUNNING, _PPP = 0x1, 0x10, 0x40, 512
_ICMP: Final = b"\1"
_OTHER_TUNNELS: Final = frozenset({"tun", "vxlan", "geneve", "gretap", "ip6gretap", "xfrm"})
"""The kinds of tunnel that need not be marked as point-to-point. ``tun`` includes tap."""


class Span(NamedTuple):
    """A network as numbers, which are far cheaper than :mod:`ipaddress`. It sorts just before the networks within it."""

    family: int
    first: int
    length: int
    last: int

    @classmethod
    def of(cls, family: int, address: int = 0, length: int = 0) -> Self:
        rest = (1 << _BITS[family] - length) - 1
        return cls(family, address & ~rest, length, address | rest)

    def covers(self, other: Span) -> bool:
        return self.family == other.family and self.first <= other.first and other.last <= self.last

    def network(self) -> IPNetwork:
        return (IPv4Network if self.family == AF_INET else IPv6Network)((self.first, self.length))


_LINK_LOCAL: Final = Span.of(AF_INET6, 0xFE80 << 112, 10)


class Device(NamedTuple):
    """A network device. A tunnel's program may delete it, and create it again. ``state`` has the flags that routes follow."""

    name: str
    is_tunnel: bool
    state: int = 0


class Assigned(NamedTuple):
    """An address of global scope. In IPv4, a further one in the same subnet is secondary."""

    device: int
    address: IPAddress
    subnet: IPNetwork
    is_secondary: bool = False


class Hop(NamedTuple):
    """One way of a route. ``source`` is its ``src``."""

    network: IPNetwork
    device: int
    gateway: IPAddress | None = None
    source: IPAddress | None = None


class Routing(NamedTuple):
    """A host's devices by their index, its addresses in the kernel's order, and the routes of its own connections.

    ``hops`` is None if there are too many routes.
    """

    devices: Mapping[int, Device]
    addresses: Sequence[Assigned]
    hops: Sequence[Hop] | None


class Nexthop(NamedTuple):
    """A device and its gateway, if it has one. A group has the numbers of its members instead."""

    device: int
    gateway: bytes
    members: tuple[int, ...] = ()


class Route(NamedTuple):
    """A route of any table. It has no ways unless it leads to other machines. ``objects`` has its nexthop objects."""

    span: Span
    table: int
    source: bytes
    ways: Sequence[Nexthop] = ()
    objects: Sequence[int] = ()

    def hops(self) -> list[Hop]:
        network, source = self.span.network(), _address(self.source)
        return [Hop(network, way.device, _address(way.gateway), source) for way in self.ways]


@lru_cache(256)  # thousands of routes share a few gateways and sources
def _address(packed: bytes) -> IPAddress | None:
    return ip_address(packed) if packed else None


def _number(values: Mapping[int, bytes], kind: int) -> int:
    return int(_NUMBER.unpack(values[kind])[0]) if kind in values else 0


def decode_device(payload: bytes) -> tuple[int, Device]:
    """A device and its index."""
    _, hardware, index, flags, _ = LINK.unpack_from(payload)
    values = attributes(payload, LINK.size)
    # PPP mostly returns with another address, and then it is right that its connections are forgotten.
    is_tunnel = hardware != _PPP and bool(flags & _POINT_TO_POINT or kind_of(values) in _OTHER_TUNNELS)
    return index, Device(values[IFLA_IFNAME].rstrip(b"\0").decode(errors="replace"), is_tunnel, flags & (_UP | _RUNNING))


def address_in(payload: bytes) -> bytes:
    """The host's own address in a message about one. On a point-to-point link, IFA_ADDRESS is the peer's."""
    values = attributes(payload, ADDRESS.size)
    return values.get(_IFA_LOCAL) or values.get(_IFA_ADDRESS, b"")


def decode_assigned(payload: bytes) -> Assigned | None:
    """None unless the kernel may choose the address as a source."""
    family, prefix, flags, scope, index = ADDRESS.unpack_from(payload)
    if scope or family not in _BITS:
        return None
    if family == AF_INET6 and flags & _DEPRECATED:  # the kernel avoids it as a source, and each VIP is so
        return None
    # The kernel leaves out a peer of 0.0.0.0, which some modems have (inet_fill_ifaddr in net/ipv4/devinet.c).
    peer = attributes(payload, ADDRESS.size).get(_IFA_ADDRESS, bytes(4))
    is_secondary = family == AF_INET and bool(flags & _SECONDARY)
    return Assigned(index, ip_address(address_in(payload)), ip_network((peer, prefix), strict=False), is_secondary)


def decode_nexthop(payload: bytes) -> tuple[int, Nexthop]:
    """A nexthop object and its number."""
    values = attributes(payload, NEXTHOP_BYTES)
    members = tuple(member for (member,) in _MEMBER.iter_unpack(values.get(_NHA_GROUP, b"")))
    return _number(values, _NHA_ID), Nexthop(_number(values, _NHA_OIF), values.get(_NHA_GATEWAY, b""), members)


def decode_rule(payload: bytes) -> Span | None:
    """The destinations that a routing rule names; None unless it is one of IPv4 or IPv6."""
    return _destinations(payload, attributes(payload, ROUTE.size)) if payload[0] in _BITS else None


def _destinations(payload: bytes, values: Mapping[int, bytes]) -> Span:
    family, prefix, *_ = ROUTE.unpack_from(payload)
    return Span.of(family, int.from_bytes(values.get(_RTA_DST, b"")), prefix)


def may_lead_to_backends(route: bytes) -> bool:
    """False for our own routes, and for those that the kernel makes for itself. There may be thousands of both."""
    family, prefix, table, protocol, kind, flags = ROUTE.unpack_from(route)
    if family not in _BITS or protocol == PROTOCOL or flags & _CLONED:
        return False
    return bool(table != LOCAL_TABLE or (kind == _LOCAL and prefix < _BITS[family]))


def is_conditional(route: bytes) -> bool:
    """Whether a route counts only for some sources or types of service."""
    return route[2:4] != bytes(2)


def decode_route(payload: bytes, nexthops: Mapping[int, Nexthop]) -> Route | None:
    """None for the link-local network, which each device has, and for the ways back to other nodes."""
    _, _, table, _, kind, _ = ROUTE.unpack_from(payload)
    values = attributes(payload, ROUTE.size)
    span = _destinations(payload, values)
    if _LINK_LOCAL.covers(span) or _number(values, _RTA_TABLE) in WAY_BACK_TABLES:
        return None
    objects: list[int] = []
    if number := _number(values, _RTA_NH_ID):  # with net.ipv4.nexthop_compat_mode = 0, the message has nothing else
        objects = [number, *(nexthops[number].members if number in nexthops else ())]
        ways = [nexthops[member] for member in objects if member in nexthops and nexthops[member].device]
    elif _RTA_MULTIPATH in values:
        ways = list(_ways(values[_RTA_MULTIPATH]))
    else:
        ways = [Nexthop(_number(values, _RTA_OIF), values.get(_RTA_GATEWAY, b""))]
    table, source = _number(values, _RTA_TABLE) or table, values.get(_RTA_PREFSRC, b"")
    return Route(span, table, source, ways if kind == _UNICAST else (), objects)


def _ways(multipath: bytes) -> Iterator[Nexthop]:
    while len(multipath) >= _WAY.size:
        size, device = _WAY.unpack_from(multipath)
        yield Nexthop(device, attributes(multipath[:size], _WAY.size).get(_RTA_GATEWAY, b""))
        multipath = multipath[max(_WAY.size, size + -size % 4) :]


def route_query(family: int, address: int, device: int) -> bytes:
    """The body of ``ip route get fibmatch``. The answer is the route as it is listed, with all its ways.

    IPVS asks as root, and names no source, mark or protocol (do_output_route4 in net/netfilter/ipvs/ip_vs_xmit.c).
    """
    bits = _BITS[family]
    body = ROUTE.pack(family, bits, 0, 0, 0, _FIB_MATCH | _LOOKUP_TABLE) + attribute(_RTA_DST, address.to_bytes(bits // 8))
    body += attribute(_RTA_OIF, _NUMBER.pack(device)) + attribute(_RTA_UID, bytes(4))
    # IPv4 would take UDP, and does not accept none (inet_rtm_getroute in net/ipv4/route.c).
    return body + attribute(_RTA_IP_PROTO, _ICMP) if family == AF_INET else body
