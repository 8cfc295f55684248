"""Hands the destinations whose removal is held back to the desired table, which then gives them their weights. Pure.

1. After a sync, :attr:`HeldVIPs.vips` has those destinations as backends of their VIPs. The caller passes that to
   :meth:`~pyminuteman.vips.table.desired.DesiredTable.hold`, and later states have them like any other backend.
2. While a service's loss is held back, its held destinations get the weights of such a state. They do not if that would
   close the service, because after a restart nothing would open it again (rule 4).
3. They count as a loss whatever their weight is. Otherwise a server's restart would remove it for as long as a registry fails.
4. A service whose VIP has been in no state since the start stays as the kernel has it. Usually the node
   knows the VIP from :mod:`~pyminuteman.controller.holds`.
5. A hold that is taken over includes the backends that are out at that moment. It does so only if the kernel has one of
   its destinations, because otherwise this host has applied the removal already.
"""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from itertools import chain

from pyminuteman.controller.kernel.held_back import Losses, packed_endpoint
from pyminuteman.ipvs import Destination, InvalidDestinationError, ServiceKey, Snapshot
from pyminuteman.ipvs.planning.shrinkage import FormerSizes
from pyminuteman.ipvs.planning.weight_zero import service_to_hold
from pyminuteman.ipvs.records import DESTINATION_KEY_SIZE, WEIGHT, WEIGHT_0, Entry, destination_keys, destination_rows
from pyminuteman.ipvs.snapshot import pack_service
from pyminuteman.vips.choosing.places import place_of_backend, possible_places
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, WEIGHT_MAX, Backend, BackendKey, VIPKey
from pyminuteman.vips.resolution import Resolution
from pyminuteman.vips.table.desired import DesiredState
from pyminuteman.vips.table.held_backends import merged


class HeldVIPs:
    """The held destinations of one table. Use it in the thread that programs the table."""

    def __init__(self) -> None:
        self.vips: Mapping[VIPKey, VIP] = {}
        self.former_claims: list[Claim] = []
        """The claims that those VIPs had before the last sync."""
        self.former_sizes: FormerSizes = {}
        self._state = DesiredState()
        self._synced: Mapping[VIPKey, Resolution] = {}
        """The resolutions of the last sync, which still have the backends that the next one may hold back."""
        self._by_service: dict[bytes, VIP] = {}
        self._steered: dict[bytes, tuple[frozenset[bytes], Entry]] = {}
        """By packed service: the packed keys of the held destinations that the state knows, and the state's entry."""
        self._has_held = False

    def expect(self, state: DesiredState) -> None:
        """Prepare a sync to this state."""
        self._state, self._steered = state, {}
        for key, held in state.held_back.items():
            places = (place for backend in held.backends for place in possible_places(backend, state.own_addresses))
            packed = frozenset(map(packed_endpoint, places))
            for service, rows in state.resolutions[key].services:
                self._steered[service.key.packed] = packed, pack_service(service, rows)

    def unsteered(self, current: Snapshot, losses: Losses) -> Snapshot:
        """The kernel's table, with the weights that held destinations had when their removal was held back (rule 3)."""
        kept = losses.kept_entries if self._has_held else self._taken_over(current)
        services = self._steered.keys() & kept.keys() & current.entries.keys()
        if not services:
            return current
        entries = {
            service: _with_rows(current.entries[service], self._steered[service][0], kept[service]) for service in services
        }
        return Snapshot({**current.entries, **entries})

    def _taken_over(self, current: Snapshot) -> dict[bytes, Entry]:
        """The held destinations of the state, with the weights that their sources gave them (rule 5)."""
        in_kernel = self._steered.keys() & current.entries.keys()
        if all(self._steered[service][0].isdisjoint(destination_keys(current.entries[service][1])) for service in in_kernel):
            return {}
        entries = {}
        for key, held in self._state.held_back.items():
            resolution = self._state.resolutions[key]
            rows = {row.key: row for row in _rows_of(resolution.vip, held.backends, self._state.own_addresses)}
            for service, _ in resolution.services:
                of_family = [row for row in rows.values() if row.family == service.key.family]
                entries[service.key.packed] = pack_service(service, of_family)
        return entries

    def steered(self, losses: Losses) -> dict[bytes, Entry]:
        """The entries that the services with a held loss get (rule 2)."""
        entries = dict(losses.kept_entries)
        for service in self._steered.keys() & entries.keys():
            steered = _with_rows(entries[service], *self._steered[service])
            if any(row[WEIGHT] != WEIGHT_0 for row in destination_rows(steered[1])):
                entries[service] = service_to_hold(steered)
        return entries

    def follow(self, losses: Losses) -> None:
        """Take the outcome of the sync (rule 1)."""
        self._has_held |= bool(self._steered or losses.kept_entries)
        synced, self._synced = self._synced, self._state.resolutions
        known, self._by_service = self._by_service, {}
        own_addresses = self._state.own_addresses
        candidates: dict[bytes, list[VIP]] = {service: [] for service in losses.kept_entries}
        for resolution in chain(self._synced.values(), synced.values()) if candidates else ():
            for service, _ in resolution.services:
                candidates.get(service.key.packed, []).append(resolution.vip)
        for packed, versions in candidates.items():
            if packed in known:
                versions.append(known[packed])
            if versions:  # rule 4
                self._by_service[packed] = versions[0].with_backends(_held_backends(packed, losses, versions, own_addresses))
        self.vips, self.former_sizes = merged(self._by_service.values()), losses.former_sizes
        self.former_claims = [claim for key in self.vips if key in synced for claim in synced[key].claims]


def _held_backends(packed: bytes, losses: Losses, versions: list[VIP], own_addresses: frozenset[str]) -> list[Backend]:
    """The held destinations of a service, each as the last of these versions of its VIP has it, or else as the kernel does."""
    key, asked = ServiceKey.from_packed(packed), losses.asked[packed]
    wanted = set() if asked is None else {row.key for row in Snapshot({packed: asked}).destinations(key) if row.weight}
    backends = chain.from_iterable(vip.backends for vip in versions)
    by_place = {place: backend for backend in backends for place in possible_places(backend, own_addresses)}
    held = {}
    for row in Snapshot({packed: losses.kept_entries[packed]}).destinations(key):
        if row.weight and row.key not in wanted:
            backend = by_place.get(BackendKey(row.address, row.port)) or Backend(row.address, row.port, 0)
            held[backend.key] = replace(backend, weight=backend.weight or min(row.weight, WEIGHT_MAX), is_halted=False)
    return list(held.values())


def _rows_of(vip: VIP, backends: Iterable[Backend], own_addresses: frozenset[str]) -> Iterator[Destination]:
    for backend in backends:
        place = place_of_backend(vip, backend, own_addresses)
        with suppress(InvalidDestinationError):  # the resolution leaves it out too, and says why
            yield Destination(place.address, place.port, backend.weight, vip.settings.forward)


def _with_rows(entry: Entry, keys: frozenset[bytes], other: Entry) -> Entry:
    """An entry in which the destinations with these keys are those of another one."""
    rows = [row for row in destination_rows(entry[1]) if row[:DESTINATION_KEY_SIZE] not in keys]
    rows += (row for row in destination_rows(other[1]) if row[:DESTINATION_KEY_SIZE] in keys)
    return entry[0], b"".join(sorted(rows))
