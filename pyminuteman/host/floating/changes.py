"""Tells when the devices or addresses that matter to floating addresses have changed, by the notices of rtnetlink(7)."""

import socket
from collections.abc import Collection
from typing import Final

from pyminuteman.host.floating.leases import decode_address
from pyminuteman.host.interfaces.messages import DELETE_ADDRESS, NEW_ADDRESS
from pyminuteman.host.kernel_calls import netlink

_GROUPS: Final = 0x1 | 0x10 | 0x100
"""RTMGRP_LINK, RTMGRP_IPV4_IFADDR and RTMGRP_IPV6_IFADDR."""
_NOTICES_AT_ONCE: Final = 1000


class AddressChanges:
    """A socket for the notices. No call blocks.

    Raises:
        OSError: It cannot be opened.
    """

    def __init__(self, floating: Collection[str]) -> None:
        self._floating = floating
        self._socket = netlink.open_socket()
        self._socket.setblocking(False)
        self._socket.bind((0, _GROUPS))

    def fileno(self) -> int:
        return self._socket.fileno()

    def close(self) -> None:
        self._socket.close()

    def have_arrived(self, lans: Collection[int]) -> bool:
        """Read the notices. Return whether one is about a device, a floating address, or an address of these LANs."""
        matters = False
        for _ in range(_NOTICES_AT_ONCE):
            try:
                datagram = self._socket.recv(netlink.DATAGRAM_MAX_BYTES, socket.MSG_DONTWAIT)
            except BlockingIOError:
                break
            except OSError:  # the buffer has overflowed, so anything may have happened
                return True
            matters = matters or any(self._matters(*message, lans) for message in netlink.messages(datagram))
        return matters

    def _matters(self, kind: int, payload: bytes, lans: Collection[int]) -> bool:
        if kind not in {NEW_ADDRESS, DELETE_ADDRESS}:
            return True  # any new device may be on the LAN
        changed = decode_address(payload)
        if changed is None:
            return False
        if kind == NEW_ADDRESS and changed.is_lease:  # our own renewal
            return False
        if changed.index in lans or changed.address in self._floating:
            return True
        return any(map(changed.is_subnet_of, self._floating))
