"""Tells a node which instances Consul knows to be out of service, so that their removal is not held back. Pure.

An instance that merely vanishes looks like a fault of the registry. So a critical one is first listed as halted, with weight 0.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from math import inf
from typing import Final

from pyminuteman.sources.consul.answers import VisibleInstances

_LISTED_SECONDS: Final = 2.0
"""Long enough for a running node to apply it. It is short, because the instance's drain begins only with its removal."""
_AT_START_SECONDS: Final = 30.0
"""For those of the first reading. A node that has just started waits for its cluster before it applies anything."""


class HaltedInstances:
    """Leaves out the instances that have been halted for a while. ``due`` is when the next one goes."""

    def __init__(self) -> None:
        self._ends: dict[str, float] = {}
        self._seconds = _AT_START_SECONDS
        self.due = inf

    def prune(self, services: Mapping[str, VisibleInstances], now: float) -> dict[str, VisibleInstances]:
        ends: dict[str, float] = {}
        pruned: dict[str, VisibleInstances] = {}
        for name, service in services.items():
            halted = [instance for instance in service.instances if instance.is_halted]
            ends |= {instance.where: self._ends.get(instance.where, now + self._seconds) for instance in halted}
            # The halted ones come last, because the first instance decides a setting on which they disagree.
            listed = [instance for instance in service.instances if not instance.is_halted]
            listed += [instance for instance in halted if ends[instance.where] > now]
            pruned[name] = replace(service, instances=tuple(listed))
        self._ends, self._seconds = ends, _LISTED_SECONDS
        self.due = min((end for end in ends.values() if end > now), default=inf)
        return pruned
