"""Chooses a new node's address and a new cluster's range of VIPs, and tells which addresses are the host's own. Pure."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Sequence
from ipaddress import IPv4Network, ip_address
from typing import Any, Final

from pyminuteman.host.floating.leases import DeviceAddress
from pyminuteman.host.interfaces.messages import DEFAULT_ROUTE_BITS
from pyminuteman.host.interfaces.own_addresses import INTERNAL_DEVICE
from pyminuteman.host.interfaces.survey import HostAddress
from pyminuteman.vips.naming.allocation import IPV6_RANGE

VIP_RANGES: Final = tuple(map(IPv4Network, ("198.18.0.0/15", "10.198.0.0/15", "100.126.0.0/15", "172.30.0.0/15")))
"""The first is reserved for benchmarks (RFC 2544) and so belongs to nobody, but some proxies and VPNs use it."""
_OWN_DEVICES: Final = frozenset({"lo", "minuteman"})
_VPN_DEVICES: Final = re.compile(r"(?:tailscale|tun|tap|ppp|wt|nebula|cscotun)\d+|wg.*|zt.+|nordlynx|CloudflareWARP")
"""The names that VPN programs give their devices by default."""


def reachable(addresses: Iterable[HostAddress]) -> list[HostAddress]:
    """The addresses at which other hosts may reach this one: one for each device, of IPv4 if it has any."""
    by_device: dict[str, HostAddress] = {}
    for candidate in addresses:
        if candidate.device not in _OWN_DEVICES and not INTERNAL_DEVICE.fullmatch(candidate.device):
            by_device.setdefault(candidate.device, candidate)
    return list(by_device.values())


def choose_address(candidates: Sequence[HostAddress], outward: Collection[str]) -> HostAddress:
    """The address on the private network.

    A VPN comes after the other private networks, because the host's neighbours may not be in it. Among the rest, one without
    the default route wins: a cloud's or a hypervisor's NAT network is private too, but a second network is there for hosts to
    talk to each other. ``outward`` has the source addresses of the default routes.
    """
    return min(
        candidates,
        key=lambda candidate: (
            is_public(candidate.address),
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


def collision(vip_range: IPv4Network, routes: Iterable[IPv4Network]) -> IPv4Network | None:
    """A route that leads into the range, if there is one."""
    return next((route for route in routes if route.prefixlen > DEFAULT_ROUTE_BITS and route.overlaps(vip_range)), None)


def settings_of_range(vip_range: IPv4Network) -> dict[str, Any]:
    """The settings that give the upper half to names, and leave the lower half for VIPs with fixed addresses.

    The range of names is written even if it is the default, because 0.10.0 would serve no name with this file otherwise.
    """
    _, named = vip_range.subnets()
    return {"ipvs.managed": [str(vip_range), *IPV6_RANGE.networks()], "names.ipv4_range": f"{named[1]}-{named[-1]}"}
