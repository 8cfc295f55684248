"""A bounded history of the services' traffic rates. Pure.

A sample takes 8 bytes per service, in two arrays. Consecutive samples share their list of services while it is unchanged.
"""

from __future__ import annotations

from array import array
from collections import deque
from collections.abc import Mapping
from itertools import islice
from typing import Final, NamedTuple

from pyminuteman.ipvs.service import ServiceKey
from pyminuteman.ipvs.statistics import Rates

SAMPLES: Final = 90
INTERVAL_SECONDS: Final = 10.0
"""Fifteen minutes in all."""
SERVICES_MAX: Final = 10_000


class TrafficSample(NamedTuple):
    """The rates of one moment; not to be changed."""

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

    def add(self, rates: Mapping[ServiceKey, Rates], at: float) -> None:
        """Record the rates at Unix time ``at``."""
        services = tuple(islice(rates, self._services_max))
        if self._samples and self._samples[-1].services == services:
            services = self._samples[-1].services
        shown = [rates[key] for key in services]
        connections = array("f", (rate.connections for rate in shown))
        volume = array("f", (rate.in_bytes + rate.out_bytes for rate in shown))
        self._samples.append(TrafficSample(at, services, connections, volume, len(rates) - len(services)))

    @property
    def samples(self) -> tuple[TrafficSample, ...]:
        """The oldest first."""
        return tuple(self._samples)
