"""Startup probes: a container runs before its server listens, and refuses connections until then.

Only a refusal counts; timeouts and other errors are left to health checks. A backend that passed is not probed again until its
container restarts. ``SO_DONTROUTE`` (socket(7)) keeps probes on directly connected networks; it has no effect on IPv6, so IPv6
is not probed.
"""

from __future__ import annotations

import socket
from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from typing import Final

import trio

from pyminuteman.addresses import IPV4, parse_address
from pyminuteman.ipvs.service import Protocol
from pyminuteman.vips.model import VIP, BackendKey

_CONNECT_SECONDS: Final = 0.2
"""A connection within one host takes less than a millisecond."""
_MAX_STARTUP_SECONDS: Final = 300.0
"""After this the server is broken rather than slow to start, and health checks take over."""


class Listening:
    """Tracks which backends listen. ``is_here``: the engine is local, so container addresses are reachable."""

    def __init__(self, *, is_here: bool) -> None:
        self._is_here = is_here
        self._listens: dict[BackendKey, float] | None = None
        """Listening backends, with their start times. None before the first call: containers already running are not probed."""
        self._refused_since: dict[BackendKey, float] = {}

    async def refusing(self, vips: Iterable[VIP], start_times: Mapping[tuple[object, object], float]) -> frozenset[BackendKey]:
        """Return the TCP backends with a weight that still refuse; ``start_times`` is keyed by address and port."""
        wanted = {
            backend.key: (backend.local or backend.key) if self._is_here else backend.key
            for vip in vips
            if vip.key.protocol is Protocol.TCP
            for backend in vip.backends
            if backend.weight
        }
        starts = {backend: start_times.get((backend.address, backend.port), 0.0) for backend in wanted}
        listens = starts if self._listens is None else self._listens
        now, refusing = trio.current_time(), dict[BackendKey, float]()

        async def ask(backend: BackendKey) -> None:
            since = self._refused_since.get(backend, now)
            if now - since < _MAX_STARTUP_SECONDS and await _refuses(wanted[backend]):
                refusing[backend] = since

        async with trio.open_nursery() as nursery:
            for backend, started_at in starts.items():
                if listens.get(backend) != started_at:
                    nursery.start_soon(ask, backend)
        self._refused_since = refusing
        self._listens = {backend: started_at for backend, started_at in starts.items() if backend not in refusing}
        return frozenset(refusing)


def without(vips: Iterable[VIP], refusing: Collection[BackendKey]) -> tuple[VIP, ...]:
    """Set the refusing backends to weight 0. Unaffected VIPs keep their identity."""
    return tuple(
        replace(
            vip, backends=tuple(replace(backend, weight=0) if backend.key in refusing else backend for backend in vip.backends)
        )
        if any(backend.key in refusing for backend in vip.backends)
        else vip
        for vip in vips
    )


async def _refuses(place: BackendKey) -> bool:
    if parse_address(place.address)[0] != IPV4:
        return False
    try:
        with trio.move_on_after(_CONNECT_SECONDS), trio.socket.socket(socket.AF_INET, socket.SOCK_STREAM) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_DONTROUTE, 1)
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # as health checks: the engine may need our port
            await probe.connect((place.address, place.port))
    except ConnectionRefusedError:
        return True
    except OSError:
        return False
    return False
