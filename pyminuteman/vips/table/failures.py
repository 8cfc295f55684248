"""Which backends of a resolved VIP fail, and whether the VIP is down. Pure.

A backend *fails* if it should take connections and does not work. That includes one that stays in use only because its VIP has
no other. A backend that is drained, stands by or waits for its first check neither fails nor works.
"""

from dataclasses import replace
from enum import StrEnum
from typing import Final

from pyminuteman.vips.choosing.standing import Finding
from pyminuteman.vips.model import BackendKey
from pyminuteman.vips.resolution import Exclusion, Reason, Resolution

_INTENDED: Final = frozenset(
    {
        Reason.SOURCE,
        Reason.HALTED,
        Reason.BACKUP,
        Reason.FAR,
        Reason.OPERATOR,
        Reason.DRAINED,
        Reason.UNCHECKED,
        Reason.DUPLICATE,
        Reason.OTHER_FAMILY,
        Reason.NO_ADDRESS,
    }
)
"""Reasons for exclusion that are not failures. Names without an address are reported among the node's problems."""
_FOUND: Final = frozenset({Reason.UNHEALTHY, Reason.EJECTED, Reason.NEVER_ANSWERED})
"""The reasons that a check or a probe has words for. A drain, say, is not explained by a check that fails as well."""


class Outage(StrEnum):
    """How a VIP lacks a working backend."""

    FAILED_OPEN = "failed_open"
    """All its backends fail, and it goes on using them."""
    DOWN = "down"
    """Its backends fail, and it refuses its clients."""
    EMPTY = "empty"
    """It refuses its clients, perhaps on purpose: it has no backend, or all are drained or not ready."""


def is_failure(exclusion: Exclusion) -> bool:
    """Whether a backend is out although it should take connections."""
    return not _is_intended(exclusion) and not exclusion.has_other_role


def words_for(reason: Reason, finding: Finding) -> str:
    """What a backend's finding adds to a reason; empty if nothing."""
    return finding.words if reason in _FOUND else ""


def explained(exclusion: Exclusion, finding: Finding) -> Exclusion:
    """An exclusion whose detail begins with those words."""
    words = words_for(exclusion.reason, finding)
    return replace(exclusion, detail="; ".join(filter(None, (words, exclusion.detail)))) if words else exclusion


def _is_intended(exclusion: Exclusion) -> bool:
    return exclusion.reason in _INTENDED or exclusion.is_unwanted


def failing(resolution: Resolution) -> dict[BackendKey, Reason]:
    """The backends that fail, each with the reason."""
    found = {exclusion.backend: exclusion.reason for exclusion in resolution.exclusions if is_failure(exclusion)}
    return found | _kept_in_use(resolution)


def count_working(resolution: Resolution) -> int:
    """The number of backends that take connections and do not fail."""
    return len(resolution.vip.backends) - len(resolution.exclusions) - len(_kept_in_use(resolution))


def _kept_in_use(resolution: Resolution) -> dict[BackendKey, Reason]:
    if not resolution.failed_open:
        return {}
    # A name may fail open in only one of its address families.
    reasons = {failure.service.family: failure.reason for failure in resolution.failed_open}
    out = {exclusion.backend for exclusion in resolution.exclusions}
    used = [backend for backend in resolution.vip.backends if backend.key not in out]
    return {backend.key: reasons[backend.family] for backend in used if backend.family in reasons}


def outage(resolution: Resolution) -> Outage | None:
    """None if the VIP has a working backend."""
    if resolution.failed_open:
        return Outage.FAILED_OPEN
    if len(resolution.exclusions) < len(resolution.vip.backends):
        return None
    for exclusion in resolution.exclusions:
        if not _is_intended(exclusion):  # here even another role is a failure: a database has no primary
            return Outage.DOWN
    return Outage.EMPTY
