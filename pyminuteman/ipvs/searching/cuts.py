"""Finds the TCP connections that a plan is about to cut. They must be found first, because the kernel forgets them.

A search misses the clients that connect during it, and the plan may hold a failover, which must not wait. So a node's table
gives those destinations weight 0 and applies the rest. They count as draining until a search in the background has ended. The
plan waits for the search only if the table has no conntrack, or if the scheduler cannot skip a weight of 0.

Conntrack is asked first even if the list of IPVS is short, because that list skips entries when others expire meanwhile.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

from pyminuteman.ipvs.backend import TableBackend
from pyminuteman.ipvs.connections import Connection
from pyminuteman.ipvs.errors import IPVSError, NoSuchService
from pyminuteman.ipvs.planning.step import Step
from pyminuteman.ipvs.planning.weight_zero import can_hold_weight_0, with_rows_at_0
from pyminuteman.ipvs.records import DESTINATION_KEY_SIZE, WEIGHT, WEIGHT_0, Command, destination_keys, destination_rows
from pyminuteman.ipvs.searching.search import BackgroundSearch, ConnectionSearch, Found
from pyminuteman.ipvs.searching.tracked import RowKey, Rows
from pyminuteman.ipvs.service import Protocol, ServiceKey
from pyminuteman.ipvs.snapshot import Snapshot

OnCut = Callable[[Sequence[Connection], bool], object]

_REMOVALS: Final = frozenset({Command.REMOVE_DESTINATION, Command.REMOVE_SERVICE})
OPENING: Final = frozenset({"NONE", "SYN_SENT", "SYN_RECV", "SYNACK"})
"""Such a client repeats its SYN, and so reaches another destination, unless the server's answer is on its way to it."""


class Cuts:
    """The cuts of one table. Call :meth:`announce` before a step is applied."""

    def __init__(self, backend: TableBackend, search: ConnectionSearch) -> None:
        self._backend = backend
        self._search = search
        self._running: BackgroundSearch | None = None

    def announce(self, step: Step, on_cut: OnCut) -> Rows:
        """Tell ``on_cut`` of the connections that the step cuts. Return the destinations that must wait for a search."""
        try:
            rows = _removed_in_use(self._backend, step)
        except IPVSError:  # the plan is applied all the same
            on_cut([], False)
            return {}
        if at_once := {row: rows[row] for row in rows if not self._can_put_off(step, row)}:
            _tell(on_cut, self._search.in_long_list(at_once), set(at_once))
            rows = {row: rows[row] for row in rows.keys() - at_once.keys()}
        in_service = _in_service(step.before, rows)
        closed = {row: rows[row] for row in rows.keys() - in_service.keys()}
        return {**in_service, **self._announce_closed(closed, on_cut)}

    def _announce_closed(self, rows: Rows, on_cut: OnCut) -> Rows:
        """The same for destinations that already take no new connections."""
        if (running := self._running) is not None:
            running.rows.intersection_update(rows)
            if running.is_running:
                return rows
            self._running = None
            _tell(on_cut, running.found, running.rows)
            rows = {row: rows[row] for row in rows.keys() - running.rows}
        if rows:
            self._running = BackgroundSearch(rows, partial(self._search.in_long_list, rows))
        return rows

    def _can_put_off(self, step: Step, row: RowKey) -> bool:
        return self._search.has_conntrack and can_hold_weight_0(_entry_after(step, row[0]))


def put_off(step: Step, waiting: Rows) -> Step:
    """The step with these destinations kept at weight 0. Its plan must be made again."""
    entries = dict(step.after.entries)
    by_service: dict[bytes, list[bytes]] = {}
    for key, row in waiting.values():
        by_service.setdefault(key.packed, []).append(row.packed)
    for packed, rows in by_service.items():
        entries[packed] = with_rows_at_0(_entry_after(step, packed), rows)
    draining = [*step.waiting, *((key, row, 0.0) for key, row in waiting.values())]
    return replace(step, after=Snapshot(entries, step.after.features), waiting=draining)


def _entry_after(step: Step, key: bytes) -> tuple[bytes, bytes]:
    """A service after the step. One that the step removes has no destinations."""
    return step.after.entries.get(key, (step.before.entries[key][0], b""))


def _in_service(table: Snapshot, rows: Rows) -> Rows:
    """Those of the destinations that still take new connections."""
    weighted = {
        (service, row[:DESTINATION_KEY_SIZE])
        for service in {service for service, _ in rows}
        for row in destination_rows(table.entries[service][1])
        if row[WEIGHT] != WEIGHT_0
    }
    return {row: rows[row] for row in rows if row in weighted}


def _needs_reset(connection: Connection) -> bool:
    if connection.state not in OPENING:
        return True
    return connection.is_answered and not connection.is_abandoned


def _tell(on_cut: OnCut, found: Found, rows: set[RowKey]) -> None:
    cut: dict[tuple[str, int, str, int], Connection] = {}  # conntrack and the list may both have a connection
    for row in sorted(rows):
        for connection in found.connections[row]:
            if _needs_reset(connection):  # conntrack's come first, and know more
                cut.setdefault(
                    (connection.client, connection.client_port, connection.virtual, connection.virtual_port), connection
                )
    is_complete = all(map(found.is_complete, rows))
    if cut or not is_complete:
        on_cut(list(cut.values()), is_complete)


def _removed_in_use(backend: TableBackend, step: Step) -> Rows:
    """The removed destinations of TCP services whose counters show a connection."""
    if _REMOVALS.isdisjoint(step.plan.tally()):
        return {}
    rows = {}
    for packed, (_, before) in step.before.entries.items():
        _, after = step.after.entries.get(packed, (b"", b""))
        removed = set(destination_keys(before)).difference(destination_keys(after))
        removed = {row for row in removed if (packed, row) not in step.drained}
        if not removed:
            continue
        key = ServiceKey.from_packed(packed)
        if key.protocol is not Protocol.TCP:
            continue
        with suppress(NoSuchService):  # another writer was faster
            for row, counters in backend.statistics(key)[key].destinations.items():
                # A client that has closed its half may still wait for an answer, and counts as inactive.
                if row.key in removed and counters.connections.active + counters.connections.inactive:
                    rows[packed, row.key] = key, row
    return rows
