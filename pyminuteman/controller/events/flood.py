"""Keeps a mass failure from flooding the log. Pure.

Of each kind and level, the first ten lines in five seconds are logged. The others become debug output, and one line counts
them.
"""

import logging
from dataclasses import dataclass, field
from math import inf
from typing import Final

from pyminuteman._util.strings import abbreviate, counted
from pyminuteman.vips.model import VIPKey

LINES_MAX: Final = 10
WINDOW_SECONDS: Final = 5.0
_SUMMARIES: Final = {
    "backend_out": "{count:,} more backends have gone out, behind {vips}. 'minuteman backends --out' lists them",
    "backend_in": "{count:,} more backends are back, behind {vips}",
    "failed_open": "{vips} have no working backend either. 'minuteman vips list' shows them as down",
}


@dataclass(slots=True)
class _Window:
    ends_at: float
    lines: int = 0
    vips: dict[VIPKey, None] = field(default_factory=dict)
    """Those of the lines beyond the limit."""


class FloodLimit:
    """The lines about backends that have been logged lately."""

    def __init__(self) -> None:
        self._windows: dict[tuple[str, int], _Window] = {}

    @property
    def due(self) -> float:
        """When :meth:`take_summaries` will have a line."""
        return min((window.ends_at for window in self._windows.values() if window.vips), default=inf)

    def level_for(self, kind: str, level: int, vip: VIPKey, now: float) -> int:
        """Count a line, and return the level at which to log it."""
        if kind not in _SUMMARIES:
            return level
        window = self._windows.get((kind, level))
        if window is None or (now >= window.ends_at and not window.vips):
            window = self._windows[kind, level] = _Window(now + WINDOW_SECONDS)
        window.lines += 1
        if window.lines <= LINES_MAX:
            return level
        window.vips[vip] = None
        return logging.DEBUG

    def take_summaries(self, now: float) -> list[tuple[str, int, str]]:
        """Kind, level and text for each window that has ended."""
        summaries = []
        for (kind, level), window in list(self._windows.items()):
            if now < window.ends_at or not window.vips:
                continue
            del self._windows[kind, level]
            vips = f"{counted(len(window.vips), 'VIP')} ({abbreviate(list(window.vips))})"
            summaries.append((kind, level, _SUMMARIES[kind].format(count=window.lines - LINES_MAX, vips=vips)))
        return summaries
