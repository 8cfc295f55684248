"""Snapshots of the table, and the desired state in the same form. Pure.

Inside, a table is a dictionary from a service's packed key to its :data:`~pyminuteman.ipvs.records.Entry`; objects
are built only on access.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from enum import IntFlag
from itertools import pairwise
from typing import Final

from pyminuteman.addresses import IPV4
from pyminuteman.ipvs.destination import Destination, ForwardingMethod
from pyminuteman.ipvs.errors import InvalidDestinationError, InvalidServiceError
from pyminuteman.ipvs.records import (
    COUNTED_SERVICE,
    DESTINATION_KEY_SIZE,
    DESTINATION_SIZE,
    Entry,
    Flat,
    cut,
    destination_keys,
    destination_rows,
    flatten,
)
from pyminuteman.ipvs.service import Service, ServiceKey, key_of

Desired = Mapping[Service, Collection[Destination]]
"""The desired table. Destinations in a tuple or frozenset are packed once: pass the same object next time, and only what
changed is repacked."""


class Features(IntFlag):
    """Kernel features, detected from dumps. One counts as missing only if a row could have shown it."""

    NONE = 0
    STATS64 = 1
    """Counters of 64 bits."""
    ADDRESS_FAMILY = 2
    """Destinations of another family than their service's."""
    TUNNEL = 4
    """GUE and GRE tunnels."""
    TUNNEL_FLAGS = 8
    """Tunnel checksums."""
    ALL = 15


class _Forms:
    """A table in two forms, keyed for Python and flat for C; each is derived lazily from the other."""

    __slots__ = ("_entries", "_flat")

    def __init__(self, entries: Mapping[bytes, Entry] | None, flat: Flat | None) -> None:
        self._entries = entries
        self._flat = flat

    def __len__(self) -> int:
        if self._entries is None:
            return len(self.flat[0]) // COUNTED_SERVICE.size
        return len(self._entries)

    @property
    def entries(self) -> Mapping[bytes, Entry]:
        if self._entries is None:
            count = len(self)
            self._entries = cut(self.flat)
            assert len(self._entries) == count, "no service is there twice"
        return self._entries

    @property
    def flat(self) -> Flat:
        if self._flat is None:
            entries = self.entries
            self._flat = flatten([entries[key] for key in sorted(entries)])
        return self._flat


class Snapshot(Mapping[Service, tuple[Destination, ...]]):
    """An immutable copy of the table: a mapping of services to their destinations, both in listing order.

    It is a valid :data:`Desired`, so converging to a snapshot restores its table. Snapshots with equal tables are equal.
    """

    __slots__ = ("_by_key", "_forms", "features")

    def __init__(self, entries: Mapping[bytes, Entry] | None = None, features: Features = Features.ALL) -> None:
        """Take packed entries by packed key. Users get theirs from :meth:`IPVSTable.snapshot` or :meth:`of`."""
        self.features: Final = features
        self._by_key: dict[bytes, Service] = {}
        self._forms = _Forms(entries if entries is not None else {}, None)

    @classmethod
    def of_flat(cls, flat: Flat, features: Features = Features.ALL) -> Snapshot:
        """Wrap a table in C's layout."""
        self = cls(features=features)
        self._forms = _Forms(None, flat)
        return self

    def seen_with(self, features: Features) -> Snapshot:
        """A snapshot that shares this table but has other features."""
        other = Snapshot(features=features)
        other._forms = self._forms
        return other

    def is_copy(self, other: Snapshot) -> bool:
        """Whether both share their data, and so are equal without a comparison."""
        return self._forms is other._forms

    @property
    def entries(self) -> Mapping[bytes, Entry]:
        """Packed services with their destinations, by packed key."""
        return self._forms.entries

    @property
    def flat(self) -> Flat:
        """The table as C takes it."""
        return self._forms.flat

    @classmethod
    def of(cls, desired: Desired) -> Snapshot:
        """Pack a table as one would hand it to ``converge``.

        Raises:
            InvalidServiceError: Two services have the same key.
            InvalidDestinationError: See :func:`pack_service`.
        """
        return desired if isinstance(desired, Snapshot) else pack_table(list(desired), list(desired.values()))

    def service(self, key: ServiceKey | Service) -> Service | None:
        key = key_of(key)
        entry = self.entries.get(key.packed)
        service = Service.from_packed(entry[0]) if entry else None
        assert service is None or service.key == key, "a service stands under its own key"
        return service

    def destinations(self, key: ServiceKey | Service) -> tuple[Destination, ...]:
        """The destinations behind this key; empty when there is no such service."""
        entry = self.entries.get(key_of(key).packed)
        return tuple(map(Destination.from_packed, destination_rows(entry[1]))) if entry else ()

    @property
    def destination_count(self) -> int:
        return sum(len(rows) for _, rows in self.entries.values()) // DESTINATION_SIZE

    def restricted(self, keys: Iterable[bytes]) -> Snapshot:
        """The subset with these packed keys; unknown keys are ignored."""
        entries = self.entries
        return Snapshot({key: entries[key] for key in keys if key in entries}, self.features)

    def __getitem__(self, service: Service) -> tuple[Destination, ...]:
        """The destinations of a service with equal key and settings, or KeyError. :meth:`destinations` goes by key alone."""
        entry = self.entries.get(service.key.packed) if isinstance(service, Service) else None
        if entry is None or entry[0] != service.packed:
            raise KeyError(service)
        return tuple(map(Destination.from_packed, destination_rows(entry[1])))

    def __iter__(self) -> Iterator[Service]:
        """Services in the order in which ipvsadm lists them."""
        for key in sorted(self.entries):
            if key not in self._by_key:
                self._by_key[key] = Service.from_packed(self.entries[key][0])
            yield self._by_key[key]

    def __len__(self) -> int:
        return len(self._forms)

    def __eq__(self, other: object) -> bool:
        if isinstance(other, Snapshot):
            return self.is_copy(other) or self.entries == other.entries
        return super().__eq__(other)

    __hash__ = None  # type: ignore[assignment]  # a mapping

    def __repr__(self) -> str:
        return f"<Snapshot of {len(self)} services, {self.destination_count} destinations>"


