"""Counters and rates of services and destinations; never part of a diff. Pure."""

from collections.abc import Collection, ItemsView, Iterator, Mapping, ValuesView
from dataclasses import dataclass, field, replace
from functools import cached_property
from operator import itemgetter
from typing import Any, Self, overload

from pyminuteman.ipvs.destination import Destination
from pyminuteman.ipvs.records import COUNTERS, DESTINATION_SIZE, destination_keys
from pyminuteman.ipvs.service import Service, ServiceKey


class ByService[ValueT](dict[ServiceKey, ValueT]):
    """Values by the keys of services. A :class:`Service` finds the value of its key, whatever its settings are."""

    def __getitem__(self, key: ServiceKey | Service) -> ValueT:
        return super().__getitem__(_as_key(key))

    def __contains__(self, key: object) -> bool:
        return super().__contains__(_as_key(key))

    @overload
    def get(self, key: ServiceKey | Service, default: None = None, /) -> ValueT | None: ...
    @overload
    def get[DefaultT](self, key: ServiceKey | Service, default: DefaultT, /) -> ValueT | DefaultT: ...
    def get(self, key: ServiceKey | Service, default: Any = None, /) -> Any:
        return super().get(_as_key(key), default)


def _as_key(key: Any) -> Any:
    return key.key if isinstance(key, Service) else key


@dataclass(frozen=True, slots=True)
class Counters:
    """Totals since the row was added, or zeroed. 64 bits, where the kernel has them (Features.STATS64).

    The kernel adds them up every two seconds, so they lag by that much.
    """

    connections: int = 0
    in_packets: int = 0
    """From clients to destinations."""
    out_packets: int = 0
    """From destinations to clients; only masquerading brings them through this host."""
    in_bytes: int = 0
    out_bytes: int = 0


@dataclass(frozen=True, slots=True)
class Rates:
    """The kernel's per-second estimates, sampled every two seconds and smoothed (ip_vs_est.c)."""

    connections: int = 0
    in_packets: int = 0
    out_packets: int = 0
    in_bytes: int = 0
    out_bytes: int = 0


@dataclass(frozen=True, slots=True)
class Connections:
    """The connections that the kernel currently tracks for a destination."""

    active: int = 0
    """Established, or in their handshake."""
    inactive: int = 0
    """Every other state; UDP counts here only."""
    persistent: int = 0
    """Persistence templates."""


@dataclass(frozen=True, slots=True)
class DestinationStatistics:
    """The statistics of one destination."""

    counters: Counters
    rates: Rates
    connections: Connections

    @classmethod
    def from_packed(cls, packed: bytes) -> Self:
        numbers = COUNTERS.unpack(packed)
        return cls(Counters(*numbers[:5]), Rates(*numbers[5:10]), Connections(*numbers[10:]))


@dataclass(frozen=True, slots=True)
class ServiceStatistics:
    """The statistics of a service and its destinations."""

    service: Service
    counters: Counters
    rates: Rates
    destinations: Mapping[Destination, DestinationStatistics] = field(default_factory=dict)
    """In the order in which ipvsadm lists them."""


class PackedDestinations(Mapping[Destination, DestinationStatistics]):
    """A service's destinations as the kernel sent them. Making their objects is most of a reading's cost, so it is put off."""

    def __init__(self, rows: bytes, numbers: bytes) -> None:
        self._rows, self._numbers = rows, numbers

    def packed_keys(self) -> list[bytes]:
        return destination_keys(self._rows)

    def unpack(self, keys: Collection[bytes] | None) -> dict[Destination, DestinationStatistics]:
        """The destinations with these keys, or all of them."""
        rows = [self._row(at) for at, key in enumerate(self.packed_keys()) if keys is None or key in keys]
        return dict(sorted(rows, key=itemgetter(0)))

    def _row(self, at: int) -> tuple[Destination, DestinationStatistics]:
        row = self._rows[at * DESTINATION_SIZE : (at + 1) * DESTINATION_SIZE]
        numbers = self._numbers[at * COUNTERS.size : (at + 1) * COUNTERS.size]
        return Destination.from_packed(row), DestinationStatistics.from_packed(numbers)

    @cached_property
    def _all(self) -> dict[Destination, DestinationStatistics]:
        return self.unpack(None)

    def __getitem__(self, destination: Destination) -> DestinationStatistics:
        return self._all[destination]

    def __iter__(self) -> Iterator[Destination]:
        return iter(self._all)

    def __len__(self) -> int:
        return len(self._rows) // DESTINATION_SIZE

    def __repr__(self) -> str:
        return repr(self._all)

    def items(self) -> ItemsView[Destination, DestinationStatistics]:
        return self._all.items()

    def values(self) -> ValuesView[DestinationStatistics]:
        return self._all.values()


def packed_keys(service: ServiceStatistics) -> list[bytes]:
    """The :attr:`Destination.key` of each destination."""
    rows = service.destinations
    return rows.packed_keys() if isinstance(rows, PackedDestinations) else [row.key for row in rows]


def unpacked(service: ServiceStatistics, keys: Collection[bytes] | None = None) -> ServiceStatistics:
    """The service with a plain dictionary of its destinations, or of only those with these keys."""
    rows = service.destinations
    if isinstance(rows, PackedDestinations):
        return replace(service, destinations=rows.unpack(keys))
    if keys is None:
        return service
    return replace(service, destinations={row: numbers for row, numbers in rows.items() if row.key in keys})


def count_entries(statistics: Mapping[ServiceKey, ServiceStatistics]) -> int:
    """The length of the kernel's list of connections, as far as they still have a destination."""
    entries = 0
    for service in statistics.values():
        for numbers in service.destinations.values():
            entries += numbers.connections.active + numbers.connections.inactive + numbers.connections.persistent
    return entries
