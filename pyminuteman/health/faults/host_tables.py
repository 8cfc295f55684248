"""Reads how full the kernel's conntrack and neighbour tables are, in the network namespace of the calling thread."""

import socket
import struct
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from pyminuteman.health.faults.host_faults import CONNTRACK, NEIGHBOURS_IPV4, NEIGHBOURS_IPV6, Fault, Table

_STATISTICS: Final = Path("/proc/thread-self/net/stat")
_SYSCTLS: Final = Path("/proc/sys/net")
_NEIGHBOURS: Final = ((NEIGHBOURS_IPV4, "arp_cache", "ipv4"), (NEIGHBOURS_IPV6, "ndisc_cache", "ipv6"))

# <linux/netlink.h> and <linux/netfilter/nfnetlink_conntrack.h>
_NETLINK_NETFILTER: Final = 12
_GET_STATS_CPU: Final = 0x0104
_DUMP_REQUEST: Final = 0x0301
_MESSAGE: Final = struct.Struct("=IHH12x")
"""The length, type and flags in ``nlmsghdr``, and its rest with ``nfgenmsg``."""
_ATTRIBUTE: Final = struct.Struct("=HH")
_COUNTER_NAMES: Final = {9: "insert_failed", 10: "drop", 11: "early_drop"}
_REPLY_MAX_BYTES: Final = 65536


def read_tables() -> dict[Fault, Table]:
    """The tables that can be read. Conntrack may not be loaded, and only the host's own namespace shows the neighbours."""
    tables = {}
    with suppress(OSError, ValueError):
        tables[CONNTRACK] = _conntrack()
    for fault, name, family in _NEIGHBOURS:
        with suppress(OSError, ValueError):
            counters = _statistics(name)
            tables[fault] = Table(counters["entries"], _sysctl(f"{family}/neigh/default/gc_thresh3"), counters["table_fulls"])
    return tables


def _conntrack() -> Table:
    entries, limit = _sysctl("netfilter/nf_conntrack_count"), _sysctl("netfilter/nf_conntrack_max")
    try:
        counters = _statistics("nf_conntrack")
    except FileNotFoundError:  # a kernel without CONFIG_NF_CONNTRACK_PROCFS
        try:
            counters = _conntrack_by_netlink()
        except OSError:
            return Table(entries, limit, None)
    # Two packets that race for one entry count as a drop and as a failed insertion, however empty the table is.
    return Table(entries, limit, counters["drop"] - counters["insert_failed"], counters["early_drop"])


def _sysctl(name: str) -> int:
    return int((_SYSCTLS / name).read_bytes())


def _statistics(name: str) -> Counter[str]:
    """The sums of a file that has a row of hexadecimal counters for each processor."""
    head, *rows = (_STATISTICS / name).read_text(encoding="ascii").splitlines()
    sums: Counter[str] = Counter()
    for row in rows:
        del sums["entries"]  # each row repeats the total
        sums.update({column: int(word, 16) for column, word in zip(head.split(), row.split(), strict=False)})
    return sums


def _conntrack_by_netlink() -> Counter[str]:
    """The counters of conntrack. This needs CAP_NET_ADMIN, and never waits: the kernel answers within the system calls."""
    sums: Counter[str] = Counter()
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, _NETLINK_NETFILTER) as sock:
        sock.send(_MESSAGE.pack(_MESSAGE.size, _GET_STATS_CPU, _DUMP_REQUEST))
        with suppress(BlockingIOError):
            while reply := sock.recv(_REPLY_MAX_BYTES):
                for name, count in _counters_in(reply):
                    sums[name] += count
    if not sums:
        raise OSError("the kernel does not tell the counters of conntrack")
    return sums


def _counters_in(reply: bytes) -> Iterator[tuple[str, int]]:
    start = 0
    while start + _MESSAGE.size <= len(reply):
        length, kind, _ = _MESSAGE.unpack_from(reply, start)
        if kind != _GET_STATS_CPU:
            return  # the end of the list, or an error
        at = start + _MESSAGE.size
        start += length
        while at < start:
            size, number = _ATTRIBUTE.unpack_from(reply, at)
            if number in _COUNTER_NAMES:
                yield _COUNTER_NAMES[number], int.from_bytes(reply[at + _ATTRIBUTE.size : at + size], "big")
            at += (size + 3) & ~3  # attributes are aligned to four bytes
