"""Finds where masquerading would give a connection another source address than a direct connection has. Pure.

Masquerading ignores a route's ``src``. In IPv4 it takes an address of the outgoing device or, if that has none, the host's
first (inet_select_addr in net/ipv4/devinet.c). So it is wrong in three cases:

1. The backend is on this host, and not at its first address. The outgoing device is then lo.
2. The route has a ``src`` that masquerading would not choose, as in routed racks.
3. The device is a tunnel. The kernel forgets masqueraded connections when it goes down (masq_device_event in
   net/netfilter/nf_nat_masquerade.c), and direct ones outlast that.

Everywhere else masquerading stays, because it follows a new address by itself, also while no daemon runs.
The rules go by routes and not by backends, so they are there before a backend's first connection.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from ipaddress import IPv4Network, IPv6Network, ip_network
from typing import Final, NamedTuple

from pyminuteman.host.interfaces.messages import LOOPBACK_INDEX
from pyminuteman.host.interfaces.routing import Assigned, Hop, IPAddress, IPNetwork, Routing

SOURCES_MAX: Final = 1000
"""Each new connection through a VIP is compared with them in turn."""
_FEW: Final = 8
_PLAIN_NAME: Final = re.compile(r"[\w.@=-]+", re.ASCII)
"""Both tools take some other characters in a device's name for wildcards or quotes."""
_OF_KUBE_PROXY: Final = re.compile(r"kube-ipvs\d+")
"""That device has an address for each service of Kubernetes, and none of them is a backend."""
_EVERYWHERE: Final[Mapping[int, IPNetwork]] = {4: IPv4Network("0.0.0.0/0"), 6: IPv6Network("::/0")}


class Source(NamedTuple):
    """The source of the connections that leave by a device for a network. If ``address`` is empty, they are masqueraded."""

    device: str
    network: str
    address: str

    @property
    def version(self) -> int:
        return 6 if ":" in self.network else 4

    @property
    def is_for_all(self) -> bool:
        return self.network.endswith("/0")


Sources = tuple[Source, ...]
"""The first that fits a connection counts. Those of IPv4 come first."""


def sources_for(routing: Routing, *, is_followed: bool) -> Sources:
    """The sources that a host needs; none on an ordinary LAN. It stops soon after :data:`SOURCES_MAX`.

    Unless somebody follows the routes, tunnels and floating addresses are left to masquerading, because they come and go.
    """
    hops: dict[tuple[int, int], list[Hop]] = {}
    for hop in routing.hops or ():
        hops.setdefault((hop.network.version, hop.device), []).append(hop)
    found = list(_of_own_addresses(routing))
    for (version, index), of_device in sorted(hops.items()):
        device = routing.devices.get(index)
        if device is None or index == LOOPBACK_INDEX or not _PLAIN_NAME.fullmatch(device.name):
            continue
        own = [one for one in routing.addresses if one.device == index and one.address.version == version]
        is_tunnel = is_followed and device.is_tunnel
        needed: dict[IPNetwork, IPAddress | None] = {}
        for hop in of_device:
            source = _needed(hop, own, routing.addresses, is_tunnel=is_tunnel)
            needed.setdefault(hop.network, source if is_followed or not _may_float(source, own) else None)
        found += [Source(device.name, str(network), str(source or "")) for network, source in _fewest(needed, version)]
    return tuple(sorted(found, key=lambda source: source.version))


def _of_own_addresses(routing: Routing) -> Iterator[Source]:
    """A secondary address is reached from its subnet's primary one (fib_add_ifaddr). IPv6 prefers the destination itself."""
    addresses = [one for one in routing.addresses if one.address.version == 4]  # noqa: PLR2004 - IPv4
    primaries = {(one.device, one.subnet): one.address for one in reversed(addresses) if not one.is_secondary}
    first, seen = _first_of_host(addresses), set[IPAddress]()
    for one in addresses:
        source = primaries.get((one.device, one.subnet), one.address)
        device = routing.devices.get(one.device)
        if source != first and one.address not in seen and device and not _OF_KUBE_PROXY.fullmatch(device.name):
            yield Source("lo", str(ip_network(one.address)), str(source))
        seen.add(one.address)


def _needed(hop: Hop, own: Sequence[Assigned], everywhere: Iterable[Assigned], *, is_tunnel: bool) -> IPAddress | None:
    """The source of a direct connection; None if masquerading does as well, or if that source is not known."""
    if hop.source is None and not is_tunnel:
        return None
    masqueraded = _chosen_in_ipv6(hop, own) if hop.network.version == 6 else _chosen_in_ipv4(hop, own, everywhere)  # noqa: PLR2004
    direct = hop.source or masqueraded
    return direct if is_tunnel or direct != masqueraded else None


def _may_float(address: IPAddress | None, own: Sequence[Assigned]) -> bool:
    """Whether it stands beside a device's own address in that one's subnet, which is how keepalived adds its addresses."""
    is_added = any(one.address == address and (one.is_secondary or one.subnet.num_addresses == 1) for one in own)
    return is_added and any(address in one.subnet for one in own if one.address != address)


def _chosen_in_ipv4(hop: Hop, own: Sequence[Assigned], everywhere: Iterable[Assigned]) -> IPAddress | None:
    towards = hop.gateway or hop.network.network_address
    primaries = [one for one in own if not one.is_secondary]
    fitting = [one for one in primaries if towards in one.subnet] or primaries
    return fitting[0].address if fitting else _first_of_host(everywhere)


def _first_of_host(addresses: Iterable[Assigned]) -> IPAddress | None:
    primaries = (one for one in addresses if one.address.version == 4 and not one.is_secondary)  # noqa: PLR2004 - IPv4
    first = min(primaries, key=lambda one: one.device, default=None)
    return None if first is None else first.address


def _chosen_in_ipv6(hop: Hop, own: Sequence[Assigned]) -> IPAddress | None:
    """None unless RFC 6724 leaves one choice for the whole network."""
    fitting = [one for one in own if _is_within(hop.network, one.subnet)] or own
    return fitting[0].address if len(fitting) == 1 else None


def _is_within(network: IPNetwork, wider: IPNetwork) -> bool:
    return network.prefixlen >= wider.prefixlen and network.network_address in wider


def _fewest(needed: Mapping[IPNetwork, IPAddress | None], version: int) -> list[tuple[IPNetwork, IPAddress | None]]:
    """A device's networks, narrowest first, without those that a wider one covers.

    Only its own routes lead to a device. So a source that all or many of them have can stand for all, and then covers later
    routes too.
    """
    if not any(needed.values()):
        return []
    ((commonest, count),) = Counter(needed.values()).most_common(1)
    for_all = {_EVERYWHERE[version]: commonest} if count == len(needed) or count > _FEW else {}
    kept: list[tuple[IPNetwork, IPAddress | None]] = []
    for network, source in sorted({**for_all, **needed}.items(), key=lambda item: (item[0].prefixlen, item[0])):
        covering = next((of_wider for wider, of_wider in reversed(kept) if _is_within(network, wider)), None)
        if source != covering:
            kept.append((network, source))
        if len(kept) > SOURCES_MAX:
            break
    return kept[::-1]
