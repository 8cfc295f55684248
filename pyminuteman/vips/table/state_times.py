"""Tracks when each backend last went into or out of service. Pure.

A VIP has one time for all its backends, plus one per backend that has changed since, so a quiet VIP costs one entry.
"""

from collections import deque
from collections.abc import Mapping
from typing import Final, NamedTuple

from pyminuteman._util.pieces import Pieces, at_once
from pyminuteman.vips.model import BackendKey, VIPKey
from pyminuteman.vips.resolution import Resolution
from pyminuteman.vips.table.sorted_map import differing

_MAX_WAITING: Final = 64


class VIPTimes(NamedTuple):
    """The state change times of one VIP, in seconds of the epoch. Immutable."""

    first: float
    """When the VIP was first seen; the time of all backends that are not in ``changed``."""
    changed: Mapping[BackendKey, float] = {}

    def of(self, backend: BackendKey) -> float:
        """When a backend entered its current state."""
        return self.changed.get(backend, self.first)


class StateTimes:
    """State change times of all VIPs. :meth:`note` queues; :meth:`known` and :meth:`catch_up` do the work."""

    def __init__(self) -> None:
        self._seen: Mapping[VIPKey, Resolution] = {}
        self._times: dict[VIPKey, VIPTimes] = {}
        self._waiting: deque[tuple[Mapping[VIPKey, Resolution], float]] = deque()
        self._work: deque[tuple[VIPKey, Resolution | None, Resolution, float]] = deque()

    def note(self, resolutions: Mapping[VIPKey, Resolution], at: float) -> None:
        """Queue the resolutions in effect from ``at``, in seconds of the epoch."""
        self._waiting.append((resolutions, at))
        if len(self._waiting) > _MAX_WAITING:
            at_once(self.catch_up())

    def known(self) -> dict[VIPKey, VIPTimes]:
        at_once(self.catch_up())
        return self._times.copy()

    def catch_up(self) -> Pieces[None]:
        """Process the queue. Another call during a pause continues the same work."""
        while self._waiting or self._work:
            if not self._work:
                resolutions, at = self._waiting.popleft()
                were, are = differing(self._seen, resolutions)
                self._seen = resolutions
                for key in were.keys() - are.keys():
                    del self._times[key]
                self._work.extend((key, were.get(key), resolution, at) for key, resolution in are.items())
            while self._work:
                yield
                if self._work:
                    key, old, new, at = self._work.popleft()
                    self._times[key] = VIPTimes(at) if old is None else _changed(self._times[key], old, new, at)


def _changed(times: VIPTimes, old: Resolution, new: Resolution, at: float) -> VIPTimes:
    was, now = ({exclusion.backend: exclusion.held for exclusion in resolution.exclusions} for resolution in (old, new))
    other = {backend for backend in was.keys() | now.keys() if was.get(backend) != now.get(backend)}
    changed = times.changed
    if old.vip is not new.vip:
        present = {backend.key for backend in new.vip.backends}
        other = (other & present) | (present - {backend.key for backend in old.vip.backends})
        changed = {backend: since for backend, since in changed.items() if backend in present}
    return times._replace(changed={**changed, **dict.fromkeys(other, at)}) if other or changed is not times.changed else times
