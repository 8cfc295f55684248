"""Packs the desired state incrementally. Pure."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from itertools import compress, count
from operator import is_not
from typing import Final

from pyminuteman._util.arguments import check_kind
from pyminuteman.ipvs.destination import Destination
from pyminuteman.ipvs.plan import check_keys, check_scope
from pyminuteman.ipvs.scope import Scope
from pyminuteman.ipvs.service import Service
from pyminuteman.ipvs.snapshot import Desired, Snapshot


class Packer:
    """Packs the desired state of one table into kernel records, caching the last result.

    ``pack`` is :func:`~pyminuteman.ipvs.snapshot.pack_table` or a faster equivalent.
    """

    def __init__(self, scope: Scope, pack: Callable[[Sequence[Service], Sequence[Collection[Destination]]], Snapshot]) -> None:
        self._scope: Final = scope
        self._pack: Final = pack
        self._services: list[Service] = []
        self._rows: list[object] = []
        """Each service's destinations as last passed in; ``self``, which never matches, stands for a mutable collection."""
        self._table = Snapshot()
        self._before = Snapshot()
        self._repacked = Snapshot()
        """The entries of ``_table`` that differ from ``_before``."""

    def pack(self, desired: Desired) -> Snapshot:
        """Pack the whole table. Destinations passed as the same immutable collection as last time are not repacked.

        Raises:
            OutsideScope: A new or changed service is not in scope.
            InvalidServiceError, InvalidDestinationError: As :meth:`Snapshot.of`.
        """
        if isinstance(desired, Snapshot):
            return self.pack_some(desired)
        _check_mapping(desired)
        services, rows = list(desired), list(desired.values())
        same = services == self._services
        # Comparing the lists without a Python-level loop keeps a small change to a large table cheap.
        changed = [*compress(count(), map(is_not, rows, self._rows if same else self._previous_rows(services)))]
        if same and not changed:
            return self._table
        repacked = self._pack_new([services[index] for index in changed], [rows[index] for index in changed])
        table, all_stay = repacked, same
        if len(changed) < len(services):
            entries = {**self._table.entries, **repacked.entries}
            if not same:
                keys = {service.key.packed for service in services}
                if len(keys) < len(services):
                    return Snapshot.of(desired)  # raises the error for the duplicate key
                gone = entries.keys() - keys
                for key in gone:
                    del entries[key]
                all_stay = not gone
            table = Snapshot(entries)
        self._services, self._rows = services, [*rows]
        for index in changed:
            if not isinstance(rows[index], (tuple, frozenset)):
                self._rows[index] = self
        self._before, self._table, self._repacked = self._table if all_stay else Snapshot(), table, repacked
        return table

    def pack_some(self, desired: Desired) -> Snapshot:
        """Pack some services, bypassing the cache. Raises as :meth:`pack`."""
        if isinstance(desired, Snapshot):
            check_scope(desired.entries, self._scope)
            return desired
        _check_mapping(desired)
        return self._pack_new(list(desired), list(desired.values()))

    def cached_changes(self, current: Snapshot, wanted: Snapshot) -> tuple[Snapshot, Snapshot] | None:
        """The cached result of :func:`~pyminuteman.ipvs.plan.differing`; None if the tables must be compared."""
        if wanted is not self._table or not current.is_copy(self._before):
            return None
        return current.restricted(self._repacked.entries), self._repacked

    def _previous_rows(self, services: list[Service]) -> list[object]:
        """The previous destinations of these services, after the list of services has changed."""
        if not self._services:
            return [self] * len(services)
        known = dict(zip([service.packed for service in self._services], self._rows, strict=True))
        return [known.get(getattr(service, "packed", b""), self) for service in services]

    def _pack_new(self, services: list[Service], rows: list[Collection[Destination]]) -> Snapshot:
        table = self._pack(services, rows)
        check_keys((service.key for service in services), self._scope)
        return table


def _check_mapping(desired: object) -> None:
    check_kind(
        "desired",
        desired,
        Mapping,
        'services with their destinations, such as {Service.tcp("198.18.0.1", 80): [Destination("10.0.0.5", 8080)]}',
    )
