"""A VIP's state in one word. Pure."""

from typing import Final

from pyminuteman.vips.resolution import Reason, Resolution
from pyminuteman.vips.table.failures import is_failure as is_failure

_STANDING_BY: Final = frozenset({Reason.BACKUP, Reason.FAR})
_NOT_WANTED: Final = frozenset({Reason.SOURCE, Reason.HALTED})


def vip_state(resolution: Resolution) -> str:
    """``in``, ``partial``, ``degraded``, ``out`` or ``empty``: see :class:`pyminuteman.api.schema.VIP`."""
    reasons = {exclusion.reason for exclusion in resolution.exclusions}
    if len(resolution.exclusions) == len(resolution.vip.backends):
        return "empty" if reasons <= _NOT_WANTED else "out"
    if resolution.failed_open or any(map(is_failure, resolution.exclusions)):
        return "degraded"
    return "partial" if reasons - _STANDING_BY else "in"
