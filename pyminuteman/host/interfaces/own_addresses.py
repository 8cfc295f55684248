"""Finds the addresses that stand for this host and no other, and notices when they change. Calls may raise OSError."""

import re
import socket
from collections.abc import Collection, Iterable, Mapping
from ipaddress import ip_address, ip_network
from typing import Final

from pyminuteman.host.interfaces.messages import ADDRESS, FOREVER, GET_ADDRESS, Address, decode_address
from pyminuteman.host.kernel_calls.netlink import DUMP, request, subscribe

INTERNAL_DEVICE: Final = re.compile(
    r"docker.*|(podman|cni|cni-podman|virbr|lxcbr|lxdbr|incusbr|kube-ipvs)\d+|br-[0-9a-f]{12}|nodelocaldns"
)
"""Container engines and hypervisors give these devices the same addresses on each host, also on hosts without a daemon."""
_TEMPORARY: Final = 0x01
"""IFA_F_TEMPORARY. In IPv4 this bit marks a further address in a subnet, which is an ordinary one."""
_ADDRESS_GROUPS: Final = 0x10 | 0x100
"""RTMGRP_IPV4_IFADDR and RTMGRP_IPV6_IFADDR."""


def read_own_addresses(vip_device: str, lease_seconds: int) -> frozenset[str]:
    """Ask the kernel. ``lease_seconds`` is the lifetime of this daemon's floating addresses. This blocks."""
    payloads = request(GET_ADDRESS, DUMP, bytes(ADDRESS.size))
    devices = {index: name for index, name in socket.if_nameindex() if name != vip_device}
    return own_among(payloads, devices, lease_seconds)


def own_among(payloads: Iterable[bytes], devices: Mapping[int, str], lease_seconds: int) -> frozenset[str]:
    """Choose from the kernel's messages about addresses. Only the given devices count."""
    indexes = {index for index, name in devices.items() if not INTERNAL_DEVICE.fullmatch(name)}
    found = []
    for payload in payloads:
        family, _, flags, scope, index = ADDRESS.unpack_from(payload)
        if scope or index not in indexes:
            continue
        if family == socket.AF_INET6 and flags & _TEMPORARY:
            continue
        if (entry := decode_address(payload)) is not None:
            found.append(entry)
    subnets = {
        (assigned.device, ip_network((assigned.address, assigned.prefix), strict=False)): assigned
        for assigned in found
        if not assigned.is_single
    }
    return frozenset(assigned.address for assigned in found if not _floats(assigned, subnets.values(), lease_seconds))


def _floats(entry: Address, subnets: Collection[Address], lease_seconds: int) -> bool:
    if not entry.is_single:
        return False
    if entry.valid_seconds != FOREVER:
        return entry.valid_seconds <= lease_seconds  # a longer lease comes from DHCP
    # By default, keepalived adds an address without a subnet to the device that has the subnet.
    beside = (ip_network((subnet.address, subnet.prefix), strict=False) for subnet in subnets if subnet.device == entry.device)
    return any(ip_address(entry.address) in subnet for subnet in beside)


def watch_addresses() -> socket.socket:
    """Open a socket that becomes readable when any address is added or removed."""
    return subscribe(_ADDRESS_GROUPS)
