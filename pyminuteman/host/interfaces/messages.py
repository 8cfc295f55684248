"""The messages of rtnetlink(7) about addresses and routes. Pure.

The numbers and layouts are those of include/uapi/linux/{netlink,rtnetlink,if_addr}.h.
"""

from socket import AF_INET, AF_INET6
from struct import Struct
from typing import Final, NamedTuple

from pyminuteman.addresses import format_address, parse_address
from pyminuteman.host.kernel_calls.netlink import APPEND, CREATE, NESTED, REPLACE, Request, attribute, attributes

NEW_ADDRESS, DELETE_ADDRESS, GET_ADDRESS = 20, 21, 22
NEW_ROUTE, DELETE_ROUTE, GET_ROUTE = 24, 25, 26
ADDRESS: Final = Struct("=BBBBI")
LOCAL_TABLE, MAIN_TABLE = 255, 254
WAY_BACK_TABLES: Final = range(7700, 7764)
"""Only marked replies take their routes (:mod:`pyminuteman.host.way_back`)."""
LOOPBACK_INDEX: Final = 1
"""lo is the first device of every namespace (LOOPBACK_IFINDEX in include/net/flow.h)."""
PROTOCOL: Final = 77
"""It marks our routes."""
FOREVER: Final = 0xFFFFFFFF
SCOPE_HOST: Final = 254

_ROUTE: Final = Struct("=BBBBBBBBI")
_LIFETIMES: Final = Struct("=II8x")
_NUMBER: Final = Struct("=I")
_IFA_ADDRESS, _IFA_LOCAL, _IFA_CACHEINFO = 1, 2, 6
_RTA_DST, _RTA_OIF, _RTA_PREFSRC, _RTA_METRICS = 1, 4, 7, 8
_RTAX_LOCK, _RTAX_MTU = 1, 2
_MTU_MAX: Final = 65520
_BY_KERNEL: Final = 2
_NO_DUPLICATE_DETECTION: Final = 0x02
_UNICAST, _LOCAL = 1, 2
_FIB_MATCH: Final = 0x2000
DEFAULT_ROUTE_BITS: Final = 7
"""A VPN replaces the default route by a few wide ones, such as 0.0.0.0/1 and 128.0.0.0/1. They claim no particular network."""


class Address(NamedTuple):
    """An address, and the index of its device. Its lifetimes are the seconds that are left."""

    address: str
    prefix: int
    device: int
    scope: int = 0
    preferred_seconds: int = FOREVER
    valid_seconds: int = FOREVER

    @property
    def is_single(self) -> bool:
        """Whether it comes without a subnet."""
        return self.prefix == bits_of(self.address)


class Route(NamedTuple):
    """A route to one address, by the index of a device. In the local table, it makes the address one of this host's."""

    address: str
    device: int
    table: int = LOCAL_TABLE
    source: str | None = None
    is_mtu_locked: bool = False


def bits_of(address: str) -> int:
    """The length of an address."""
    return 128 if ":" in address else 32


def decode_address(payload: bytes) -> Address | None:
    """Decode a message about an address; None if it is neither IPv4 nor IPv6."""
    family, prefix, _, scope, index = ADDRESS.unpack_from(payload)
    if family not in {AF_INET, AF_INET6}:
        return None
    values = attributes(payload, ADDRESS.size)
    packed = values.get(_IFA_LOCAL) or values[_IFA_ADDRESS]  # on a point-to-point link, IFA_ADDRESS is the peer's
    return Address(format_address(packed), prefix, index, scope, *_LIFETIMES.unpack(values[_IFA_CACHEINFO]))


def address_request(entry: Address, *, add: bool) -> Request:
    """Add an address or renew its lifetimes, or delete it."""
    family, packed = parse_address(entry.address)
    # Several hosts may have our addresses. The kernel's detection of that would take a second, and then disable them for good.
    flags = _NO_DUPLICATE_DETECTION if family == AF_INET6 else 0
    body = ADDRESS.pack(family, entry.prefix, flags, entry.scope, entry.device)
    # With IFA_ADDRESS, a deletion also compares the prefix, so it spares the same address of another program
    # (inet_rtm_deladdr).
    body += attribute(_IFA_LOCAL, packed) + attribute(_IFA_ADDRESS, packed)
    if not add:
        return Request(DELETE_ADDRESS, 0, body)
    lifetimes = attribute(_IFA_CACHEINFO, _LIFETIMES.pack(entry.preferred_seconds, entry.valid_seconds))
    return Request(NEW_ADDRESS, CREATE | REPLACE, body + lifetimes)


