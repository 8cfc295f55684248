"""A bounded history of the services' traffic rates. Pure.

The rates are computed from counters, because the kernel's own are whole numbers: they show 0 for a quiet service.

A sample takes 8 bytes per service, in two arrays. Consecutive samples share their list of services while it is unchanged.
"""

from array import array
from collections import deque
from collections.abc import Mapping
from itertools import islice
from math import inf
from typing import Final, NamedTuple

from pyminuteman.ipvs.service import ServiceKey
from pyminuteman.ipvs.statistics import Counters

SAMPLES: Final = 90
INTERVAL_SECONDS: Final = 10.0
"""Fifteen minutes in all."""
SERVICES_MAX: Final = 10_000


class TrafficSample(NamedTuple):
    """The rates since the reading before; not to be changed."""

    at: float
    """Unix time."""
    services: tuple[ServiceKey, ...]
    connections: array[float]
    """Connections per second, by service."""
    bytes: array[float]
    """Bytes per second in both directions, by service."""
    left_out: int = 0
    """The number of services over the limit."""


class TrafficHistory:
    """The last ``samples`` samples, each covering up to ``services_max`` services."""

    def __init__(self, samples: int = SAMPLES, services_max: int = SERVICES_MAX) -> None:
        self._samples: deque[TrafficSample] = deque(maxlen=samples)
        self._services_max = services_max
        self._read_at = inf
        self._totals: dict[ServiceKey, tuple[int, int]] = {}

    def add(self, counters: Mapping[ServiceKey, Counters], at: float) -> None:
        """Record a reading at Unix time ``at``. A service has rates from its second reading on."""
        before, seconds = self._totals, at - self._read_at
        kept = islice(counters.items(), self._services_max)
        self._totals = {key: (row.connections, row.in_bytes + row.out_bytes) for key, row in kept}
        self._read_at = at
        if seconds <= 0:  # this is the first reading, or the clock was set back
            return
        services = tuple(key for key in self._totals if key in before)
        if self._samples and self._samples[-1].services == services:
            services = self._samples[-1].services
        connections = array("f", (_increase(before[key][0], self._totals[key][0]) / seconds for key in services))
        volume = array("f", (_increase(before[key][1], self._totals[key][1]) / seconds for key in services))
        self._samples.append(TrafficSample(at, services, connections, volume, len(counters) - len(self._totals)))

    @property
    def samples(self) -> tuple[TrafficSample, ...]:
        """The oldest first."""
        return tuple(self._samples)


def _increase(before: int, after: int) -> int:
    return after - before if after >= before else after  # a counter that has fallen was zeroed
