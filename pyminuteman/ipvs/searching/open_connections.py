"""Finds draining destinations that have no open connections left.

The counters show a closed connection as inactive for two more minutes, so its state must be searched for
(:mod:`pyminuteman.ipvs.searching.search`). One search serves all destinations. On a busy host it runs in a thread, for a later
call to collect. Without a complete answer, destinations drain until their deadline.
"""

import time
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import replace
from functools import partial
from itertools import groupby
from operator import itemgetter
from typing import Final

from pyminuteman.ipvs.backend import TableBackend
from pyminuteman.ipvs.connections import Connection
from pyminuteman.ipvs.destination import ForwardingMethod
from pyminuteman.ipvs.errors import IPVSError, NoSuchService
from pyminuteman.ipvs.searching.half_open import without_half_open
from pyminuteman.ipvs.searching.search import LINES_MAX, BackgroundSearch, ConnectionSearch, Found
from pyminuteman.ipvs.searching.tracked import RowKey, Rows
from pyminuteman.ipvs.service import ServiceKey
from pyminuteman.ipvs.statistics import ServiceStatistics
from pyminuteman.ipvs.turns import Turn

_SECONDS_MAX: Final = 30.0
_LINES_AT_A_TIME: Final = 50
"""After each batch the thread sleeps as long as it worked, to leave time for other changes on a single processor."""
_SEARCHING_SHARE: Final = 0.04
_PAUSE_MAX_SECONDS: Final = 15.0
"""Searches in the thread get that share of the time, but a drain is looked at this often."""
_SLOW_SECONDS: Final = 0.005
_COUNTING_SHARE: Final = 0.1
"""A check slower than ``_SLOW_SECONDS`` (many services drain) is throttled to this share of the time."""


class OpenConnections:
    """Tracks the open connections of one table. Its background scans pause while the table's ``turn`` is taken."""

    def __init__(self, backend: TableBackend, clock: Callable[[], float], turn: Turn) -> None:
        self._backend = backend
        self._search = ConnectionSearch(backend, clock)
        self._clock = clock
        self._turn = turn
        self._scan: BackgroundSearch | None = None
        self._next_at = self._next_scan_at = float("-inf")

    def finished(self, draining: Collection[RowKey]) -> set[RowKey]:
        """The destinations known to have no open connection. Pass all that drain at weight 0, on every call."""
        if self._scan is not None:
            # A destination that took new connections since the scan began needs a new scan.
            self._scan.rows.intersection_update(draining)
        began = self._clock()
        if not draining or began < self._next_at:
            return set()
        finished, idle = self._classify(draining)
        finished |= self._ended(idle)
        took = self._clock() - began
        if took > _SLOW_SECONDS:
            self._next_at = began + took / _COUNTING_SHARE
        return finished

    def _classify(self, draining: Iterable[RowKey]) -> tuple[set[RowKey], Rows]:
        """Classify by the counters: destinations without connections, and those with inactive ones only."""
        without: set[RowKey] = set()
        idle = {}
        statistics: dict[ServiceKey, ServiceStatistics] = {}
        for packed, group in groupby(sorted(draining), itemgetter(0)):
            key, row_keys = ServiceKey.from_packed(packed), set(group)
            try:
                service = self._backend.statistics(key)[key]
            except NoSuchService:
                without |= row_keys
                continue
            except IPVSError:
                continue
            if not service.destinations:
                without |= row_keys
            # A missing destination was removed by another writer, or is hidden from this dump: nothing is known of it.
            rows = {row: counted for row, counted in service.destinations.items() if (packed, row.key) in row_keys}
            statistics[key] = replace(service, destinations=rows)
        # Abandoned handshakes expire within a minute, which is better than a long search throughout every drain.
        for key, service in without_half_open(statistics, self._search, may_wait=False).items():
            for row, counted in service.destinations.items():
                if counted.connections.active:
                    continue
                if not counted.connections.inactive:
                    without.add((key.packed, row.key))
                elif not row.weight:
                    idle[key.packed, row.key] = key, row
        return without, idle

    def _ended(self, idle: Rows) -> set[RowKey]:
        """The idle destinations whose connections have all ended."""
        if self._scan is not None and self._scan.is_running:
            return set()
        fin_timeout = 0
        if any(row.forward != ForwardingMethod.MASQUERADE for _, row in idle.values()):
            try:
                fin_timeout = self._backend.timeouts().tcp_fin
            except IPVSError:
                return set()

        def is_open(row: RowKey, connection: Connection) -> bool:
            return not connection.is_over(idle[row][1], fin_timeout)

        def unused(found: Found, rows: Iterable[RowKey]) -> set[RowKey]:
            known = filter(found.is_certain, rows)  # a row of weight 0 that stays for longer harms no client
            return {row for row in known if not any(map(partial(is_open, row), found.connections[row]))}

        scan, self._scan = self._scan, None
        ended = set() if scan is None else unused(scan.found, scan.rows & idle.keys())
        left = {row: idle[row] for row in idle.keys() - ended}
        if not left or self._clock() < self._next_scan_at:
            return ended
        if found := self._search.in_short_list(left):
            return ended | unused(found, left)
        self._scan = BackgroundSearch(left, partial(self._search_long, left, self._search.count_entries(), is_open))
        return ended

    def _search_long(self, rows: Rows, entries: int, is_open: Callable[[RowKey, Connection], bool]) -> Found:
        """In the thread."""
        began = self._clock()
        found = self._search.in_long_list(rows, entries, self._paced_lines(), is_open)
        self._next_scan_at = began + min(_PAUSE_MAX_SECONDS, (self._clock() - began) / _SEARCHING_SHARE)
        return found

    def _paced_lines(self) -> Iterator[str]:
        began, worked = self._clock(), time.thread_time()
        for count, line in enumerate(self._backend.connection_lines()):
            if count % _LINES_AT_A_TIME == 0:
                time.sleep(time.thread_time() - worked)
                while self._turn.is_taken and not self._turn.is_closed:
                    time.sleep(0.001)
                if count > LINES_MAX or self._clock() - began > _SECONDS_MAX or self._turn.is_closed:
                    raise TimeoutError
                worked = time.thread_time()
            yield line
