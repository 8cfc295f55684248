"""Updates the cached table without a full read: after our own changes, or by rereading one service."""

from __future__ import annotations

from collections.abc import Container, Sequence
from dataclasses import dataclass

from pyminuteman.ipvs.backend import TableBackend
from pyminuteman.ipvs.destination import Destination
from pyminuteman.ipvs.errors import NoSuchService
from pyminuteman.ipvs.plan import Plan
from pyminuteman.ipvs.records import Entry
from pyminuteman.ipvs.service import ServiceKey
from pyminuteman.ipvs.snapshot import Snapshot, missing

Waiting = tuple[ServiceKey, Destination, float]
"""A draining destination with its service and remaining seconds."""


@dataclass(frozen=True, slots=True)
class Step:
    """A plan, and the state of the affected services before and after it."""

    plan: Plan
    before: Snapshot
    after: Snapshot
    waiting: Sequence[Waiting]
    drained: Container[tuple[bytes, bytes]] = ()
    """The packed keys of the services and destinations whose drains have finished, so that their removal cuts nothing."""

    def outcome(self, current: Snapshot, wanted: Snapshot, *, is_all: bool) -> Snapshot:
        """Predict the whole table after the plan; outside changes show at the next audit.

        ``is_all`` says whether the plan covered every possible service.
        """
        if self.waiting or not is_all:
            table = current
            if self.before or self.after:
                entries = {**current.entries, **self.after.entries}
                for key in self.before.entries.keys() - self.after.entries.keys():
                    del entries[key]
                table = Snapshot(entries, current.features)
            if self.waiting or len(table) != len(wanted):
                return table
        # The table equals the desired one: sharing it saves the next comparison.
        return wanted.seen_with(current.features)


def read_again(backend: TableBackend, known: Snapshot, key: ServiceKey) -> Snapshot:
    """Return ``known`` with one service reread from the kernel."""
    before = known.restricted([key.packed]).entries
    now = _read(backend, key)
    if missing(before, now):  # perhaps only hidden, as TableBackend.statistics says
        now = _read(backend, key)
    if now == before:
        return known
    others = {packed: entry for packed, entry in known.entries.items() if packed != key.packed}
    return Snapshot(others | now, known.features)


def _read(backend: TableBackend, key: ServiceKey) -> dict[bytes, Entry]:
    try:
        statistics = backend.statistics(key)[key]
    except NoSuchService:
        return {}
    return {key.packed: (statistics.service.packed, b"".join(sorted(row.packed for row in statistics.destinations)))}
