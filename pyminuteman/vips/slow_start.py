"""Gives a new or returning backend a growing share of a VIP's connections. Pure. Times are seconds of a monotonic clock.

Lowering its weight is not enough. ``wlc`` divides a backend's connections by its weight, and counts closed ones too
(ip_vs_dest_conn_overhead), so a newcomer gets every connection until it has caught up. ``rr`` and ``lc`` ignore weights.
So the service uses ``wrr`` during a slow start, and afterwards until the counts of closed connections are level.
"""

from __future__ import annotations

from dataclasses import replace
from math import inf
from typing import Final

from pyminuteman.ipvs.destination import Destination
from pyminuteman.vips.model import BackendKey, VIPKey
from pyminuteman.vips.resolution import Reason, Resolution, place_of_backend

STEPS: Final = 10
"""All weights are multiplied by this. A finer scale would make ``wrr`` send the newcomer its share in rarer, longer bursts."""
LEVELLING_SECONDS: Final = 120.0
"""How long IPVS counts a closed TCP connection (TIME_WAIT in ip_vs_proto_tcp.c)."""
_UNWEIGHTED: Final = frozenset({"rr", "lc"})
_COUNTING: Final = frozenset({"wlc", "lc", "twos"})
_STAYS_WARM: Final = frozenset({Reason.SUSPECT, Reason.FAR})
"""The backend has not restarted if it is out only for these reasons."""


class SlowStarts:
    """The slow starts of one table. ``now`` is None until the caller sets it, and nothing starts slowly until then."""

    def __init__(self) -> None:
        self.now: float | None = None
        self.due: dict[VIPKey, float] = {}
        """When each VIP has to be resolved again."""
        self._began: dict[VIPKey, dict[BackendKey, float]] = {}

    def forget(self, key: VIPKey) -> None:
        self._began.pop(key, None)
        self.due.pop(key, None)

    def apply(self, resolution: Resolution, own_addresses: frozenset[str], *, is_running: bool) -> Resolution:
        """Scale the weights of a resolution. ``is_running``: whether the VIP may have been served before this call."""
        vip, now = resolution.vip, self.now
        seconds, scheduler = vip.settings.slow_start_seconds, vip.settings.scheduler
        if not seconds or now is None:
            self.forget(vip.key)
            return resolution
        began = self._note(resolution, now, is_running=is_running)
        steps: dict[BackendKey, int] = {}
        due = inf
        for backend in vip.backends:
            start = began.get(backend.key, -inf)
            # Backends that began together change together, although the caller may wake a moment early or late for one.
            later = (
                [at for step in range(1, STEPS) if (at := start + seconds * step / (STEPS - 1)) > now]
                if now < start + seconds
                else []
            )
            if later:
                steps[place_of_backend(vip, backend, own_addresses)] = STEPS - len(later)
            level_at = start + seconds + (LEVELLING_SECONDS if scheduler in _COUNTING else 0)
            due = min(due, *later, level_at if level_at > now else inf)
        if due == inf:
            self.due.pop(vip.key, None)
            return resolution
        self.due[vip.key] = due

        def scaled(row: Destination) -> Destination:
            weight = min(row.weight, 1) if scheduler in _UNWEIGHTED else row.weight
            return replace(row, weight=weight * steps.get(BackendKey(row.address, row.port), STEPS) if steps else weight)

        in_turn = replace(vip.settings, scheduler="wrr")
        services = tuple((in_turn.service(service.key), tuple(map(scaled, rows))) for service, rows in resolution.services)
        return replace(resolution, services=services)

    def _note(self, resolution: Resolution, now: float, *, is_running: bool) -> dict[BackendKey, float]:
        """Record since when each backend has been in use."""
        key = resolution.vip.key
        before = self._began.get(key, {})
        new_since = -inf if is_running and key not in self._began else now
        out = {exclusion.backend: exclusion.reason for exclusion in resolution.exclusions}
        self._began[key] = {
            backend.key: before.get(backend.key, new_since)
            for backend in resolution.vip.backends
            if backend.key not in out or out[backend.key] in _STAYS_WARM
        }
        return self._began[key]
