"""The cache of an IPVSTable, which makes a small change to a large table cheap.

1. It has the kernel's table as we last read it or left it. What others have changed since shows at the next read.
2. That table is cleared before every write, and returns only if the write went as planned. So a failure causes a read.
3. It has the desired state as it was last packed, so that only new and changed services are packed again.
4. Once both tables are equal, only the services that are packed next need comparing. After any other change, all do.
"""

from collections.abc import Collection
from typing import Final

from pyminuteman.ipvs.backend import TableBackend
from pyminuteman.ipvs.converging.desired import EMPTY, Packed, Packer
from pyminuteman.ipvs.errors import NoSuchService
from pyminuteman.ipvs.plan import differing
from pyminuteman.ipvs.planning.step import Step
from pyminuteman.ipvs.records import Entry
from pyminuteman.ipvs.scope import Scope
from pyminuteman.ipvs.service import ServiceKey
from pyminuteman.ipvs.snapshot import Desired, Snapshot, missing, pack_table


class TableCache:
    """The kernel's table and the desired one, from call to call. The caller has the table's turn."""

    def __init__(self, backend: TableBackend, scope: Scope, *, drains: bool = False) -> None:
        self._backend: Final = backend
        self._scope: Final = scope
        self._packer: Final = Packer(scope, getattr(backend, "pack", pack_table), drains=drains)
        self._desired = Packed()
        self._current: Snapshot | None = None
        self._pending: Snapshot | None = None
        """The only services in which ``_desired`` may differ from ``_current``; None if that is not known."""

    # Packing

    def pack(self, desired: Desired, *, is_whole: bool = True) -> Snapshot:
        """Pack the desired state, or a part of it. Raises as :meth:`Packer.pack`."""
        if isinstance(desired, Snapshot) or not is_whole:
            return self._packer.pack(desired)  # neither could save the next call any work
        packed, changes = self._packer.repack(desired, self._desired)
        pending, self._pending = self._pending, None  # before the new state is stored, because Ctrl-C may come at any point
        self._desired = packed
        if changes is None or pending is None:
            return packed.table
        if not pending:
            self._pending = changes  # the tables were equal until now
        elif not changes:
            self._pending = pending  # the earlier changes were never applied, and are still the only ones
        return packed.table

    # Reading

    @property
    def current(self) -> Snapshot | None:
        """The kernel's table, if it is cached."""
        return self._current

    def read(self, *, audit: bool = True) -> Snapshot:
        """Return the kernel's table. Without ``audit``, the cached one will do."""
        if self._current is not None and not audit:
            return self._current
        table = self._backend.read(self._current)
        self._store(table)
        return table

    def read_service(self, key: ServiceKey) -> None:
        """Bring one service up to date. If nothing is cached, that takes the whole table."""
        if self._current is None:
            self.read()
            return
        before = self._current.restricted([key.packed])
        now = self._entries_of(key)
        if missing(before.entries, now):  # perhaps only hidden, as TableBackend.statistics says
            now = self._entries_of(key)
        if now != before.entries:
            self._store(_replaced(self._current, before, Snapshot(now)))

    def _entries_of(self, key: ServiceKey) -> dict[bytes, Entry]:
        try:
            statistics = self._backend.statistics(key)[key]
        except NoSuchService:
            return {}
        rows = sorted(row.packed for row in statistics.destinations)
        return {key.packed: (statistics.service.packed, b"".join(rows))}

    # Comparing

    def differing(self, wanted: Snapshot, only: Collection[bytes] | None) -> tuple[Snapshot, Snapshot]:
        """The services that may differ, as the kernel has them and as they are wanted. ``only`` has packed keys."""
        assert self._current is not None, "the table is read before it is compared"
        if only is not None:
            return differing(self._current.restricted(only), wanted, self._scope)
        if self._pending is None or not self._is_cached(wanted):
            return differing(self._current, wanted, self._scope)
        if not self._pending:
            return EMPTY, EMPTY
        return self._current.restricted(self._pending.entries), self._pending

    def _is_cached(self, wanted: Snapshot) -> bool:
        """Whether this is the cached desired state, and not a part or a snapshot that :meth:`pack` only passed on."""
        return wanted is self._desired.table

    # Following our own writes

    def clear(self) -> None:
        """Call this before a write, which may fail or be interrupted at any point."""
        self._current = self._pending = None

    def note_added(self, current: Snapshot, added: Snapshot) -> None:
        """Note that these services were added to the table ``current``."""
        self._store(_replaced(current, EMPTY, added))

    def note_applied(self, current: Snapshot, wanted: Snapshot, step: Step, *, is_whole: bool) -> None:
        """Note that a step from ``current`` towards ``wanted`` went as planned."""
        if step.waiting:  # draining destinations are in the kernel, although they are not wanted
            self._store(_replaced(current, step.before, step.after))
            return
        if not (is_whole and self._scope.is_everything):
            table = _replaced(current, step.before, step.after)
            if len(table) != len(wanted):  # the kernel also has services that were not compared
                self._store(table)
                return
        self._current = wanted.seen_with(current.features)
        self._pending = EMPTY if self._is_cached(wanted) else None

    def _store(self, table: Snapshot) -> None:
        if self._pending is not None and table != self._current:
            self._pending = None  # any service may differ now
        self._current = table


def _replaced(table: Snapshot, before: Snapshot, after: Snapshot) -> Snapshot:
    """The table with the services of ``after`` in place of those of ``before``."""
    if not before and not after:
        return table
    entries = {**table.entries, **after.entries}
    for key in before.entries.keys() - after.entries.keys():
        del entries[key]
    return Snapshot(entries, table.features)
