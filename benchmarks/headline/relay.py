"""A daemon on the machine, its IPVS in the guest: netlink datagrams go there and back as UDP datagrams.

``python -m benchmarks.headline.relay MODULE WORD...`` is ``python -m MODULE WORD...``, but for whose IPVS is programmed.

Netlink does not leave a kernel, but its datagrams mean the same to whoever hands them over. Whose namespace it is the guest
knows by the address that they come from.
"""

import contextlib
import runpy
import signal
import socket
import struct
import sys
from collections.abc import Iterator, Mapping
from errno import ENOENT
from functools import partial, partialmethod
from pathlib import Path
from typing import Any, NoReturn

from pyminuteman.host.kernel_calls import conntrack
from pyminuteman.host.netns.namespaces import in_namespace
from pyminuteman.host.second_chance import listener  # noqa: F401 - it binds the real open_netfilter before main replaces that
from pyminuteman.ipvs import NetlinkBackend
from pyminuteman.ipvs.errors import kernel_error

GUEST = "10.61.255.254"
"""On the Ethernet segment of the daemons, beyond the last of them."""
PORT = 61400
CONNTRACK_PORT = 61401
CONNECTIONS_PORT = 61402
DATAGRAM_BYTES = 1 << 16
BUFFER_BYTES = 1 << 20
"""As much as a daemon allows for the answers of a kernel of its own."""
DUMP_BYTES = 1 << 24
"""A kernel waits for the reader of a dump, but the relay does not. So a whole dump must fit, or rows are lost unnoticed."""
SOCKETS_MAX = 256
"""A daemon opens a socket for each search, and the relay cannot see it closed. A guest's process may have 1,024 open files."""
SO_RCVBUFFORCE = 33  # asm-generic/socket.h
TIMEOUT_MS = 5000
NETLINK_GENERIC, NETLINK_NETFILTER = 16, 12
GET_FAMILY = struct.pack("=IHHIIBBHHH8s", 32, 16, 1, 0, 0, 3, 1, 0, 9, 2, b"IPVS")
"""CTRL_CMD_GETFAMILY of linux/genetlink.h, by name; the answer has CTRL_ATTR_FAMILY_ID."""
FAMILY_ID = 1


def serve(namespaces: Mapping[str, str], port: int = PORT) -> NoReturn:
    """In the guest: hand what comes to the kernel, and back what it says.

    IPVS has carried a datagram out, and answered it, when send() returns; the rest of a dump is made while its beginning is
    received.

    Args:
        namespaces: Their paths, by the address of the daemon each is for.
        port: Whether it is for IPVS or for conntrack.
    """
    open_kernel = partial(_kernel, NETLINK_GENERIC if port == PORT else NETLINK_NETFILTER)
    kernels: dict[tuple[str, int], socket.socket] = {}
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as daemons:
        daemons.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, BUFFER_BYTES)
        daemons.bind((GUEST, port))
        while True:
            request, daemon = daemons.recvfrom(DATAGRAM_BYTES)
            kernels[daemon] = kernels.pop(daemon, None) or in_namespace(namespaces[daemon[0]], open_kernel)
            if len(kernels) > SOCKETS_MAX:  # the first one has been idle for the longest time
                kernels.pop(next(iter(kernels))).close()
            kernels[daemon].send(request)
            with contextlib.suppress(BlockingIOError):
                while True:
                    daemons.sendto(kernels[daemon].recv(DATAGRAM_BYTES, socket.MSG_DONTWAIT), daemon)


def serve_connections(namespaces: Mapping[str, str]) -> NoReturn:
    """In the guest: send each daemon that connects the list of its IPVS connections."""
    with socket.create_server((GUEST, CONNECTIONS_PORT)) as listening:
        while True:
            daemon, (address, _) = listening.accept()
            with daemon, contextlib.suppress(OSError):  # the daemon may have read enough, or crashed
                daemon.settimeout(TIMEOUT_MS / 1000)
                daemon.sendall(in_namespace(namespaces[address], Path("/proc/thread-self/net/ip_vs_conn").read_bytes))


def connections_in_guest(_backend: NetlinkBackend) -> Iterator[str]:
    """In place of :meth:`NetlinkBackend.connection_lines`."""
    try:
        with socket.create_connection((GUEST, CONNECTIONS_PORT), TIMEOUT_MS / 1000) as guest, guest.makefile() as lines:
            yield from lines
    except OSError as error:  # a guest without clients does not serve the list
        raise kernel_error(ENOENT, 0, "read the guest's connections") from error


def _kernel(family: int) -> socket.socket:
    kernel = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, family)
    kernel.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, BUFFER_BYTES)
    return kernel


def open_in_guest(_ffi: Any, lib: Any, out: Any) -> int:
    """An `opener` of :class:`NetlinkBackend`, for whoever is in a daemon's namespace."""
    relayed = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    relayed.connect((GUEST, PORT))
    relayed.settimeout(TIMEOUT_MS / 1000)
    relayed.send(GET_FAMILY)
    family = _family(relayed.recv(DATAGRAM_BYTES))
    relayed.settimeout(None)
    with relayed.dup() as same:
        result = int(lib.pmm_attach(out, relayed.detach(), family, TIMEOUT_MS))
        same.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, DUMP_BYTES)  # afterwards, because attaching sets a size too
    return result


def open_conntrack_in_guest(_netns: str | None) -> socket.socket:
    """In place of :func:`pyminuteman.host.kernel_calls.conntrack.open_netfilter`."""
    relayed = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    relayed.connect((GUEST, CONNTRACK_PORT))
    relayed.settimeout(TIMEOUT_MS / 1000)
    return relayed


def _family(answer: bytes) -> int:
    """The number by which the guest's kernel knows IPVS."""
    at = 20  # behind both headers
    while True:
        length, kind = struct.unpack_from("=HH", answer, at)
        if kind == FAMILY_ID:
            return int(struct.unpack_from("=H", answer, at + 4)[0])
        at += length + 3 & ~3


def main(module: str, *words: str) -> None:
    # Daemons open their tables in several places, and the product has no setting for this.
    NetlinkBackend.__init__ = partialmethod(NetlinkBackend.__init__, opener=open_in_guest)  # type: ignore[method-assign]
    NetlinkBackend.connection_lines = connections_in_guest  # type: ignore[method-assign]
    conntrack.open_netfilter = open_conntrack_in_guest  # type: ignore[assignment]
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C is for whoever started this, who then ends it
    sys.argv[1:] = words
    runpy.run_module(module, run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