def missing(before: Mapping[bytes, Entry], now: Mapping[bytes, Entry]) -> list[bytes]:
    """Packed keys of the services that are gone since ``before``, or have lost a destination."""
    changed = [key for key, entry in before.items() if now.get(key) is not entry]
    return [key for key in changed if key not in now or not _keys(before[key]) <= _keys(now[key])]


def _keys(entry: Entry) -> set[bytes]:
    return set(destination_keys(entry[1]))


def pack_table(services: Sequence[Service], rows: Sequence[Collection[Destination]]) -> Snapshot:
    """Pack parallel sequences of services and their destinations.

    Raises:
        InvalidServiceError: Two services have the same key.
        InvalidDestinationError: See :func:`pack_service`.
    """
    entries: dict[bytes, Entry] = {}
    for service, destinations in zip(services, rows, strict=True):
        entry = pack_service(service, destinations)
        if service.key.packed in entries:
            raise InvalidServiceError(f"{service.key} is described twice, with different settings")
        entries[service.key.packed] = entry
    return Snapshot(entries)


def pack_service(service: Service, destinations: Collection[Destination]) -> Entry:
    """Pack a service with its destinations, sorted.

    Raises:
        InvalidServiceError: ``service`` is not a :class:`Service` (a ServiceKey, perhaps).
        InvalidDestinationError: An item is not a Destination; two have one address and port; one is of the other
            family without a tunnel (the kernel needs one between IPv4 and IPv6).
    """
    _check_service(service)
    try:
        rows = sorted([destination.packed for destination in destinations])
        flat = b"".join(rows)
    except AttributeError, TypeError:
        rows, flat = [], b"?"
    if len(flat) != len(rows) * DESTINATION_SIZE:
        raise InvalidDestinationError(f"{service.key}: expected a collection of Destination, not {destinations!r:.80}")
    if len({row[:DESTINATION_KEY_SIZE] for row in rows}) != len(rows):
        twice = next(a for a, b in pairwise(rows) if a[:DESTINATION_KEY_SIZE] == b[:DESTINATION_KEY_SIZE])
        raise InvalidDestinationError(f"{service.key}: destination {Destination.from_packed(twice)} is listed twice")
    # Sorted by family first, so the ends tell whether there is more than one.
    if rows and not rows[0][0] == rows[-1][0] == service.key.family:
        for destination in map(Destination.from_packed, rows):
            if destination.family != service.key.family and destination.forward != ForwardingMethod.TUNNEL:
                families = ("IPv4", "IPv6") if service.key.family == IPV4 else ("IPv6", "IPv4")
                msg = (
                    f"{service.key}: an {families[0]} service can reach the {families[1]} destination {destination} "
                    "only by a tunnel"
                )
                raise InvalidDestinationError(msg)
    return service.packed, flat


def _check_service(service: object) -> None:
    if not isinstance(service, Service):
        raise InvalidServiceError(f"{service!r} is not a Service")
