"""Packs the desired state into the kernel's records. Pure.

A service need not be packed again if it is unchanged and comes with the same tuple or frozenset of destinations as last time.
Any other collection may have been changed in place.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from itertools import compress, count
from operator import is_not
from typing import Any, Final, NamedTuple

from pyminuteman._util.arguments import check_kind
from pyminuteman.ipvs.converging.read_back import SnapshotWithDrains, follow_notes
from pyminuteman.ipvs.destination import Destination
from pyminuteman.ipvs.plan import check_keys, check_scope
from pyminuteman.ipvs.scope import Scope
from pyminuteman.ipvs.service import Service
from pyminuteman.ipvs.snapshot import Desired, Snapshot

EMPTY: Final = Snapshot()
_UNKNOWN: Final = object()
"""Stands for destinations that must be packed again, because it matches nothing that a caller can pass."""


class Packed(NamedTuple):
    """A packed table, with the services and the collections of destinations that it was made from, in their order."""

    table: Snapshot = EMPTY
    services: Sequence[Service] = ()
    rows: Sequence[object] = ()


class Packer:
    """Packs desired states, and checks that they are in scope. It keeps nothing between calls.

    ``pack`` is :func:`~pyminuteman.ipvs.snapshot.pack_table` or a faster equivalent. ``drains`` is true with a drain policy.
    """

    def __init__(
        self,
        scope: Scope,
        pack: Callable[[Sequence[Service], Sequence[Collection[Destination]]], Snapshot],
        *,
        drains: bool = False,
    ) -> None:
        self._drains: Final = drains
        self._scope: Final = scope
        self._pack: Final = pack

    def pack(self, desired: Desired) -> Snapshot:
        """Pack every service.

        Raises:
            OutsideScope: A service is not in scope.
            InvalidServiceError, InvalidDestinationError: As :meth:`Snapshot.of`.
        """
        if self._drains and isinstance(desired, SnapshotWithDrains):
            desired = desired.as_meant()
        if isinstance(desired, Snapshot):
            check_scope(desired.entries, self._scope)
            return desired
        _check_mapping(desired)
        return self._pack_in_scope(list(desired), list(desired.values()))

    def repack(self, desired: Desired, last: Packed) -> tuple[Packed, Snapshot | None]:
        """Pack only what has changed since ``last``. Raises as :meth:`pack`.

        Returns:
            The whole table, and the services that were packed anew. The latter is None if services may also have gone.
        """
        _check_mapping(desired)
        services, rows = list(desired), list(desired.values())
        has_same_services = services == last.services
        last_rows = last.rows if has_same_services else _rows_of(services, last)
        changed = _changed_positions(rows, last_rows)
        if has_same_services and not changed:
            return last, EMPTY

        changes = self._pack_in_scope([services[at] for at in changed], [rows[at] for at in changed])
        if len(changed) == len(services):
            table, all_stay = changes, has_same_services  # it stays in C's layout, which a merge would take apart
        else:
            entries = {**last.table.entries, **changes.entries}
            gone = set() if has_same_services else entries.keys() - _unique_keys(desired)
            for key in gone:
                del entries[key]
            table, all_stay = Snapshot(entries), not gone
        _forget_mutable(rows, changed)
        return Packed(table, services, rows), changes if all_stay else None

    def _pack_in_scope(self, services: list[Service], rows: list[Collection[Destination]]) -> Snapshot:
        follow_notes(services, rows, drains=self._drains)
        table = self._pack(services, rows)
        check_keys((service.key for service in services), self._scope)
        return table


def _rows_of(services: Sequence[Service], last: Packed) -> list[object]:
    """The destinations that each of these services had last time."""
    if not last.services:
        return [_UNKNOWN] * len(services)
    known = dict(zip([service.packed for service in last.services], last.rows, strict=True))
    # What is not a service counts as new, so that packing refuses it with a clear message.
    return [known.get(getattr(service, "packed", b""), _UNKNOWN) for service in services]


def _changed_positions(rows: Sequence[object], last_rows: Sequence[object]) -> list[int]:
    # This visits every service in every call, so the loop is left to iterators that run in C.
    is_changed = map(is_not, rows, last_rows, strict=False)
    return list(compress(count(), is_changed))


def _unique_keys(desired: Desired) -> set[bytes]:
    keys = {service.key.packed for service in desired}
    if len(keys) < len(desired):
        Snapshot.of(desired)  # raises the error that names the duplicate
    return keys


def _forget_mutable(rows: list[Any], changed: Sequence[int]) -> None:
    for at in changed:  # the others were found immutable last time
        if not isinstance(rows[at], (tuple, frozenset)):
            rows[at] = _UNKNOWN


def _check_mapping(desired: object) -> None:
    check_kind(
        "desired",
        desired,
        Mapping,
        'services with their destinations, such as {Service.tcp("198.18.0.1", 80): [Destination("10.0.0.5", 8080)]}',
    )
