"""Reads the addresses of this host's devices, and leases floating ones to a device. Calls block, and may raise OSError.

A lease is an address with a short lifetime (IFA_CACHEINFO in rtnetlink(7)). The kernel answers for it while the daemon is busy
or restarts, and removes it by itself if nobody renews it. The short lifetime also tells our addresses from those of other
programs.
"""

import socket
from collections.abc import Collection
from dataclasses import dataclass
from errno import EADDRNOTAVAIL, ENODEV
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from typing import Final

from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.interfaces import messages
from pyminuteman.host.kernel_calls import netlink
from pyminuteman.host.netns.namespaces import in_namespace

LEASE_SECONDS: Final = 10
"""Longer than a restart of the daemon takes. Until it ends, a host whose daemon has died serves clients from its last table."""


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
    found = messages.decode_address(payload)
    if found is None:
        return None
    return DeviceAddress(found.address, found.prefix, found.device, found.is_single and found.valid_seconds <= LEASE_SECONDS)


def read_addresses(without_device: str, netns: str | None = None) -> list[DeviceAddress]:
    """The addresses of all devices but the one that has the VIPs."""
    left_out = {in_namespace(netns, lambda: index_of(without_device))}
    payloads = netlink.request(messages.GET_ADDRESS, netlink.DUMP, bytes(messages.ADDRESS.size), netns=netns)
    # The device may have been created meanwhile, and its VIPs must not pass for addresses of another program.
    left_out.add(in_namespace(netns, lambda: index_of(without_device)))
    others = (payload for payload in payloads if messages.ADDRESS.unpack_from(payload)[-1] not in left_out)
    return list(filter(None, map(decode_address, others)))


def index_of(device: str) -> int:
    """The index of a device; 0 if there is none of this name."""
    try:
        return socket.if_nametoindex(device)
    except OSError:
        return 0


def leases_among(present: Collection[DeviceAddress], floating: Collection[str]) -> list[DeviceAddress]:
    """The leases of these floating addresses."""
    return [assigned for assigned in present if assigned.is_lease and assigned.address in floating]


def used_by_others(present: Collection[DeviceAddress], floating: Collection[str]) -> frozenset[str]:
    """The floating addresses that another program, such as keepalived, has given to a device of this host."""
    return frozenset(assigned.address for assigned in present if not assigned.is_lease and assigned.address in floating)


def lease(address: str, index: int) -> None:
    """Give a device an address for :data:`LEASE_SECONDS` from now."""
    _change(address, index, None, add=True)


def release(address: str, index: int, netns: str | None = None) -> None:
    """End a lease, if it has not ended yet."""
    try:
        _change(address, index, netns, add=False)
    except OSError as error:
        if error.errno not in {EADDRNOTAVAIL, ENODEV}:
            raise


def _change(address: str, index: int, netns: str | None, *, add: bool) -> None:
    # An IPv6 address that is not preferred is never chosen as the source of this host's own connections (RFC 6724, rule 3).
    preferred_seconds = 0 if ":" in address else LEASE_SECONDS
    entry = messages.Address(address, messages.bits_of(address), index, 0, preferred_seconds, LEASE_SECONDS)
    kind, flags, body = messages.address_request(entry, add=add)
    netlink.request(kind, flags | netlink.ACKNOWLEDGE, body, netns=netns)


def release_all(floating: Collection[str], vip_device: str, netns: str | None) -> bool:
    """End the leases that a stopped daemon has left; return whether there were any.

    Raises:
        HostSetupError: The kernel refused.
    """
    try:
        left = leases_among(read_addresses(vip_device, netns), floating) if floating else []
        for lease in left:
            release(lease.address, lease.index, netns)
    except OSError as error:
        raise HostSetupError("floating", f"the floating addresses cannot be removed: {error}") from error
    return bool(left)
