"""Backends that fail their source's health check, as an unhealthy container does. Pure.

A source lists such a backend as a halted backup with a weight. If a VIP has nothing better, it uses the half of them that was
healthy last: one that failed while the others passed is broken, whereas the check may be wrong about the last ones.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from pyminuteman.vips.choice import Choice
from pyminuteman.vips.model import VIP, Backend, BackendKey

FailureOrder = Mapping[BackendKey, int]
"""A number for a backend, which is greater for a later failure. It is 0 or missing if this node has not seen it work."""


def is_unhealthy(backend: Backend) -> bool:
    """Whether it fails its source's health check."""
    return backend.is_halted and backend.backup and backend.weight > 0


def order_at_start(vip: VIP, in_use: Iterable[BackendKey]) -> FailureOrder:
    """The order of failures after a restart: the backends that the kernel had in use were healthy last."""
    if not any(map(is_unhealthy, vip.backends)):
        return {}
    return dict.fromkeys(in_use, 1)


def order_after(order: FailureOrder, before: VIP, vip: VIP) -> FailureOrder:
    """The order of failures once a VIP has changed."""
    unhealthy = [backend.key for backend in vip.backends if is_unhealthy(backend)]
    if not unhealthy:
        return {}
    worked = {backend.key for backend in before.backends if backend.weight and not backend.is_halted}
    latest = max(order.values(), default=0) + 1
    return {key: latest if key in worked else order.get(key, 0) for key in unhealthy}


def healthy_last(choice: Choice, order: FailureOrder) -> Choice:
    """Narrow a choice of only unhealthy backends to their later half, rounded up. Those that failed together stay together."""
    if not choice.used:
        return choice
    if not all(is_unhealthy(candidate.backend) for candidate in choice.used):
        return choice
    places = sorted(order.get(candidate.backend.key, 0) for candidate in choice.used)
    middle = places[len(places) // 2]
    return choice._replace(used=[candidate for candidate in choice.used if order.get(candidate.backend.key, 0) >= middle])
