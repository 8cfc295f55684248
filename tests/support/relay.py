"""Relay: stands between the C module and the real kernel, so that others can be let in between two datagrams of a dump."""

import socket
import struct
import threading
from collections.abc import Callable
from typing import Any

from pyminuteman.ipvs.netlink import NetlinkBackend
from tests.support import netlink_messages as netlink


class Relay:
    """Passes datagrams on, until the backend is closed.

    Attributes:
        between: Called after each datagram of a dump but the last, with the command of its rows. The kernel has the next one
            ready by then (``netlink_recvmsg``), so what is changed shows from the one after that.
    """

    def __init__(self) -> None:
        self.between: Callable[[int], object] | None = None

    def backend(self) -> NetlinkBackend:
        """The C module at the other end."""
        return NetlinkBackend(opener=self._open)

    def _open(self, _ffi: Any, lib: Any, out: Any) -> int:
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        kernel = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, 16)  # NETLINK_GENERIC
        kernel.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 20)
        kernel.send(netlink.row(1, 3, netlink.text(2, b"IPVS"), flags=1, family=netlink.CONTROLLER))
        answer = kernel.recv(1 << 16)[netlink.HEADER.size + netlink.GENERIC.size :]
        family = struct.unpack("=H", netlink.attributes(answer)[1])[0]
        threading.Thread(target=self._serve, args=(ours, kernel), daemon=True).start()
        return int(lib.pmm_attach(out, theirs.detach(), family, 5000))

    def _serve(self, ours: socket.socket, kernel: socket.socket) -> None:
        with ours, kernel:
            while requests := ours.recv(1 << 18):
                kernel.send(requests)
                *_, last = netlink.requests(requests)
                is_over = False
                while not is_over:
                    datagram = kernel.recv(1 << 17)
                    is_over = any(
                        kind == netlink.NLMSG_DONE or (sequence == last.sequence and not flags & netlink.F_MULTI)
                        for kind, flags, sequence in messages(datagram)
                    )
                    if self.between is not None and last.is_dump and not is_over:
                        self.between(datagram[netlink.HEADER.size])
                    ours.send(datagram)


def messages(datagram: bytes) -> list[tuple[int, int, int]]:
    """Type, flags and sequence number of each."""
    found = []
    while datagram:
        length, kind, flags, sequence, _ = netlink.HEADER.unpack_from(datagram)
        found.append((kind, flags, sequence))
        datagram = datagram[-(-length // 4) * 4 :]
    return found
