"""Chooses the VIPs and backends that a listing is about, before anything is collected for them. Pure."""

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from pyminuteman.controller.status.index import in_order
from pyminuteman.controller.status.snapshot import Observation
from pyminuteman.ipvs import ServiceKey
from pyminuteman.ipvs.statistics import packed_keys
from pyminuteman.views.places import places_of, vips_called
from pyminuteman.vips.choosing.containers import BoundKey
from pyminuteman.vips.choosing.places import possible_places
from pyminuteman.vips.model import Backend, BackendKey, VIPKey
from pyminuteman.vips.resolution import Resolution


class Shown(NamedTuple):
    """A VIP, and those of its backends that are listed."""

    resolution: Resolution
    backends: Sequence[Backend]


def vips_among(observation: Observation, texts: Iterable[str]) -> list[VIPKey]:
    """The VIPs that any of these texts means."""
    return in_order(set[VIPKey]().union(*(vips_called(observation, text) for text in texts)))


def whole(observation: Observation, keys: Iterable[VIPKey] | None) -> list[Shown]:
    """Those of these VIPs that exist, or all VIPs, with all their backends."""
    resolutions = observation.desired.resolutions
    # Looking up all VIPs by key would take three times as long.
    found = resolutions.values() if keys is None else filter(None, map(resolutions.get, keys))
    return [Shown(resolution, resolution.vip.backends) for resolution in found]


def services_of(shown: Iterable[Shown]) -> list[ServiceKey]:
    """The kernel's services of these VIPs."""
    return [service.key for resolution, _ in shown for service, _ in resolution.services]


def backends_called(observation: Observation, called: BackendKey) -> Mapping[VIPKey, Sequence[Backend]]:
    """The backends with this address or host name, and the other addresses of their containers."""
    places = places_of(observation, (None, called))
    if containers := frozenset(backend.container for _, backend in places if backend.container):
        places += places_of(observation, (None, BoundKey(called.address, called.port, containers)))
    found: dict[VIPKey, dict[BackendKey, Backend]] = {}
    for resolution, backend in places:
        found.setdefault(resolution.vip.key, {})[backend.key] = backend
    resolutions = observation.desired.resolutions
    return {vip: _in_their_order(found[vip], resolutions[vip]) for vip in in_order(found)}


def _in_their_order(backends: Mapping[BackendKey, Backend], resolution: Resolution) -> list[Backend]:
    if len(backends) == 1:
        return list(backends.values())
    return [backend for backend in resolution.vip.backends if backend.key in backends]


def on_node(observation: Observation, shown: Iterable[Shown], label: str) -> list[Shown]:
    """Keep only the backends on the node with this label."""
    names = observation.names()
    addresses = {address for address, record in observation.nodes_by_address().items() if names(record.id) == label}
    return [
        Shown(resolution, [backend for backend in backends if backend.agent in addresses]) for resolution, backends in shown
    ]


def not_working(observation: Observation, shown: Shown) -> Shown:
    """Keep only the backends that are out, that the kernel lacks, or whose VIP has no working one. It needs the statistics."""
    resolution, backends = shown
    if resolution.failed_open:
        return shown
    keys = {exclusion.backend for exclusion in resolution.exclusions}
    for service, rows in resolution.services:
        reading = observation.statistics.get(service.key)
        in_kernel = set() if reading is None else set(packed_keys(reading))
        keys.update(BackendKey(row.address, row.port) for row in rows if row.key not in in_kernel)
    if not keys:
        return Shown(resolution, ())
    here = observation.desired.own_addresses
    return Shown(resolution, [backend for backend in backends if not keys.isdisjoint(possible_places(backend, here))])
