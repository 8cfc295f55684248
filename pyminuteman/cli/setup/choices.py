"""Chooses a new node's address and a new cluster's range of VIPs, and tells which addresses are the host's own. Pure."""

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from ipaddress import IPv4Network, IPv6Network, ip_address
from types import MappingProxyType
from typing import Any, Final

from pyminuteman.host.floating.leases import DeviceAddress
from pyminuteman.host.interfaces.links import LOOPBACK
from pyminuteman.host.interfaces.messages import DEFAULT_ROUTE_BITS, LOOPBACK_INDEX
from pyminuteman.host.interfaces.own_addresses import INTERNAL_DEVICE
from pyminuteman.host.interfaces.routing import Hop, IPNetwork, Routing
from pyminuteman.host.interfaces.survey import HostAddress
from pyminuteman.vips.naming.allocation import IPV4_NETWORK, IPV6_RANGE

VIP_RANGES: Final = tuple(map(IPv4Network, ("198.18.0.0/15", "10.198.0.0/15", "100.126.0.0/15", "172.30.0.0/15")))
"""The first is reserved for benchmarks (RFC 2544) and so belongs to nobody, but some proxies and VPNs use it."""
IPV6_VIP_RANGE: Final = IPv6Network("fd00:18::/64")
"""For VIPs with fixed addresses. The Internet does not route it (RFC 4193)."""
_OWN_DEVICE: Final = "minuteman"
_VPN_DEVICES: Final = re.compile(r"(?:tailscale|tun|tap|ppp|wt|nebula|cscotun)\d+|wg.*|zt.+|nordlynx|CloudflareWARP")
"""The names that VPN programs give their devices by default."""


def reachable(addresses: Iterable[HostAddress], uplinks: Mapping[str, str] = MappingProxyType({})) -> list[HostAddress]:
    """The addresses at which other hosts may reach this one. ``uplinks`` is the result of :func:`uplinks_of`.

    Each device gives its first private and its first public one, of IPv4 if it has any. Many hosts may have the same address
    on lo, so that counts only if it stands for an uplink, or if there is no other.
    """
    usable = [one for one in addresses if one.device != _OWN_DEVICE and not INTERNAL_DEVICE.fullmatch(one.device)]
    elsewhere = [one for one in usable if one.device != LOOPBACK and one.device not in uplinks]
    on_loopback = [one for one in usable if one.device == LOOPBACK and one.address in uplinks.values()]
    first_of: dict[str, HostAddress] = {}
    found: dict[tuple[str, bool], HostAddress] = {}
    for one in on_loopback + elsewhere or usable:
        first = first_of.setdefault(one.device, one)
        if first.has_subnet and not one.has_subnet and not is_public(one.address):
            continue  # that is how keepalived adds an address, which then moves between hosts
        if (":" in one.address) == (":" in first.address):
            found.setdefault((one.device, is_public(one.address)), one)
    return list(found.values())


def uplinks_of(routing: Routing) -> dict[str, str]:
    """The devices whose routes through routers all have an address of lo as their source, each with one such address.

    That is how a host in a routed rack is set up. The network need not carry the addresses of those devices themselves.
    """
    on_loopback = {one.address for one in routing.addresses if one.device == LOOPBACK_INDEX}
    subnets = {one.subnet for one in routing.addresses}
    hops: dict[int, list[Hop]] = {}
    for hop in routing.hops or ():
        if hop.network not in subnets and hop.device in routing.devices:
            hops.setdefault(hop.device, []).append(hop)
    uplinks = {}
    for index, of_device in hops.items():
        version = min(hop.network.version for hop in of_device)
        sources = [hop.source for hop in of_device if hop.network.version == version]
        if on_loopback.issuperset(sources):
            uplinks[routing.devices[index].name] = str(sources[0])
    return uplinks


def choose_address(candidates: Sequence[HostAddress], outward: Collection[str]) -> HostAddress:
    """The address on the private network.

    One that follows a public address comes last among the private ones, because some clouds route it nowhere.
    A VPN comes just before that, because the host's neighbours may not be in it.
    Among the rest, one without the default route wins: a cloud's or a
    hypervisor's NAT network is private too, but a second network is there for hosts to talk to each other. ``outward`` has the
    source addresses of the default routes.
    """
    first_of = {candidate.device: candidate.address for candidate in reversed(candidates)}
    return min(
        candidates,
        key=lambda candidate: (
            is_public(candidate.address),
            is_public(first_of[candidate.device]),
            candidate.device != LOOPBACK,  # beside it, a rack's host has at most a network for its management
            bool(_VPN_DEVICES.fullmatch(candidate.device)),
            (candidate.address in outward) != is_public(candidate.address),
            ":" in candidate.address,
        ),
    )


def is_public(address: str) -> bool:
    """Whether the Internet may reach it. The ranges for documentation stand for such addresses."""
    return ip_address(address).is_global or address.startswith(("192.0.2.", "198.51.100.", "203.0.113.", "2001:db8:"))


def is_hosts_own(address: str, present: Sequence[DeviceAddress]) -> bool:
    """Whether the host has an address as its own, and not as one that a program such as keepalived moves between hosts.

    Such a program adds its address beside the host's own: without a subnet, or as a secondary IPv4 address. ``present`` is in
    the kernel's order, which has primary IPv4 addresses first. IPv6 has no such order, so any address with a subnet counts as
    own.
    """
    found = next((assigned for assigned in present if assigned.address == address and not assigned.is_lease), None)
    if found is None:
        return False
    beside = [assigned for assigned in present if assigned.is_subnet_of(address)]
    if not beside:
        return True
    if found.subnet.num_addresses == 1:
        return False
    if ":" in address:
        return True
    earlier = present[: present.index(found)]
    return not any(assigned.index == found.index and assigned in earlier for assigned in beside)


def collision(vip_range: IPNetwork, routes: Iterable[IPNetwork]) -> IPNetwork | None:
    """A route that leads into the range, if there is one."""
    return next((route for route in routes if route.prefixlen > DEFAULT_ROUTE_BITS and route.overlaps(vip_range)), None)


def settings_of_range(vip_range: IPv4Network, further: Iterable[IPNetwork] = ()) -> dict[str, Any]:
    """The settings that give the upper half to names, and leave the lower half for VIPs with fixed addresses."""
    _, named = vip_range.subnets()
    settings: dict[str, Any] = {"ipvs.managed": [str(vip_range), *IPV6_RANGE.networks(), *map(str, further)]}
    if str(named) != IPV4_NETWORK:  # a token names no default either, so all nodes get the same file
        settings["names.ipv4_range"] = f"{named[1]}-{named[-1]}"
    return settings
