"""From the requests of one lane to its figures. No clock and no socket."""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from math import floor
from typing import Any, NamedTuple

from benchmarks.failures.layout import SLOW_SECONDS

LAST_SECONDS = 3.0
"""Failures went on to the end if a request failed that began within this time of it."""


@dataclass
class Request:
    port: int
    """The client's, which no other request of the run has."""
    began: float
    ended: float = 0.0
    accepted: bool = False
    """Whether a backend's kernel completed the handshake."""
    error: str | None = None
    by_newcomer: bool = False
    """Whether the backend that joined has answered it."""


class Round(NamedTuple):
    """One ARP question for an address, and the machines that answered it."""

    asked: float
    macs: set[str]


def tally(requests: Sequence[Request], fault: float, end: float) -> dict[str, Any]:
    """Counts the requests that were open at the fault, or began between it and the end."""
    counted = [request for request in requests if request.ended >= fault and request.began <= end]
    failed = [request for request in counted if request.error]
    final = [request for request in counted if request.began > end - LAST_SECONDS]
    last = max((request.began for request in failed), default=None)
    slowest = max((request.ended - request.began for request in counted if not request.error), default=None)
    return {
        "requests": len(counted),
        "failed_attempts": sum(not request.accepted for request in failed),
        "failed_accepted": sum(request.accepted for request in failed),
        "slow": sum(not request.error and request.ended - request.began > SLOW_SECONDS for request in counted),
        "slowest_seconds": None if slowest is None else round(slowest, 3),
        "errors": dict(Counter(request.error for request in failed)),
        "last_failure_seconds": None if last is None else round(max(0.0, last - fault), 1),
        "to_the_end": last is not None and last > max(fault, end - LAST_SECONDS),
        "stopped_serving": bool(final) and all(request.error for request in final),
        "failed_before": sum(bool(request.error) and request.ended < fault for request in requests),
    }


def outage(requests: Sequence[Request], fault: float, end: float) -> float:
    """The longest time between two answers, from the last one before the fault.

    If they never resume, it lasts until the end.
    """
    answers = sorted(request.ended for request in requests if not request.error)
    first = max((at for at in answers if at <= fault), default=fault)
    times = [first, *(at for at in answers if fault < at < end), end]
    return round(max(later - earlier for earlier, later in pairwise(times)), 3)


def survivors(answered: Mapping[int, float], end: float) -> int:
    """How many held connections still got answers at the end. One whose server is gone may hang, and never be reset."""
    return sum(at > end - LAST_SECONDS for at in answered.values())


def holders(rounds: Sequence[Round], victim: str, fault: float) -> dict[str, Any]:
    """Who answered for an address. `victim` is the MAC address of the host that the fault hit."""
    before = [asking.macs for asking in rounds if asking.asked < fault]
    after = [asking.macs for asking in rounds if asking.asked >= fault]
    return {
        "hit_the_holder": set().union(*before) == {victim},
        "most_holders": max(map(len, after)),
        "last_holders": len(after[-1]),
        "moved": any(macs - {victim} for macs in after),
    }


def by_second(requests: Sequence[Request], joined: float, seconds: int) -> dict[str, Any]:
    """Counts the answers, and the newcomer's among them, by the second after `joined` in which their request began."""
    answers = [(floor(request.began - joined), request.by_newcomer) for request in requests if not request.error]
    of_all, of_newcomer = Counter(second for second, _ in answers), Counter(second for second, is_new in answers if is_new)
    return {
        "answered": [of_all[second] for second in range(seconds)],
        "by_newcomer": [of_newcomer[second] for second in range(seconds)],
        "failed": len(requests) - len(answers),
    }
