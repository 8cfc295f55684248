"""Reads what decides the source address of a host's connections, and notices when that changes. Calls may raise OSError.

The numbers and layouts are those of include/uapi/linux/{rtnetlink,if_link,if_addr,if_arp}.h.
"""

from __future__ import annotations

import socket
from collections.abc import Iterator, Mapping, Sequence
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from itertools import islice
from struct import Struct
from typing import Final, NamedTuple

from pyminuteman.host.interfaces.messages import ADDRESS, GET_ADDRESS, GET_ROUTE, MAIN_TABLE, NEW_ADDRESS, PROTOCOL
from pyminuteman.host.kernel_calls import netlink

IPAddress = IPv4Address | IPv6Address
IPNetwork = IPv4Network | IPv6Network

ROUTES_MAX: Final = 50_000
"""Reading so many takes about a second. A router with the Internet's whole table has more."""
_LINK: Final = Struct("=xxHiI4x")
_ROUTE: Final = Struct("=BBxxBBxBI")
_HOP: Final = Struct("=HxxI")
_NUMBER: Final = Struct("=I")
_GET_LINK, _DELETE_ADDRESS, _NEW_ROUTE, _DELETE_ROUTE = 18, 21, 24, 25
_IFLA_IFNAME, _IFLA_LINKINFO, _IFLA_INFO_KIND = 3, 18, 1
_IFA_ADDRESS, _IFA_LOCAL = 1, 2
_RTA_DST, _RTA_OIF, _RTA_GATEWAY, _RTA_PRIORITY, _RTA_PREFSRC, _RTA_MULTIPATH, _RTA_TABLE = 1, 4, 5, 6, 7, 9, 15
_UNICAST, _CLONED, _LOOKUP_TABLE = 1, 0x200, 0x1000
_SECONDARY, _DEPRECATED = 0x01, 0x20
_POINT_TO_POINT, _PPP = 0x10, 512
_OTHER_TUNNELS: Final = frozenset({b"tun", b"vxlan", b"geneve", b"gretap", b"ip6gretap", b"xfrm"})
"""The kinds of tunnel that need not be marked as point-to-point. ``tun`` includes tap."""
_GROUPS: Final = 0x10 | 0x40 | 0x80 | 0x100 | 0x400 | 1 << 18
"""The addresses, routes and rules of IPv4 and IPv6."""
_FAR_AWAY: Final = {4: ip_address("1.0.0.0"), 6: ip_address("2000::")}
"""Only a default route leads there. Nothing is sent."""
_SAMPLES: Final = 3


