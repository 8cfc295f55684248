"""Notices when another program deletes one of our routes."""

import socket
from typing import Final

from pyminuteman.host.interfaces.messages import DELETE_ROUTE, PROTOCOL
from pyminuteman.host.kernel_calls import netlink

_ROUTE_GROUPS: Final = 0x40 | 0x400
"""RTMGRP_IPV4_ROUTE and RTMGRP_IPV6_ROUTE."""
_TYPE_AT, _SEQUENCE_AT, _PROTOCOL_AT = 4, 8, 21
"""The places of nlmsg_type, nlmsg_seq and rtm_protocol in a message."""


def watch_deletions() -> socket.socket:
    """Open a socket that becomes readable only then, however many other routes change. Raises OSError."""
    load_word, load_half, load_byte, mask, if_equal, result = 0x20, 0x28, 0x30, 0x54, 0x15, 0x06
    # A filter loads numbers in the network's byte order, and netlink has the host's.
    program = [
        (load_half, 0, 0, _TYPE_AT),
        (if_equal, 0, 6, socket.htons(DELETE_ROUTE)),
        (load_byte, 0, 0, _PROTOCOL_AT),
        (if_equal, 0, 4, PROTOCOL),
        (load_word, 0, 0, _SEQUENCE_AT),
        (mask, 0, 0, socket.htonl(0xFF << 24)),
        (if_equal, 1, 0, socket.htonl(netlink.OWN_SEQUENCES)),
        (result, 0, 0, netlink.DATAGRAM_MAX_BYTES),
        (result, 0, 0, 0),
    ]
    return netlink.subscribe(_ROUTE_GROUPS, program)
