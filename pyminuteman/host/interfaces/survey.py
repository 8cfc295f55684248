"""Reads this host's addresses and routes, by the dump requests of rtnetlink(7)."""

import socket
from ipaddress import IPv4Network, ip_address
from struct import Struct
from typing import Final, NamedTuple

from pyminuteman.host.interfaces.messages import ADDRESS, GET_ADDRESS, GET_ROUTE, decode_address, decode_route
from pyminuteman.host.kernel_calls.netlink import DUMP, attributes, request

_ROUTE_BYTES: Final = 12
_RTA_DST, _RTA_OIF = 1, 4
_SHORT_LIVED: Final = 0x01 | 0x20
"""IFA_F_SECONDARY, which is IFA_F_TEMPORARY in IPv6, and IFA_F_DEPRECATED."""


class HostAddress(NamedTuple):
    """An address, the name of its device, and whether it comes with a subnet."""

    address: str
    device: str
    has_subnet: bool = True


def global_addresses() -> list[HostAddress]:
    """The lasting addresses of global scope, IPv4 first. Raises OSError."""
    found = []
    payloads, names = request(GET_ADDRESS, DUMP, bytes(ADDRESS.size)), dict(socket.if_nameindex())
    for payload in payloads:
        _, _, flags, scope, index = ADDRESS.unpack_from(payload)
        if index not in names:  # the device has gone meanwhile
            continue
        if not scope and not flags & _SHORT_LIVED and (entry := decode_address(payload)) is not None:
            has_subnet = entry.prefix < ip_address(entry.address).max_prefixlen
            found.append(HostAddress(entry.address, names[index], has_subnet))
    return sorted(found, key=lambda assigned: ":" in assigned.address)


def routed_networks(without_device: str) -> list[IPv4Network]:
    """The destinations of the IPv4 routes in all tables, except ours and those through one device. Raises OSError."""
    found, names = [], dict(socket.if_nameindex())
    for payload in request(GET_ROUTE, DUMP, bytes((socket.AF_INET,)).ljust(_ROUTE_BYTES, b"\0")):
        if decode_route(payload) is not None:
            continue
        values = attributes(payload, _ROUTE_BYTES)
        index = Struct("=I").unpack(values.get(_RTA_OIF, bytes(4)))[0]
        if names.get(index) != without_device:
            found.append(IPv4Network((values.get(_RTA_DST, bytes(4)), payload[1])))
    return found
