"""Lists critical instances for a short while, so that the guard against large losses knows why they go. Pure.

An instance that merely vanishes looks like a fault of the registry. So a critical one is a halted backend before it goes.
"""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from math import inf
from typing import Final

from pyminuteman.sources.consul.answers import VisibleInstances
from pyminuteman.vips.model import VIP

_BRIEFLY_SECONDS: Final = 2.0
"""Long enough for a running node to apply it. It is short, because the instance's drain begins only with its removal."""
_LONG_SECONDS: Final = 30.0
"""Long enough for a node that is restarting, which would hold a large loss back if it did not learn the reason."""


class HaltedInstances:
    """When each halted instance stops being listed. ``due`` is the next such time."""

    def __init__(self) -> None:
        self._since: dict[str, float] = {}
        self._services: Mapping[str, VisibleInstances] = {}
        self._lost: set[str] = set()
        """The halted instances that have worked until lately."""
        self._first_reading_at = inf
        self.due = inf

    def prune(self, services: Mapping[str, VisibleInstances], last: Iterable[VIP], now: float) -> dict[str, VisibleInstances]:
        self._follow(services, now)
        # A single instance may be a demoted primary, whose clients must leave soon.
        is_large = len(self._lost) > max(1, sum(len(service.working) for service in services.values()))
        hurried = {vip.principal for vip in last if 0 < vip.settings.drain_seconds < _LONG_SECONDS}  # 0 means unset
        self.due = inf
        pruned: dict[str, VisibleInstances] = {}
        for name, service in services.items():
            if not service.halted:
                pruned[name] = service
                continue
            # The halted ones come last, because the first instance decides a setting on which they disagree.
            listed = [instance for instance in service.instances if not instance.is_halted]
            for instance in service.halted:
                if (end := self._end(instance.where, is_large and name not in hurried)) > now:
                    listed.append(instance)
                    self.due = min(self.due, end)
            pruned[name] = replace(service, instances=tuple(listed))
        return pruned

    def _follow(self, services: Mapping[str, VisibleInstances], now: float) -> None:
        self._first_reading_at = min(self._first_reading_at, now)
        since: dict[str, float] = {}
        lost = set(self._lost)
        for name, service in services.items():
            halted = {instance.where: self._since.get(instance.where, now) for instance in service.halted}
            since |= halted
            if name in self._services:
                lost |= self._services[name].working.intersection(halted)
        self._lost = {where for where in since.keys() & lost if now < since[where] + _LONG_SECONDS}
        self._since, self._services = since, dict(services)

    def _end(self, where: str, may_wait: bool) -> float:
        since = self._since[where]
        if since == self._first_reading_at:
            return since + _LONG_SECONDS  # a node that has just started waits for its cluster before it applies anything
        if may_wait and where in self._lost:
            return since + _LONG_SECONDS
        return since + _BRIEFLY_SECONDS
