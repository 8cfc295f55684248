"""Backends that fail their source's health check, as an unhealthy container does. Pure.

A source lists such a backend as a halted backup with a weight. If a VIP has nothing better, it uses those that were
healthy last: one that failed while the others passed is broken, whereas the check may be wrong about the last ones.
"""

from collections.abc import Iterable, Mapping
from math import inf
from typing import Final

from pyminuteman.vips.choosing.choice import Choice
from pyminuteman.vips.model import VIP, Backend, BackendKey

FailureOrder = Mapping[BackendKey, float]
"""When each backend failed. It is minus infinity or missing if this node has not seen it work."""
_APART_SECONDS: Final = 60.0
"""Failures that are further apart have different causes."""
_BEFORE_THE_START: Final = -1e9


def is_unhealthy(backend: Backend) -> bool:
    """Whether it fails its source's health check."""
    return backend.is_halted and backend.backup and backend.weight > 0


def order_at_start(vip: VIP, in_use: Iterable[BackendKey]) -> FailureOrder:
    """The order of failures after a restart: the backends that the kernel had in use were healthy last."""
    halted = [backend for backend in vip.backends if backend.is_halted]
    if not any(map(is_unhealthy, halted)):
        return {}
    return dict.fromkeys(in_use, _BEFORE_THE_START)


def order_after(order: FailureOrder, before: VIP, vip: VIP, now: float) -> FailureOrder:
    """The order of failures once a VIP has changed."""
    unhealthy = [backend.key for backend in vip.backends if is_unhealthy(backend)]
    if not unhealthy:
        return {}
    worked = {backend.key for backend in before.backends if backend.weight and not backend.is_halted}
    return {key: now if key in worked else order.get(key, -inf) for key in unhealthy}


def healthy_last(choice: Choice, order: FailureOrder) -> Choice:
    """Narrow a choice of only unhealthy backends to the later half of the last outage. Those that failed together stay so."""
    if not choice.used:
        return choice
    if not all(is_unhealthy(candidate.backend) for candidate in choice.used):
        return choice
    failed_at = [order.get(candidate.backend.key, -inf) for candidate in choice.used]
    last = _last_outage(sorted(failed_at))
    middle = last[len(last) // 2]
    return choice._replace(used=[candidate for candidate, at in zip(choice.used, failed_at, strict=True) if at >= middle])


def _last_outage(times: list[float]) -> list[float]:
    """The failures after the last long pause."""
    for index in reversed(range(1, len(times))):
        if times[index] > times[index - 1] + _APART_SECONDS:
            return times[index:]
    return times
