"""Finds the containers behind this host's published ports, for the backends at floating addresses whose source names none."""

import socket
from collections.abc import Collection, Mapping
from contextlib import suppress
from math import inf
from typing import Final

import trio

from pyminuteman.controller.floating.keeper import LanKeeper
from pyminuteman.host.floating.lan import all_devices
from pyminuteman.host.trace.kernel import route_to
from pyminuteman.host.trace.legs import LOOPBACK
from pyminuteman.host.way_back.published import PROTOCOLS, server_behind
from pyminuteman.vips.choosing.client_addresses import Containers, may_be_published
from pyminuteman.vips.model import BackendKey, VIPKey
from pyminuteman.vips.table.desired import DesiredTable

_SETTLING_SECONDS: Final = 10.0
"""An engine writes a container's rules within this time after it has made the container's device."""
_SOON_SECONDS, _CALM_SECONDS = 0.25, 60.0
_CONTAINER_LINKS: Final = frozenset({"veth", "netkit"})


class PublishedPorts:
    """For use in the node's trio loop."""

    def __init__(self, keeper: LanKeeper, table: DesiredTable, floating: Collection[str]) -> None:
        self._keeper, self._table, self._floating = keeper, table, floating
        self._changed, self._here = table.watch(), table.here
        self._candidates: dict[VIPKey, list[BackendKey]] = {}
        self._found: Containers = {}
        self._devices: list[tuple[int, str]] = []
        self._has_containers = False
        self._looked_at = self._asked_at = self._settled_at = -inf

    def containers(self) -> Containers:
        """It asks about a new backend at once, so that not even its first client goes through the proxy."""
        now, news = trio.current_time(), self._follow_vips()
        if self._candidates and (news or now >= self._looked_at + _SOON_SECONDS):
            self._looked_at = now
            with suppress(OSError):  # what cannot be read for a moment has not changed
                self._follow_devices(now)
            if now < self._settled_at or now >= self._asked_at + _CALM_SECONDS:
                self._asked_at, news = now, set(self._candidates)
        found = {**self._found, **{key: self._ask_about(key) for key in news}}
        self._found = {key: places for key, places in found.items() if places}
        return self._found

    def _follow_vips(self) -> set[VIPKey]:
        """Return those whose backends on this host have changed."""
        table, news = self._table, set()
        if table.here != self._here:
            self._here = table.here
            self._changed.update(table.vips)
        for key in (key for key in self._changed if key.host in self._floating and key.protocol in PROTOCOLS):
            vip, before = table.vips.get(key), self._candidates.pop(key, [])
            own = [] if vip is None else [row.key for row in vip.backends if may_be_published(vip, row, self._here)]
            if own:
                self._candidates[key] = own
            if own != before:
                news.add(key)
        self._changed.clear()
        return news

    def _follow_devices(self, now: float) -> None:
        if (devices := socket.if_nameindex()) != self._devices:
            links = {device.name for device in all_devices() if device.kind in _CONTAINER_LINKS}
            self._has_containers = bool(links - self._lans())
            self._devices, self._settled_at = devices, now + _SETTLING_SECONDS

    def _lans(self) -> set[str]:
        return {segment.lan.device for segment in self._keeper.segments}

    def _ask_about(self, key: VIPKey) -> Mapping[BackendKey, BackendKey]:
        found = {}
        for backend in self._candidates.get(key, ()) if self._has_containers else ():
            try:
                inside = BackendKey(*server_behind(key.protocol, (backend.address, backend.port)))
            except OSError:  # likewise
                inside = self._found.get(key, {}).get(backend, backend)
            # A port may also be forwarded to another machine, or to another port of this one.
            route = None if inside == backend else route_to(inside.address)
            if route is not None and route.device not in {LOOPBACK, *self._lans()}:
                found[backend] = inside
        return found
