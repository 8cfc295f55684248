"""Keeps the backends whose removal is held back among their VIP's backends, so that they are treated like any other. Pure.

:mod:`pyminuteman.controller.kernel.held_back` decides what is held back. For that it needs the VIP as its sources list it.
"""

from collections.abc import Iterable
from dataclasses import replace
from typing import NamedTuple

from pyminuteman.ipvs.destination import Destination
from pyminuteman.vips.choosing.places import possible_places
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPKey
from pyminuteman.vips.resolution import Resolution


class HeldBackends(NamedTuple):
    """The backends that a VIP has only because their removal is held back. ``listed`` is None if no source has the VIP."""

    backends: tuple[Backend, ...]
    listed: VIP | None

    @property
    def keys(self) -> set[BackendKey]:
        return {backend.key for backend in self.backends}


def merged(parts: Iterable[VIP]) -> dict[VIPKey, VIP]:
    """Join the parts of held VIPs, which come from several claims or services. A VIP has the settings of its first part."""
    vips: dict[VIPKey, VIP] = {}
    for part in parts:
        vip = vips.get(part.key, part)
        vips[part.key] = vip.with_backends({backend.key: backend for backend in (*vip.backends, *part.backends)}.values())
    return vips


def with_held(listed: VIP | None, held: VIP) -> tuple[VIP, HeldBackends]:
    """A VIP with those of the held backends that its sources neither want, nor know to be stopping."""
    if listed is None:
        return held, HeldBackends(held.backends, None)
    known = {backend.key for backend in listed.backends if backend.weight or backend.is_halted}
    added = HeldBackends(tuple(backend for backend in held.backends if backend.key not in known), listed)
    replaced = added.keys
    others = (backend for backend in listed.backends if backend.key not in replaced)
    return listed.with_backends((*others, *added.backends)), added


def as_listed(resolution: Resolution, held: HeldBackends, own_addresses: frozenset[str]) -> Resolution | None:
    """What becomes of a resolution when the removal is applied."""
    if held.listed is None:
        return None
    keys, listed = held.keys, {backend.key for backend in held.listed.backends}
    places = {place: backend.key for backend in held.backends for place in possible_places(backend, own_addresses)}

    def without_held(rows: tuple[Destination, ...]) -> tuple[Destination, ...]:
        left = []
        for row in rows:
            key = places.get(BackendKey(row.address, row.port))
            if key is None:
                left.append(row)
            elif key in listed:  # its source gives it weight 0
                left.append(replace(row, weight=0))
        return tuple(left)

    return replace(
        resolution,
        vip=resolution.vip.with_backends(held.listed.backends),
        services=tuple((service, without_held(rows)) for service, rows in resolution.services),
        exclusions=tuple(exclusion for exclusion in resolution.exclusions if exclusion.backend not in keys),
    )
