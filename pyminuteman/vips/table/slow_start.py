"""Gives a new or returning backend a growing share of a VIP's connections. Pure. Times are seconds of a monotonic clock.

Lowering its weight is not enough. ``wlc`` divides a backend's connections by its weight, and counts closed ones too
(ip_vs_dest_conn_overhead), so a newcomer gets every connection until it has caught up. ``rr`` and ``lc`` ignore weights.
So a VIP with ``slow_start`` uses ``wrr``. It does so all the time, because a kernel with several processors refuses connections
while it changes a service's scheduler (ip_vs_edit_service).

A VIP with the flag ``ops`` uses ``wrr`` too, in place of a scheduler that counts connections. The kernel forgets such a
datagram as soon as it has sent it, so all counts stay 0, and the same backend would win every time.
"""

from collections.abc import Iterable
from dataclasses import replace
from math import inf
from typing import Final

from pyminuteman.ipvs.destination import Destination
from pyminuteman.ipvs.service import ServiceFlags
from pyminuteman.vips.choosing.places import place_of_backend
from pyminuteman.vips.model import BackendKey, VIPKey, VIPSettings
from pyminuteman.vips.resolution import Reason, Resolution

STEPS: Final = 10
"""All weights are multiplied by this. A finer scale would make ``wrr`` send the newcomer its share in rarer, longer bursts."""
_UNWEIGHTED: Final = frozenset({"rr", "lc"})
_COUNTING: Final = frozenset({"wlc", "lc", "sed", "nq"})
"""They choose by connections alone. ``twos`` draws lots, and the others are meant to keep to one backend."""
_STAYS_WARM: Final = frozenset({Reason.SUSPECT, Reason.FAR, Reason.LAGGING})
"""The backend need not have restarted if it is out only for these reasons."""


def kernel_scheduler(settings: VIPSettings) -> str:
    """The scheduler that the kernel has for a VIP with these settings."""
    if settings.slow_start_seconds:
        return "wrr"
    if settings.scheduler not in _COUNTING:
        return settings.scheduler
    return "wrr" if settings.flags & ServiceFlags.ONE_PACKET else settings.scheduler


def full_weight(weight: int, percent: int | None) -> int:
    """Undo the scaling of a weight in a VIP that has a slow start under way. ``percent`` is None for the other backends."""
    return weight * 100 // (STEPS * (percent or 100))


class SlowStarts:
    """The slow starts of one table. ``now`` is None until the caller sets it, and nothing starts slowly until then.

    The scheduler is ``wrr`` even then, so that a single ``vips apply`` writes the same table as the daemon.
    """

    def __init__(self) -> None:
        self.now: float | None = None
        self.due: dict[VIPKey, float] = {}
        """When each VIP has to be resolved again."""
        self._began: dict[VIPKey, dict[BackendKey, float]] = {}

    def forget(self, key: VIPKey) -> None:
        self._began.pop(key, None)
        self.due.pop(key, None)

    def note_warm(self, key: VIPKey, backends: Iterable[BackendKey]) -> None:
        """Spare these backends a slow start, because the kernel has had them all along."""
        self._began.setdefault(key, {}).update(dict.fromkeys(backends, -inf))

    def apply(self, resolution: Resolution, own_addresses: frozenset[str], *, is_running: bool) -> Resolution:
        """Scale the weights of a resolution. ``is_running``: whether the VIP may have been served before this call."""
        vip = resolution.vip
        steps: dict[BackendKey, int] = {}
        if not vip.settings.slow_start_seconds:
            self.forget(vip.key)
            if kernel_scheduler(vip.settings) == vip.settings.scheduler:
                return resolution
        elif self.now is not None:
            steps = self._advance(resolution, self.now, is_running=is_running)
        at_place = {
            place_of_backend(vip, backend, own_addresses): steps[backend.key]
            for backend in vip.backends
            if backend.key in steps
        }

        def scaled(row: Destination) -> Destination:
            weight = row.weight
            if vip.settings.scheduler in _UNWEIGHTED:  # wrr must give equal shares, as they would
                weight = min(weight, 1)
            if steps:
                weight *= at_place.get(BackendKey(row.address, row.port), STEPS)
            return row if weight == row.weight else replace(row, weight=weight)

        in_turn = replace(vip.settings, scheduler=kernel_scheduler(vip.settings))
        services = tuple((in_turn.service(service.key), tuple(map(scaled, rows))) for service, rows in resolution.services)
        percents = tuple((backend, 100 * step // STEPS) for backend, step in steps.items())
        return replace(resolution, services=services, slow_starts=percents)

    def _advance(self, resolution: Resolution, now: float, *, is_running: bool) -> dict[BackendKey, int]:
        """Return the step that each backend in a slow start has reached, and set the time of the next step."""
        vip, seconds = resolution.vip, resolution.vip.settings.slow_start_seconds
        out = {exclusion.backend for exclusion in resolution.exclusions}
        steps: dict[BackendKey, int] = {}
        due = inf
        for backend, start in self._note(resolution, now, is_running=is_running).items():
            if backend in out:  # it has no weight to scale, and its return resolves the VIP again
                continue
            if now >= start + seconds:
                continue
            # Backends that began together change together, although the caller may wake a moment early or late for one.
            later = [at for step in range(1, STEPS - 1) if (at := start + seconds * step / (STEPS - 1)) > now]
            later.append(start + seconds)
            steps[backend] = STEPS - len(later)
            due = min(due, later[0])
        if steps:
            self.due[vip.key] = due
        else:
            self.due.pop(vip.key, None)
        return steps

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
