"""Startup probes: a container runs before its server listens, and refuses connections until then.

Only a refusal counts; timeouts and other errors are left to health checks. A backend that passed is not probed again until its
container restarts. Probes stay on directly connected networks: by ``SO_DONTROUTE`` (socket(7)), and for IPv6, where that has no
effect, by a hop limit of 1 (ipv6(7)).
"""

import socket
from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from typing import Final

import trio

from pyminuteman.addresses import IPV4
from pyminuteman.ipvs.service import Protocol
from pyminuteman.sources.docker.vips import Start
from pyminuteman.vips.model import VIP, Backend, BackendKey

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

    async def refusing(self, vips: Iterable[VIP], starts: Mapping[tuple[object, object], Start]) -> frozenset[BackendKey]:
        """Return the TCP backends with a weight that still refuse; ``starts`` is keyed by address and port."""
        wanted: dict[BackendKey, Backend] = {}
        for vip in vips:
            if vip.key.protocol is Protocol.TCP:
                wanted.update((backend.key, backend) for backend in vip.backends if backend.weight)
        start_of = {key: starts.get((key.address, key.port), Start()) for key in wanted}
        times = {key: start.at for key, start in start_of.items()}
        listens = times if self._listens is None else self._listens
        now, refusing = trio.current_time(), dict[BackendKey, float]()

        async def ask(backend: BackendKey) -> None:
            since = self._refused_since.get(backend, now)
            if now - since < _MAX_STARTUP_SECONDS and await self._refuses(wanted[backend], start_of[backend]):
                refusing[backend] = since

        async with trio.open_nursery() as nursery:
            for backend, started_at in times.items():
                if listens.get(backend) != started_at:
                    nursery.start_soon(ask, backend)
        self._refused_since = refusing
        self._listens = {backend: started_at for backend, started_at in times.items() if backend not in refusing}
        return frozenset(refusing)

    async def _refuses(self, backend: Backend, start: Start) -> bool:
        if not self._is_here:
            return bool(await _refuses(backend.key))
        place = backend.local or backend.key
        if place.family == IPV4 or start.inside is None:
            return bool(await _refuses(place))
        if backend.local is None and backend.container_address:
            # The engine's proxy carries IPv6 to a container that has only IPv4, and accepts before the server listens.
            return bool(await _refuses(start.inside))
        refuses = await _refuses(place)
        # A new bridge is silent for IPv6 until it has checked its own address (RFC 4862, 5.4), so IPv4 decides meanwhile.
        if refuses is None:
            refuses = await _refuses(start.inside)
        return bool(refuses)


def without(vips: Iterable[VIP], refusing: Collection[BackendKey]) -> tuple[VIP, ...]:
    """Set the refusing backends to weight 0. Unaffected VIPs keep their identity."""
    return tuple(
        vip.with_backends(
            replace(backend, weight=0, is_unready=True) if backend.key in refusing else backend for backend in vip.backends
        )
        if any(backend.key in refusing for backend in vip.backends)
        else vip
        for vip in vips
    )


async def _refuses(place: BackendKey) -> bool | None:
    """None if there is no answer."""
    try:
        with trio.move_on_after(_CONNECT_SECONDS), trio.socket.socket(place.family, socket.SOCK_STREAM) as probe:
            if place.family == IPV4:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_DONTROUTE, 1)
            else:
                probe.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_UNICAST_HOPS, 1)
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # as health checks: the engine may need our port
            await probe.connect((place.address, place.port))
            return False
    except ConnectionRefusedError:
        return True
    except OSError:
        pass
    return None
