"""Plans the change of one destination, so that other writers of its service lose nothing.

The plan is the difference between the service as it was just read, and the same with this one change. So it has no operation
for another destination. It edits the service only for a drain, which lends ``sh`` and ``mh`` their fallback flag
(:mod:`pyminuteman.ipvs.planning.weight_zero`).
"""

from collections.abc import Collection
from dataclasses import replace
from typing import Final

from pyminuteman.ipvs.backend import TableBackend
from pyminuteman.ipvs.destination import Destination
from pyminuteman.ipvs.service import Service, ServiceFlags, ServiceKey
from pyminuteman.ipvs.snapshot import Snapshot


def read_service(backend: TableBackend, key: ServiceKey, destination: Destination) -> Snapshot:
    """A table of this service alone. Raises NoSuchService."""
    found = backend.statistics(key)[key]
    if all(row.key != destination.key for row in found.destinations):  # perhaps only hidden, as TableBackend.statistics says
        found = backend.statistics(key)[key]
    rows = sorted(row.packed for row in found.destinations)
    return Snapshot({key.packed: (found.service.packed, b"".join(rows))})


def with_change(before: Snapshot, destination: Destination, *, is_wanted: bool) -> Snapshot:
    """The service of ``before`` with this destination, or without any at its address and port."""
    ((service, rows),) = before.items()
    others = [row for row in rows if row.key != destination.key]
    return Snapshot.of({service: [*others, destination] if is_wanted else others})


class LentFlags:
    """The services whose fallback flag this table has set for the drain of a single destination.

    A desired service says which flags it should have afterwards, but a single destination does not. So a flag that another
    table has lent stays, which harms no client.
    """

    def __init__(self) -> None:
        self._keys: Final[set[bytes]] = set()

    def taken_back(self, table: Snapshot) -> Snapshot:
        """The service without a lent flag, unless a destination of weight 0 still needs it."""
        ((service, rows),) = table.items()
        if service.key.packed not in self._keys:
            return table
        if not all(row.weight for row in rows):
            return table
        return Snapshot.of({replace(service, flags=service.flags & ~ServiceFlags.SH_FALLBACK): rows})

    def note(self, before: Snapshot, after: Snapshot) -> None:
        """Call this once a change of one destination has been applied."""
        (old,), (new,) = before, after
        if not _has_fallback(new):
            self._keys.discard(new.key.packed)
        elif not _has_fallback(old):
            self._keys.add(new.key.packed)

    def forget(self, keys: Collection[bytes] | None) -> None:
        """The program has stated the flags of these services, or of all."""
        if keys is None:
            self._keys.clear()
        else:
            self._keys.difference_update(keys)


def _has_fallback(service: Service) -> bool:
    return bool(service.flags & ServiceFlags.SH_FALLBACK)
