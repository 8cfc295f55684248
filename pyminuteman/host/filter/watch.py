"""Tells whether the packet filter of a network namespace has changed, by a few system calls and without starting a program.

nftables, and so iptables-nft, counts its transactions (nf_tables_getgen in net/netfilter/nf_tables_api.c). iptables-legacy has
no such number, so its tables are read by the socket options of include/uapi/linux/netfilter_ipv4/ip_tables.h, and summed up.
"""

import ctypes
import os
import re
import socket
import zlib
from contextlib import ExitStack, suppress
from pathlib import Path
from struct import Struct
from typing import Final, NamedTuple

from pyminuteman._system.libc import libc
from pyminuteman.host.kernel_calls import netlink, nfnetlink
from pyminuteman.host.netns.namespaces import in_namespace

_GET_GENERATION: Final = 10 << 8 | 16  # NFNL_SUBSYS_NFTABLES, NFT_MSG_GETGEN
_GENERATION_ID: Final = 1
_GET_INFO, _GET_ENTRIES = 64, 65
_INFO: Final = Struct("=32s48xI")  # struct ipt_getinfo: the name, the places of the hooks and the count, and the size
_ENTRIES: Final = Struct("=32sI4x")  # struct ipt_get_entries
_NEXT_OFFSET: Final = Struct("=H")
_COUNTERS: Final = bytes(16)
_TABLES: Final = (b"nat", b"filter", b"mangle")
_ENTRIES_MAX: Final = 256 << 10
"""About 700 rules. Of a larger table only the size and the number of rules are compared, since reading it is not cheap."""
_SERVICES_MAX: Final = 32 << 10
"""About 500 lines of /proc/net/ip_vs. Changes beyond them are left to the audit."""
_SERVICE: Final = re.compile(rb"^[A-Z]+ +\S+", re.MULTILINE)


class _Legacy(NamedTuple):
    family: socket.AddressFamily
    level: int
    names: str
    """The file in /proc/net that lists the tables in use."""
    next_offset_at: int
    counters_at: int
    """Both are places in struct ipt_entry or ip6t_entry."""


_LEGACY: Final = (
    _Legacy(socket.AF_INET, socket.IPPROTO_IP, "ip_tables_names", 90, 96),
    _Legacy(socket.AF_INET6, socket.IPPROTO_IPV6, "ip6_tables_names", 142, 152),
)


class RulesetWatch:
    """Open sockets and files of one namespace. Only opening blocks. With ``services``, IPVS's count too.

    What this kernel lacks, or this process may not read, is left out: then we have no rules there either. Open a new watch
    after each change, which may have loaded a module.

    Raises:
        HostSetupError: The namespace cannot be entered.
    """

    def __init__(self, netns: str | None, *, services: bool = False) -> None:
        self._stack = ExitStack()
        self._nft: socket.socket | None = None
        self._legacy: list[tuple[_Legacy, socket.socket, int | None]] = []
        self._unloaded: list[Path] = []
        self._services: int | None = None
        in_namespace(netns, lambda: self._open(services=services))

    def close(self) -> None:
        self._stack.close()

    def fingerprint(self) -> list[object]:
        """A value that changes with the rules, and not with their counters."""
        marks: list[object] = [path.exists() for path in self._unloaded]
        with suppress(OSError):  # then the fingerprint is shorter, which is a change too
            if self._nft is not None:
                marks.append(_generation(self._nft))
            for legacy, sock, names in self._legacy:
                # Asking for a table would create it.
                tables = _TABLES if names is None else os.pread(names, 4096, 0).split()
                marks += [_table(legacy, sock, table) for table in _TABLES if table in tables]
            if self._services is not None:
                marks.append(_SERVICE.findall(_beginning(self._services)))
        return marks

    def _open(self, *, services: bool) -> None:
        with suppress(OSError):
            sock = self._stack.enter_context(netlink.open_socket(netlink.NETFILTER))
            sock.setblocking(False)  # the kernel answers within the call that asks
            self._nft = sock if _generation(sock) else None  # otherwise each question would start modprobe
        for legacy in _LEGACY:
            with suppress(OSError):  # iptables-legacy needs a raw socket too
                sock = self._stack.enter_context(socket.socket(legacy.family, socket.SOCK_RAW, socket.IPPROTO_RAW))
                try:
                    self._legacy.append((legacy, sock, self._open_file(legacy.names)))
                except PermissionError:  # only root may read it
                    self._legacy.append((legacy, sock, None))
                except FileNotFoundError:
                    self._unloaded.append(Path("/proc/net", legacy.names))
        if services:
            with suppress(OSError):
                self._services = self._open_file("ip_vs")

    def _open_file(self, name: str) -> int:
        descriptor = os.open(f"/proc/thread-self/net/{name}", os.O_RDONLY | os.O_CLOEXEC)
        self._stack.callback(os.close, descriptor)
        return descriptor


def _generation(sock: socket.socket) -> bytes:
    """The number of nftables' last transaction; empty if the kernel refuses."""
    sock.send(nfnetlink.request(_GET_GENERATION, b""))
    kind, payload = next(netlink.messages(sock.recv(4096)))
    return b"" if kind == netlink.ERROR else nfnetlink.attributes_of_message(payload).get(_GENERATION_ID, b"")


def _table(legacy: _Legacy, sock: socket.socket, name: bytes) -> object:
    info = _ask(sock, legacy.level, _GET_INFO, bytearray(_INFO.pack(name, 0)))
    size = _INFO.unpack(info)[1] if info else 0
    if not 0 < size <= _ENTRIES_MAX:
        return info
    entries = _ask(sock, legacy.level, _GET_ENTRIES, bytearray(_ENTRIES.pack(name, size) + bytes(size)))
    at = _ENTRIES.size
    while at < len(entries):
        entries[at + legacy.counters_at : at + legacy.counters_at + len(_COUNTERS)] = _COUNTERS
        at += _NEXT_OFFSET.unpack_from(entries, at + legacy.next_offset_at)[0] or size
    return zlib.crc32(entries)


def _ask(sock: socket.socket, level: int, option: int, buffer: bytearray) -> bytearray:
    """Call getsockopt with input, which Python's own cannot pass. Empty if the kernel refuses."""
    size = ctypes.c_uint32(len(buffer))
    failed = libc().getsockopt(
        sock.fileno(), level, option, ctypes.byref(ctypes.c_char.from_buffer(buffer)), ctypes.byref(size)
    )
    return bytearray() if failed else buffer


def _beginning(descriptor: int) -> bytes:
    text = b""
    while len(text) < _SERVICES_MAX and (more := os.pread(descriptor, _SERVICES_MAX - len(text), len(text))):
        text += more
    return text