class Device(NamedTuple):
    """A network device. A tunnel's program may delete it, and create it again."""

    name: str
    is_tunnel: bool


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

    Of routes to one network, the one that counts comes first. ``hops`` is None if there are too many routes.
    """

    devices: Mapping[int, Device]
    addresses: Sequence[Assigned]
    hops: Sequence[Hop] | None


class _Listed(NamedTuple):
    table: int
    metric: int
    hop: Hop


def read_routing(netns: str | None) -> Routing:
    """Ask the kernel. This blocks.

    Raises:
        HostSetupError: The namespace cannot be entered.
    """
    with netlink.open_socket(netns=netns) as kernel:
        devices = dict(map(_device, netlink.whole_dump(kernel, _GET_LINK, bytes(_LINK.size))))
        addresses = list(filter(None, map(_assigned, netlink.whole_dump(kernel, GET_ADDRESS, bytes(ADDRESS.size)))))
        dump = netlink.answers(kernel, netlink.message(GET_ROUTE, netlink.DUMP, bytes(_ROUTE.size)))
        routes = list(islice(filter(_leads_elsewhere, dump), ROUTES_MAX + 1))
        if len(routes) > ROUTES_MAX:
            return Routing(devices, addresses, None)
        return Routing(devices, addresses, _in_effect(kernel, [hop for route in routes for hop in _hops(route)]))


def _device(payload: bytes) -> tuple[int, Device]:
    hardware, index, flags = _LINK.unpack_from(payload)
    values = netlink.attributes(payload, _LINK.size)
    kind = netlink.attributes(values.get(_IFLA_LINKINFO, b"")).get(_IFLA_INFO_KIND, b"").rstrip(b"\0")
    # PPP mostly returns with another address, and then it is right that its connections are forgotten.
    is_tunnel = hardware != _PPP and bool(flags & _POINT_TO_POINT or kind in _OTHER_TUNNELS)
    return index, Device(values[_IFLA_IFNAME].rstrip(b"\0").decode(errors="replace"), is_tunnel)


def _assigned(payload: bytes) -> Assigned | None:
    family, prefix, flags, scope, index = ADDRESS.unpack_from(payload)
    if scope or family not in {socket.AF_INET, socket.AF_INET6}:
        return None
    if family == socket.AF_INET6 and flags & _DEPRECATED:  # the kernel avoids it as a source, and each VIP is so
        return None
    values = netlink.attributes(payload, ADDRESS.size)
    address = ip_address(values.get(_IFA_LOCAL) or values[_IFA_ADDRESS])
    subnet = ip_network((values[_IFA_ADDRESS], prefix), strict=False)  # on a point-to-point link, that is the peer's
    return Assigned(index, address, subnet, family == socket.AF_INET and bool(flags & _SECONDARY))


def _leads_elsewhere(route: bytes) -> bool:
    family, _, _, protocol, kind, flags = _ROUTE.unpack_from(route)
    if family not in {socket.AF_INET, socket.AF_INET6}:
        return False
    return bool(kind == _UNICAST and protocol != PROTOCOL and not flags & _CLONED)


def _hops(route: bytes) -> Iterator[_Listed]:
    family, prefix, table, *_ = _ROUTE.unpack_from(route)
    values = netlink.attributes(route, _ROUTE.size)
    network = ip_network((values.get(_RTA_DST, bytes(4 if family == socket.AF_INET else 16)), prefix), strict=False)
    if network.version == 6 and network.is_link_local:  # noqa: PLR2004 - IPv6
        return
    source = ip_address(values[_RTA_PREFSRC]) if _RTA_PREFSRC in values else None
    table, metric = _number(values, _RTA_TABLE) or table, _number(values, _RTA_PRIORITY)
    ways = _ways(values[_RTA_MULTIPATH]) if _RTA_MULTIPATH in values else [(_number(values, _RTA_OIF), values)]
    for device, of_way in ways:
        gateway = ip_address(of_way[_RTA_GATEWAY]) if _RTA_GATEWAY in of_way else None
        yield _Listed(table, metric, Hop(network, device, gateway, source))


def _ways(multipath: bytes) -> Iterator[tuple[int, dict[int, bytes]]]:
    while len(multipath) >= _HOP.size:
        size, device = _HOP.unpack_from(multipath)
        yield device, netlink.attributes(multipath[:size], _HOP.size)
        multipath = multipath[max(_HOP.size, size + -size % 4) :]


def _number(values: Mapping[int, bytes], kind: int) -> int:
    return int(_NUMBER.unpack(values[kind])[0]) if kind in values else 0


def _in_effect(kernel: socket.socket, routes: Sequence[_Listed]) -> list[Hop]:
    """Another table counts only if the rules lead an ordinary connection there, as those of wg-quick and Tailscale do."""
    samples: dict[tuple[int, int], list[IPNetwork]] = {}
    for table, _, hop in routes:
        if table != MAIN_TABLE:
            samples.setdefault((table, hop.network.version), []).append(hop.network)
    used = {key for key, networks in samples.items() if any(_table_for(kernel, one) == key[0] for one in networks[:_SAMPLES])}
    kept = [route for route in routes if route.table == MAIN_TABLE or (route.table, route.hop.network.version) in used]
    return [route.hop for route in sorted(kept, key=lambda route: (route.table == MAIN_TABLE, route.metric))]


def _table_for(kernel: socket.socket, network: IPNetwork) -> int:
    address = network[-1] if network.prefixlen else _FAR_AWAY[network.version]
    family = socket.AF_INET if isinstance(address, IPv4Address) else socket.AF_INET6
    body = _ROUTE.pack(family, address.max_prefixlen, 0, 0, 0, _LOOKUP_TABLE) + netlink.attribute(_RTA_DST, address.packed)
    try:
        (answer,) = netlink.ask(kernel, netlink.message(GET_ROUTE, netlink.ACKNOWLEDGE, body))
    except OSError:  # there is no route
        return 0
    return _number(netlink.attributes(answer, _ROUTE.size), _RTA_TABLE)


def watch_routing() -> socket.socket:
    """Open a socket that gets a message for each change of an address, a route or a rule. It does not block."""
    return netlink.subscribe(_GROUPS)


def is_news(datagram: bytes, known: Routing) -> bool:
    """Whether messages of that socket may change a host's routing. VIPs, renewed leases and containers' links do not."""
    return any(_is_news(kind, payload, known) for kind, payload in netlink.messages(datagram))


def _is_news(kind: int, payload: bytes, known: Routing) -> bool:
    if kind in {_NEW_ROUTE, _DELETE_ROUTE}:
        return known.hops is not None and _leads_elsewhere(payload) and any(_hops(payload))
    if kind not in {NEW_ADDRESS, _DELETE_ADDRESS}:
        return True
    assigned = _assigned(payload)
    if assigned is None:  # it may just have become deprecated
        values = netlink.attributes(payload, ADDRESS.size)
        return any(one.address.packed == values.get(_IFA_ADDRESS) for one in known.addresses)
    return kind == _DELETE_ADDRESS or assigned not in known.addresses
