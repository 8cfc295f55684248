"""Decides whether a fault of this host explains a failed check. Pure.

1. A table of the kernel is at fault while it *loses* packets. One that is only well filled excuses nothing.
2. Its counters are compared between two readings. If the first is old, the losses may be old too, so they count only if the
   table is still nearly full.
3. A full conntrack table first evicts connections that have had no answer yet, and drops packets only if it finds none.
   Evictions count when they are so frequent that they may well hit a check.
"""

from collections.abc import Mapping
from errno import EADDRNOTAVAIL, EAGAIN, EMFILE, ENFILE, ENOBUFS, ENOMEM, EPERM
from math import inf
from typing import Final, NamedTuple

READING_PAUSE_SECONDS: Final = 0.25
"""Thousands of checks may fail at once, and they share one reading."""
_FRESH_SECONDS: Final = 5.0
"""A reading from this long before a check still tells when packets were lost. It spans the usual pause between two checks."""
_LASTS_SECONDS: Final = 10.0
"""How long a fault is reported after its last sign, so that one which comes in bursts is reported once."""
_NEARLY_FULL: Final = 0.9
_EVICTED_PER_SECOND: Final = 0.1
"""As a part of the table. It is also about the chance that a connection is evicted while it waits for a second."""


class Fault(NamedTuple):
    """A fault of this host, in words for the status."""

    what: str
    fix: str


CONNTRACK: Final = Fault(
    "this host's conntrack table is full", "Raise the sysctl net.netfilter.nf_conntrack_max; 'minuteman doctor' suggests a size"
)
NEIGHBOURS_IPV4: Final = Fault("this host's IPv4 neighbour table is full", "Raise the sysctl net.ipv4.neigh.default.gc_thresh3")
NEIGHBOURS_IPV6: Final = Fault("this host's IPv6 neighbour table is full", "Raise the sysctl net.ipv6.neigh.default.gc_thresh3")
_MEMORY: Final = Fault("this host is short of memory", "Free some, or raise the memory limit of the service")
BY_ERRNO: Final[Mapping[int | None, Fault]] = {
    EMFILE: Fault("this process has no free file descriptor", "Raise its limit of open files (LimitNOFILE in the unit)"),
    ENFILE: Fault("this host has no free file descriptor", "Raise the sysctl fs.file-max"),
    ENOMEM: _MEMORY,
    ENOBUFS: _MEMORY,
    EAGAIN: Fault(
        "this host has no free local port or process",
        "Widen the sysctl net.ipv4.ip_local_port_range, or raise the limit of processes (TasksMax in the unit)",
    ),
    EADDRNOTAVAIL: Fault(
        "this host has no free local port, or no address to connect from",
        "Widen the sysctl net.ipv4.ip_local_port_range, or give the host an address of the backends' IP version",
    ),
    EPERM: Fault("this host forbids a check", "Let the checks pass its firewall and its security policy"),
}
"""The errors of system calls that no backend can cause."""


class Table(NamedTuple):
    """One reading of a table of the kernel. The counters only grow, until they wrap."""

    entries: int
    limit: int
    drops: int | None
    """The packets that it had no room for; None if the kernel does not tell."""
    evictions: int = 0

    @property
    def is_full(self) -> bool:
        return 0 < self.limit <= self.entries

    @property
    def is_nearly_full(self) -> bool:
        return 0 < self.limit * _NEARLY_FULL <= self.entries


def has_lost_packets(before: Table | None, table: Table, seconds: float, *, is_fresh: bool) -> bool:
    """Whether a table has lost packets lately. ``before`` was read ``seconds`` earlier."""
    if table.drops is None:
        return table.is_full
    if before is None or before.drops is None:
        return table.is_nearly_full and table.drops > 0  # the next reading will know better
    if not is_fresh and not table.is_nearly_full:
        return False
    if table.drops > before.drops:
        return True
    return table.evictions - before.evictions > table.limit * _EVICTED_PER_SECOND * seconds


class HostFaults:
    """When each fault last showed. Times are seconds of a monotonic clock."""

    def __init__(self) -> None:
        self._tables: dict[Fault, tuple[Table, float]] = {}
        self._read_at = -inf
        self._seen_at: dict[Fault, float] = {}

    def needs_reading(self, now: float) -> bool:
        return now - self._read_at >= READING_PAUSE_SECONDS

    def note_tables(self, tables: Mapping[Fault, Table], began_at: float, now: float) -> None:
        """Take a reading that was made for a check that began at that time."""
        self._read_at = now
        for fault, table in tables.items():
            before, read_at = self._tables.get(fault, (None, -inf))
            self._tables[fault] = table, now
            if has_lost_packets(before, table, now - read_at, is_fresh=began_at - read_at <= _FRESH_SECONDS):
                self.note(fault, now)

    def note(self, fault: Fault, now: float) -> None:
        self._seen_at[fault] = now

    def full_table(self, began_at: float) -> Fault | None:
        """A table that has lost packets since then."""
        since = min(began_at, self._read_at)  # a short check may have begun after the last reading
        return next((fault for fault in self._tables if self._seen_at.get(fault, -inf) >= since), None)

    def present(self, now: float) -> list[Fault]:
        """The faults to report."""
        return [fault for fault, seen_at in self._seen_at.items() if now - seen_at < _LASTS_SECONDS]
