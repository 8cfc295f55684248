"""Change tracking for VIPs, so that clients can fetch only differences. Pure.

The desired state reuses the object of an unchanged VIP, so states are compared by identity. Counters (connections, their
outcomes, the time of a health check) are not changes.
"""

from collections.abc import Mapping
from typing import Final

from pyminuteman._util.strings import parse_digits
from pyminuteman.vips.model import VIPKey
from pyminuteman.vips.resolution import Resolution
from pyminuteman.vips.table.sorted_map import differing

_GONE_KEPT: Final = 1000
"""Removed VIPs to remember, in addition to one per current VIP."""


class VIPChanges:
    """Versions of the desired state, from 1, and the version in which each VIP last changed.

    ``life`` distinguishes these versions from those of other runs of the daemon.
    """

    def __init__(self, life: str) -> None:
        self._life = life
        self._known: Mapping[VIPKey, Resolution] = {}
        self._changed: dict[VIPKey, int] = {}
        self._oldest = self._newest = 0

    def update(self, resolutions: Mapping[VIPKey, Resolution]) -> str:
        """Record the current state and return a cursor for :meth:`since`."""
        if resolutions is not self._known:
            old, new = differing(self._known, resolutions)
            self._known, changed = resolutions, old | new
            self._newest += bool(changed)
            self._changed |= dict.fromkeys(changed, self._newest)
            if len(self._changed) > 2 * len(resolutions) + _GONE_KEPT:
                self._changed, self._oldest = {}, self._newest
        return f"{self._life}-{self._newest}"

    def since(self, cursor: str) -> list[VIPKey] | None:
        """The VIPs changed or removed since the cursor; None if it is invalid or too old."""
        life, _, digits = cursor.rpartition("-")
        number = parse_digits(digits, self._newest)
        if life != self._life or number is None or number < self._oldest:
            return None
        return [key for key, at in self._changed.items() if at > number]
