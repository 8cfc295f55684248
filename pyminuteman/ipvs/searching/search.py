"""Finds the connections of some destinations, however many others the host has.

Reading the list of IPVS takes quadratic time, because the kernel seeks each 4 KiB from the start (``ip_vs_conn_seq_start`` in
ip_vs_conn.c). So there are three steps:

1. A short list is simply read.
2. Otherwise conntrack is asked, if the backend has ``tracked_connections``. The kernel filters that table in one pass.
3. The long list is read only for the destinations that conntrack does not know, and only for a limited time.
"""

import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import islice
from typing import Final

from pyminuteman.ipvs.backend import TableBackend
from pyminuteman.ipvs.connections import Connection, parse_connections
from pyminuteman.ipvs.errors import IPVSError
from pyminuteman.ipvs.port_groups import Groups
from pyminuteman.ipvs.searching.tracked import IsEnough, RowKey, Rows, Tracked
from pyminuteman.ipvs.statistics import count_entries

SHORT_LINES: Final = 500
"""A list of this length is read within a millisecond."""
LINES_MAX: Final = 50_000
"""A longer list is never read to its end."""
_SHORT_SECONDS: Final = 0.05
"""Of processor time. All namespaces share one table, so even a short list is slow beside a busy namespace."""
_READING_SECONDS: Final = 1.0


@dataclass(slots=True)
class Found:
    """The connections of some destinations that have not ended."""

    connections: dict[RowKey, list[Connection]]
    tracked: set[RowKey] = field(default_factory=set)
    """The destinations of which conntrack has given all."""
    presumed: set[RowKey] = field(default_factory=set)
    """Those of them that lack a few inactive connections. Only the list can show that none of those is half closed."""
    has_read_all: bool = False
    """Whether the list of IPVS was read to its end for the others."""

    def is_complete(self, row: RowKey) -> bool:
        return self.has_read_all or row in self.tracked

    def is_certain(self, row: RowKey) -> bool:
        if row in self.presumed:
            return self.has_read_all
        return self.is_complete(row)


class ConnectionSearch:
    """The searches of one table."""

    def __init__(self, backend: TableBackend, clock: Callable[[], float]) -> None:
        self._backend = backend
        self._clock = clock
        self._track: Callable[[Rows, IsEnough | None], Mapping[RowKey, Tracked]] | None
        self._track = getattr(backend, "tracked_connections", None)
        self._groups: Callable[[], Groups] = getattr(backend, "groups", dict)

    @property
    def has_conntrack(self) -> bool:
        return self._track is not None

    def in_short_list(self, rows: Rows) -> Found | None:
        """Step 1. Return None if the list is long."""
        deadline = time.thread_time() + _SHORT_SECONDS
        lines: list[str] = []
        found = Found({row: [] for row in rows})
        try:
            for line in islice(self._backend.connection_lines(), SHORT_LINES + 1):
                lines.append(line)
                if self.has_conntrack and time.thread_time() > deadline:
                    return None
        except IPVSError, OSError:
            return found
        if len(lines) > SHORT_LINES:
            return None
        _read(lines, rows, found, self._groups())
        return found

    def count_entries(self) -> int:
        """The length of the list according to the counters, or 0 if they cannot be read."""
        try:
            return count_entries(self._backend.statistics(None))
        except IPVSError:
            return 0

    def in_long_list(
        self,
        rows: Rows,
        entries: int = 0,
        lines: Iterable[str] | None = None,
        is_enough: IsEnough | None = None,
    ) -> Found:
        """Steps 2 and 3, which any thread may take.

        Args:
            rows: The destinations.
            entries: The result of :meth:`count_entries`. It matters only with ``is_enough``.
            lines: A lazy reading of the list, which raises TimeoutError to give up. The default does so after a second.
            is_enough: The search for a destination ends at the first connection for which this is true.
        """
        found = self._in_conntrack(rows, is_enough)
        unknown = {row: rows[row] for row in rows.keys() - found.tracked}
        if is_enough is not None:
            if entries > LINES_MAX:  # a part of the list could not show that a destination is unused
                return found
            unknown |= {row: rows[row] for row in found.presumed}
            for row in list(unknown):
                if any(is_enough(row, connection) for connection in found.connections[row]):
                    del unknown[row]
        if unknown:
            with suppress(IPVSError, OSError):
                _read(self._timed_lines() if lines is None else lines, unknown, found, self._groups(), is_enough)
        return found

    def _in_conntrack(self, rows: Rows, is_enough: IsEnough | None) -> Found:
        found = Found({row: [] for row in rows})
        if self._track is None:
            return found
        for row, tracked in self._track(rows, is_enough).items():
            found.connections[row] = tracked.open
            if tracked.is_complete():
                found.tracked.add(row)
                if not tracked.is_complete(inactive_share=1.0):
                    found.presumed.add(row)
        return found

    def _timed_lines(self) -> Iterator[str]:
        deadline = self._clock() + _READING_SECONDS
        for line in self._backend.connection_lines():
            if self._clock() > deadline:
                raise TimeoutError
            yield line


def _read(lines: Iterable[str], rows: Rows, found: Found, groups: Groups, is_enough: IsEnough | None = None) -> None:
    by_addresses: dict[tuple[str, str], list[RowKey]] = {}
    for row, (key, destination) in rows.items():
        by_addresses.setdefault((key.address, destination.address), []).append(row)
    undecided = set(rows)
    for connection in parse_connections(lines, destinations={address for _, address in by_addresses}):
        if connection.has_ended:
            continue
        by_mark = by_addresses.get(("", connection.destination), [])  # a firewall mark has no address
        for row in by_addresses.get((connection.virtual, connection.destination), []) + by_mark:
            key, destination = rows[row]
            if connection.concerns(key, destination):
                found.connections[row].append(connection)
            elif key in groups and destination.port == key.port and groups[key].has(connection):
                found.connections[row].append(replace(connection, first_port=key.port))
            else:
                continue
            if is_enough is not None and is_enough(row, connection):
                undecided.discard(row)
        if not undecided:
            return
    found.has_read_all = True


class BackgroundSearch(threading.Thread):
    """A search whose result a later call collects. The thread inherits its creator's network namespace.

    Attributes:
        rows: The caller removes each destination that may have taken new connections since the search began.
        found: The result, once ``is_running`` is false.
    """

    def __init__(self, rows: Iterable[RowKey], search: Callable[[], Found]) -> None:
        super().__init__(name="minuteman-connections", daemon=True)
        self.rows = set(rows)
        self.found = Found({row: [] for row in self.rows})
        self._has_ended = False
        self._search = search
        self.start()

    def run(self) -> None:
        try:
            with suppress(ValueError):  # the table was closed meanwhile
                self.found = self._search()
        finally:
            self._has_ended = True

    @property
    def is_running(self) -> bool:
        # A thread that has ended stays alive until it has had one more turn. In a forked child it is dead without having ended.
        return not self._has_ended and self.is_alive()
