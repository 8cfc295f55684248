"""Finds the gateway of a device, and has the kernel ask it by ARP or neighbour discovery. Calls block, but only briefly.

A router may drop everything else that is sent to it. Asking through the kernel takes only CAP_NET_ADMIN, and no packet socket.
"""

import socket
from errno import ENOENT, EOPNOTSUPP
from struct import Struct
from typing import Final

from pyminuteman.addresses import format_address, parse_address
from pyminuteman.host.interfaces.messages import GET_ROUTE
from pyminuteman.host.kernel_calls import netlink

# The numbers and layouts of include/uapi/linux/{rtnetlink,neighbour}.h.
_ROUTE: Final = Struct("=BB10x")
_NEIGHBOUR: Final = Struct("=B3xIHBx")
_INDEX: Final = Struct("=I")
_NEW_NEIGHBOUR, _GET_NEIGHBOUR = 28, 30
_RTA_DST, _RTA_OIF, _RTA_GATEWAY = 1, 4, 5
_NDA_DST, _NDA_FLAGS_EXT = 1, 15
_NTF_USE, _NTF_EXT_LEARNED = 0x01, 0x10
_NONE, _REACHABLE, _STALE, _DELAY, _PROBE, _NOARP, _PERMANENT = 0, 0x02, 0x04, 0x08, 0x10, 0x40, 0x80
_FAR_AWAY: Final[dict[int, str]] = {socket.AF_INET: "1.0.0.0", socket.AF_INET6: "2000::"}
"""Public addresses whose route names the gateway. Nothing is sent to them."""


def next_hop(address: str, device: int = 0) -> tuple[int | None, str | None]:
    """The index of the device that leads to an address, and the router on the way. Each is None if there is none."""
    family, packed = parse_address(address)
    body = _ROUTE.pack(family, 8 * len(packed)) + netlink.attribute(_RTA_DST, packed)
    body += netlink.attribute(_RTA_OIF, _INDEX.pack(device))  # 0 allows any
    try:
        (payload,) = netlink.request(GET_ROUTE, netlink.ACKNOWLEDGE, body)
    except OSError:  # there is no route
        return None, None
    values = netlink.attributes(payload, _ROUTE.size)
    index = _INDEX.unpack(values[_RTA_OIF])[0] if _RTA_OIF in values else None
    router = format_address(values[_RTA_GATEWAY]) if _RTA_GATEWAY in values else None
    return index, router


def gateway_of(device: int, family: int) -> str | None:
    """The router to which a device leads. This asks for one route, because a dump of all would be slow on a router."""
    index, router = next_hop(_FAR_AWAY[family], device)
    return router if index == device else None


def ask(address: str, device: int) -> None:
    """Have the kernel ask a neighbour now. It keeps using the hardware address that it knows (RFC 4861, 7.3.3).

    Raises:
        OSError: The kernel refused, or the neighbour's entry is not the kernel's own.
    """
    if _state(address, device) in {_REACHABLE, _STALE, _DELAY, _PROBE}:
        # Without REPLACE, the entry keeps its mark as a router (neigh_add in net/core/neighbour.c).
        netlink.request(_NEW_NEIGHBOUR, netlink.ACKNOWLEDGE, _entry(address, device, state=_PROBE))
    else:
        netlink.request(_NEW_NEIGHBOUR, netlink.ACKNOWLEDGE | netlink.CREATE, _entry(address, device, flags=_NTF_USE))


def has_answered(address: str, device: int) -> bool:
    """Whether a neighbour has answered since :func:`ask`, whose errors this shares."""
    return _state(address, device) == _REACHABLE


def _state(address: str, device: int) -> int:
    try:
        (payload,) = netlink.request(_GET_NEIGHBOUR, netlink.ACKNOWLEDGE, _entry(address, device))
    except OSError as error:
        if error.errno == ENOENT:
            return _NONE
        raise
    _, _, state, flags = _NEIGHBOUR.unpack_from(payload)
    is_managed = flags & _NTF_EXT_LEARNED or _NDA_FLAGS_EXT in netlink.attributes(payload, _NEIGHBOUR.size)
    if is_managed or state in {_NOARP, _PERMANENT}:  # a question would turn it into an ordinary entry
        raise OSError(EOPNOTSUPP, "its neighbour entry is static")
    return int(state)


def _entry(address: str, device: int, *, state: int = _NONE, flags: int = 0) -> bytes:
    family, packed = parse_address(address)
    return _NEIGHBOUR.pack(family, device, state, flags) + netlink.attribute(_NDA_DST, packed)
