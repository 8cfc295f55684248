"""A VIP's state in one word. Pure."""

from __future__ import annotations

from typing import Final

from pyminuteman.vips.resolution import Reason, Resolution

STANDING_BY: Final = frozenset({Reason.BACKUP, Reason.FAR})
_NOT_WANTED: Final = frozenset({Reason.SOURCE, Reason.HALTED})
INTENDED_REASONS: Final = {
    *_NOT_WANTED,
    *STANDING_BY,
    Reason.OPERATOR,
    Reason.DRAINED,
    Reason.DUPLICATE,
    Reason.OTHER_FAMILY,
    Reason.NO_ADDRESS,
}
"""Reasons for exclusion that are not failures. Names without an address are reported among the node's problems."""


def vip_state(resolution: Resolution) -> str:
    """``in``, ``partial``, ``degraded``, ``out`` or ``empty``: see :class:`pyminuteman.api.schema.VIP`."""
    reasons = {exclusion.reason for exclusion in resolution.exclusions}
    if len(resolution.exclusions) == len(resolution.vip.backends):
        return "empty" if reasons <= _NOT_WANTED else "out"
    if resolution.failed_open or not reasons <= INTENDED_REASONS:
        return "degraded"
    return "partial" if reasons - STANDING_BY else "in"
