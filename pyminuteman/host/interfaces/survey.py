"""Reads this host's addresses and routes, by the dump requests of rtnetlink(7)."""

from __future__ import annotations

import socket
from ipaddress import IPv4Network, ip_address
from struct import Struct
from typing import Final, NamedTuple

from pyminuteman.host.netlink import DUMP, attributes, request

_GET_ADDRESS, _GET_ROUTE = 22, 26
_ADDRESS: Final = Struct("=BBBBI")
_ROUTE_BYTES: Final = 12
_IFA_ADDRESS, _IFA_LOCAL, _RTA_DST, _RTA_OIF = 1, 2, 1, 4
_SHORT_LIVED: Final = 0x01 | 0x20
"""IFA_F_SECONDARY, which is IFA_F_TEMPORARY in IPv6, and IFA_F_DEPRECATED."""


class HostAddress(NamedTuple):
    """An address, and the name of its device."""

    address: str
    device: str


def global_addresses() -> list[HostAddress]:
    """The lasting addresses of global scope, IPv4 first. Raises OSError."""
    found = []
    for payload in request(_GET_ADDRESS, DUMP, bytes(_ADDRESS.size)):
        family, _, flags, scope, index = _ADDRESS.unpack_from(payload)
        values = attributes(payload, _ADDRESS.size)
        if family in {socket.AF_INET, socket.AF_INET6} and not scope and not flags & _SHORT_LIVED:
            # On a point-to-point link, IFA_ADDRESS is the peer's.
            found.append(
                HostAddress(str(ip_address(values.get(_IFA_LOCAL) or values[_IFA_ADDRESS])), socket.if_indextoname(index))
            )
    return sorted(found, key=lambda one: ":" in one.address)


def routed_networks(without_device: str) -> list[IPv4Network]:
    """The destinations of the IPv4 routes in all tables, except those through one device. Raises OSError."""
    found = []
    for payload in request(_GET_ROUTE, DUMP, bytes((socket.AF_INET,)).ljust(_ROUTE_BYTES, b"\0")):
        values = attributes(payload, _ROUTE_BYTES)
        index = Struct("=I").unpack(values.get(_RTA_OIF, bytes(4)))[0]
        if not index or socket.if_indextoname(index) != without_device:
            found.append(IPv4Network((values.get(_RTA_DST, bytes(4)), payload[1])))
    return found
