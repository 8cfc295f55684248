"""Reads the addresses of this host's devices, and leases floating ones to a device. Calls block, and may raise OSError.

A lease is an address with a short lifetime (IFA_CACHEINFO in rtnetlink(7)). The kernel answers for it while the daemon is busy or
restarts, and removes it by itself if nobody renews it. The short lifetime also tells our addresses from those of other programs.
"""

from __future__ import annotations

import socket
from collections.abc import Collection
from dataclasses import dataclass
from errno import EADDRNOTAVAIL, ENODEV
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from struct import Struct
from typing import Final

from pyminuteman.addresses import format_address, parse_address
from pyminuteman.host import netlink
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.namespaces import in_namespace

LEASE_SECONDS: Final = 10
"""Longer than a restart of the daemon takes. Until it ends, a host whose daemon has died serves clients from its last table."""

# The numbers and layouts of include/uapi/linux/{netlink,rtnetlink,if_addr}.h.
NEW_ADDRESS, DELETE_ADDRESS, _GET_ADDRESS = 20, 21, 22
_ADDRESS: Final = Struct("=BBBBI")
_LIFETIMES: Final = Struct("=IIII")
_IFA_ADDRESS, _IFA_LOCAL, _IFA_CACHEINFO = 1, 2, 6
_NO_DUPLICATE_DETECTION: Final = 0x02
_CREATE_OR_REPLACE: Final = 0x400 | 0x100


@dataclass(frozen=True, slots=True)
class DeviceAddress:
    """An address of a device. ``is_lease`` says that it has the form that :func:`lease` gives it."""

    address: str
    prefix: int
    index: int
    is_lease: bool = False

    @property
    def subnet(self) -> IPv4Network | IPv6Network:
        return ip_network((self.address, self.prefix), strict=False)

    def is_subnet_of(self, address: str) -> bool:
        """Whether this is another address in a subnet that contains the given one."""
        return address != self.address and ip_address(address) in self.subnet

    def reserved(self) -> tuple[IPv4Address | IPv6Address, ...]:
        """The addresses of the subnet that no host may have."""
        subnet = self.subnet
        if subnet.max_prefixlen - subnet.prefixlen <= 1:  # RFC 3021 and 6164
            return ()
        if isinstance(subnet, IPv6Network):
            return (subnet.network_address,)  # all routers answer for it (RFC 4291, section 2.6.1)
        return subnet.network_address, subnet.broadcast_address


def decode_address(payload: bytes) -> DeviceAddress | None:
    """Decode a message about an address; None if it is neither IPv4 nor IPv6."""
    family, prefix, _, _, index = _ADDRESS.unpack_from(payload)
    if family not in {socket.AF_INET, socket.AF_INET6}:
        return None
    values = netlink.attributes(payload, _ADDRESS.size)
    packed = values.get(_IFA_LOCAL) or values[_IFA_ADDRESS]  # on a point-to-point link, IFA_ADDRESS is the peer's
    _, valid_seconds, _, _ = _LIFETIMES.unpack(values[_IFA_CACHEINFO])
    is_lease = prefix == 8 * len(packed) and valid_seconds <= LEASE_SECONDS
    return DeviceAddress(format_address(packed), prefix, index, is_lease)


def read_addresses(without_device: str, netns: str | None = None) -> list[DeviceAddress]:
    """The addresses of all devices but the one that has the VIPs."""
    left_out = {in_namespace(netns, lambda: index_of(without_device))}
    payloads = netlink.request(_GET_ADDRESS, netlink.DUMP, _ADDRESS.pack(0, 0, 0, 0, 0), netns=netns)
    # The device may have been created meanwhile, and its VIPs must not pass for addresses of another program.
    left_out.add(in_namespace(netns, lambda: index_of(without_device)))
    others = (payload for payload in payloads if _ADDRESS.unpack_from(payload)[-1] not in left_out)
    return list(filter(None, map(decode_address, others)))


def index_of(device: str) -> int:
    """The index of a device; 0 if there is none of this name."""
    try:
        return socket.if_nametoindex(device)
    except OSError:
        return 0


def leases_among(present: Collection[DeviceAddress], floating: Collection[str]) -> list[DeviceAddress]:
    """The leases of these floating addresses."""
    return [one for one in present if one.is_lease and one.address in floating]


def used_by_others(present: Collection[DeviceAddress], floating: Collection[str]) -> frozenset[str]:
    """The floating addresses that another program, such as keepalived, has given to a device of this host."""
    return frozenset(one.address for one in present if not one.is_lease and one.address in floating)


def lease(address: str, index: int) -> None:
    """Give a device an address for :data:`LEASE_SECONDS` from now."""
    # An IPv6 address that is not preferred is never chosen as the source of this host's own connections (RFC 6724, rule 3).
    preferred_seconds = 0 if ":" in address else LEASE_SECONDS
    lifetimes = netlink.attribute(_IFA_CACHEINFO, _LIFETIMES.pack(preferred_seconds, LEASE_SECONDS, 0, 0))
    netlink.request(NEW_ADDRESS, netlink.ACKNOWLEDGE | _CREATE_OR_REPLACE, _identity(address, index) + lifetimes)


def release(address: str, index: int, netns: str | None = None) -> None:
    """End a lease, if it has not ended yet."""
    try:
        netlink.request(DELETE_ADDRESS, netlink.ACKNOWLEDGE, _identity(address, index), netns=netns)
    except OSError as error:
        if error.errno not in {EADDRNOTAVAIL, ENODEV}:
            raise


def _identity(address: str, index: int) -> bytes:
    family, packed = parse_address(address)
    # The nodes have asked the LAN already. The kernel's own detection would take a second, and fail for good during a conflict.
    flags = _NO_DUPLICATE_DETECTION if family == socket.AF_INET6 else 0
    head = _ADDRESS.pack(family, 8 * len(packed), flags, 0, index)
    # With IFA_ADDRESS, a deletion also compares the prefix, so it spares the same address of another program (inet_rtm_deladdr).
    return head + netlink.attribute(_IFA_LOCAL, packed) + netlink.attribute(_IFA_ADDRESS, packed)


def release_all(floating: Collection[str], vip_device: str, netns: str | None) -> bool:
    """End the leases that a stopped daemon has left; return whether there were any.

    Raises:
        HostSetupError: The kernel refused.
    """
    try:
        left = leases_among(read_addresses(vip_device, netns), floating) if floating else []
        for one in left:
            release(one.address, one.index, netns)
    except OSError as error:
        raise HostSetupError("floating", f"the floating addresses cannot be removed: {error}") from error
    return bool(left)