def routes_query(family: int, table: int, device: int) -> bytes:
    """The body of a dump of our routes. Only a socket with strict checking has the kernel filter them."""
    return _ROUTE.pack(family, 0, 0, 0, table, PROTOCOL, 0, 0, 0) + attribute(_RTA_OIF, _NUMBER.pack(device))


def decode_route(payload: bytes) -> Route | None:
    """Decode a message about a route; None unless it is one of ours."""
    _, prefix, _, _, table, protocol, _, _, _ = _ROUTE.unpack_from(payload)
    if protocol != PROTOCOL:
        return None
    values = attributes(payload, _ROUTE.size)
    if _RTA_DST not in values or _RTA_OIF not in values or prefix != 8 * len(values[_RTA_DST]):
        return None
    source = format_address(values[_RTA_PREFSRC]) if _RTA_PREFSRC in values else None
    is_mtu_locked = _RTAX_LOCK in attributes(values.get(_RTA_METRICS, b""))
    return Route(format_address(values[_RTA_DST]), _NUMBER.unpack(values[_RTA_OIF])[0], table, source, is_mtu_locked)


def route_request(route: Route, *, add: bool) -> Request:
    """Add or delete one of our routes."""
    body = _route_body(route, PROTOCOL)
    if route.source is not None:
        body += attribute(_RTA_PREFSRC, parse_address(route.source)[1])
    if route.is_mtu_locked:
        metrics = attribute(_RTAX_LOCK, _NUMBER.pack(1 << _RTAX_MTU)) + attribute(_RTAX_MTU, _NUMBER.pack(_MTU_MAX))
        body += attribute(_RTA_METRICS | NESTED, metrics)
    if not add:
        return Request(DELETE_ROUTE, 0, body)
    # Of IPv4 routes to one address, the first counts (fib_table_insert). That must be the one for this host's clients.
    is_last = ":" not in route.address and route.device != LOOPBACK_INDEX
    return Request(NEW_ROUTE, CREATE | APPEND if is_last else CREATE, body)


def kernel_route_removal(route: Route) -> Request:
    """Delete the route that the kernel has made for the same address and device."""
    return Request(DELETE_ROUTE, 0, _route_body(route, _BY_KERNEL))


def _route_body(route: Route, protocol: int) -> bytes:
    family, packed = parse_address(route.address)
    scope = SCOPE_HOST if family == AF_INET else 0
    kind = _LOCAL if route.table == LOCAL_TABLE else _UNICAST
    head = _ROUTE.pack(family, 8 * len(packed), 0, 0, route.table, protocol, scope, kind, 0)
    return head + attribute(_RTA_DST, packed) + attribute(_RTA_OIF, _NUMBER.pack(route.device))


def lookup_query(address: str, *, as_listed: bool = False) -> bytes:
    """The body of a question for the route to an address. With ``as_listed``, the answer has the route's own prefix."""
    family, packed = parse_address(address)
    flags = _FIB_MATCH if as_listed else 0
    return _ROUTE.pack(family, 8 * len(packed), 0, 0, 0, 0, 0, 0, flags) + attribute(_RTA_DST, packed)


def is_particular(answer: bytes) -> bool:
    """Whether a listed route leads to a particular network, unlike a default route."""
    return bool(_ROUTE.unpack_from(answer)[1] > DEFAULT_ROUTE_BITS)


def is_local(answer: bytes) -> bool:
    """Whether the answer to :func:`lookup_query` leads to this host."""
    return bool(_ROUTE.unpack_from(answer)[7] == _LOCAL)


def device_of(answer: bytes) -> int | None:
    """The index of the device in the answer to :func:`lookup_query`. It is that of lo for all of this host's addresses."""
    packed = attributes(answer, _ROUTE.size).get(_RTA_OIF)
    return None if packed is None else int(_NUMBER.unpack(packed)[0])
