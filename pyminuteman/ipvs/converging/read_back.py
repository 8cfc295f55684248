"""Lets a program write back what it has read from the table, without undoing a drain. Pure.

A drain leaves two things in the kernel that the program has not asked for: a destination of weight 0, and the fallback flag of
``sh`` and ``mh``. So a destination that is read with weight 0 carries a note:

1. One that this table was draining is left out of the desired state when it is passed back, and so goes on draining.
2. Any other keeps its service's fallback flag, because another table or an earlier process may have begun its drain.

The note is the type of the destination's record. So the destination is equal to one that the program builds, and a changed copy
has no note.
"""

from collections.abc import Collection, Container
from dataclasses import replace
from typing import Final

from pyminuteman.ipvs.destination import Destination
from pyminuteman.ipvs.records import DESTINATION_KEY_SIZE, WEIGHT, WEIGHT_0, destination_rows
from pyminuteman.ipvs.service import Service, ServiceFlags, ServiceKey
from pyminuteman.ipvs.snapshot import Snapshot
from pyminuteman.ipvs.statistics import ServiceStatistics

_WITH_FALLBACK: Final = ("sh", "mh")


class _Held(bytes):
    """The record of a destination that was read with weight 0."""


class _Draining(_Held):
    """The record of a destination that was read during its drain."""


def was_draining(row: Destination) -> bool:
    """Whether this very object was read during its drain."""
    return type(row.packed) is _Draining


def _noted(service: Service, row: Destination, draining: Container[tuple[bytes, bytes]]) -> Destination:
    if row.weight:
        return row
    if (service.key.packed, row.key) in draining:
        return Destination.from_packed(_Draining(row.packed))
    if service.scheduler in _WITH_FALLBACK and service.flags & ServiceFlags.SH_FALLBACK:
        return Destination.from_packed(_Held(row.packed))
    return row


def with_notes(statistics: ServiceStatistics, draining: Container[tuple[bytes, bytes]]) -> ServiceStatistics:
    """Note a service's destinations of weight 0. ``draining`` has the packed keys of services and destinations."""
    if all(row.weight for row in statistics.destinations):
        return statistics
    rows = {_noted(statistics.service, row, draining): numbers for row, numbers in statistics.destinations.items()}
    return replace(statistics, destinations=rows)


class SnapshotWithDrains(Snapshot):
    """A snapshot that knows which of its destinations were draining."""

    __slots__ = ("_draining",)

    def __init__(self, table: Snapshot, draining: Collection[tuple[bytes, bytes]]) -> None:
        super().__init__(table.entries, table.features)
        self._draining = frozenset(draining)

    def destinations(self, key: ServiceKey | Service) -> tuple[Destination, ...]:
        service = self.service(key)
        return () if service is None else self[service]

    def __getitem__(self, service: Service) -> tuple[Destination, ...]:
        return tuple(_noted(service, row, self._draining) for row in super().__getitem__(service))

    def as_meant(self) -> Snapshot:
        """The table without the draining destinations."""
        entries = dict(self.entries)
        for key in entries.keys() & {key for key, _ in self._draining}:
            service, rows = entries[key]
            staying = (row for row in destination_rows(rows) if not self._is_draining(key, row))
            entries[key] = service, b"".join(staying)
        return Snapshot(entries, self.features)

    def _is_draining(self, key: bytes, row: bytes) -> bool:
        return row[WEIGHT] == WEIGHT_0 and (key, row[:DESTINATION_KEY_SIZE]) in self._draining


def follow_notes(services: list[Service], rows: list[Collection[Destination]], *, drains: bool) -> None:
    """Apply both rules to parallel lists, in place. ``drains`` says whether the table has a drain policy."""
    for at, service in enumerate(services):
        try:
            has_fallback = service.scheduler in _WITH_FALLBACK
            if not (drains or has_fallback):
                continue
            rows[at] = list(rows[at])  # an error below must not use up a generator
            rows[at] = [row for row in rows[at] if not (drains and type(row.packed) is _Draining)]
            if has_fallback and any(isinstance(row.packed, _Held) for row in rows[at]):
                services[at] = replace(service, flags=service.flags | ServiceFlags.SH_FALLBACK)
        except AttributeError, TypeError:
            return  # packing comes next, and names the wrong value
