"""A VIP's state in one word. Pure."""

from __future__ import annotations

from typing import Final

from pyminuteman.vips.resolution import Exclusion, Reason, Resolution

_STANDING_BY: Final = frozenset({Reason.BACKUP, Reason.FAR})
_NOT_WANTED: Final = frozenset({Reason.SOURCE, Reason.HALTED})
_INTENDED: Final = {
    *_NOT_WANTED,
    *_STANDING_BY,
    Reason.OPERATOR,
    Reason.DRAINED,
    Reason.UNCHECKED,
    Reason.DUPLICATE,
    Reason.OTHER_FAMILY,
    Reason.NO_ADDRESS,
}
"""Reasons for exclusion that are not failures. Names without an address are reported among the node's problems."""


def is_failure(exclusion: Exclusion) -> bool:
    """Whether a backend is out although it should take connections."""
    return exclusion.reason not in _INTENDED and not exclusion.has_other_role


def vip_state(resolution: Resolution) -> str:
    """``in``, ``partial``, ``degraded``, ``out`` or ``empty``: see :class:`pyminuteman.api.schema.VIP`."""
    reasons = {exclusion.reason for exclusion in resolution.exclusions}
    if len(resolution.exclusions) == len(resolution.vip.backends):
        return "empty" if reasons <= _NOT_WANTED else "out"
    if resolution.failed_open or any(map(is_failure, resolution.exclusions)):
        return "degraded"
    return "partial" if reasons - _STANDING_BY else "in"
