"""Tells a node which instances Consul knows to be out of service, so that their removal is not held back. Pure.

An instance that merely vanishes looks like a fault of the registry. So a critical one is first listed as halted, with weight 0.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from math import inf
from typing import Final

from pyminuteman.sources.consul.answers import VisibleInstances
from pyminuteman.vips.model import VIP

_LISTED_SECONDS: Final = 30.0
"""Long enough for every node to apply it, even one that has just started."""
_BRIEFLY_SECONDS: Final = 2.0
"""A drain begins only with the removal, and whoever sets a short one wants clients to leave a demoted server soon."""


class HaltedInstances:
    """Leaves out the instances that have been halted for a while. ``due`` is when the next one goes."""

    def __init__(self) -> None:
        self._ends: dict[str, float] = {}
        self.due = inf

    def prune(self, services: Mapping[str, VisibleInstances], last: Iterable[VIP], now: float) -> dict[str, VisibleInstances]:
        hurried = {vip.principal for vip in last if 0 < vip.settings.drain_seconds < _LISTED_SECONDS}  # 0 means unset
        ends: dict[str, float] = {}
        pruned: dict[str, VisibleInstances] = {}
        for name, service in services.items():
            halted = [instance for instance in service.instances if instance.is_halted]
            seconds = _BRIEFLY_SECONDS if name in hurried else _LISTED_SECONDS
            ends |= {instance.where: self._ends.get(instance.where, now + seconds) for instance in halted}
            # The halted ones come last, because the first instance decides a setting on which they disagree.
            listed = [instance for instance in service.instances if not instance.is_halted]
            listed += [instance for instance in halted if ends[instance.where] > now]
            pruned[name] = replace(service, instances=tuple(listed))
        self._ends = ends
        self.due = min((end for end in ends.values() if end > now), default=inf)
        return pruned
