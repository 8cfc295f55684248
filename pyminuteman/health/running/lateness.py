"""Tells checks that stay behind their interval from those that a stall or a start has delayed. Pure."""

from collections.abc import Hashable, Iterable
from typing import Final

_DELAY_FRACTION: Final = 0.25
"""A start is late after this part of the interval. A fifth of the checks are then not made."""
_DELAY_MIN_SECONDS: Final = 0.05
_STARTS: Final = 3
"""One stall delays only one start of each check, however long it is."""
_LASTING_SECONDS: Final = 5.0
_STARVED_SECONDS: Final = 10.0


def delay_max(interval_seconds: float) -> float:
    """How many seconds after its time a check may start without being late."""
    return max(_DELAY_MIN_SECONDS, interval_seconds * _DELAY_FRACTION)


class Lateness[T: Hashable]:
    """The checks that run late. Times are seconds of a monotonic clock."""

    def __init__(self) -> None:
        self._streaks: dict[T, tuple[int, float]] = {}
        """The late starts in a row, and the time of the first."""
        self._late: set[T] = set()

    def note_start(self, check: T, delay_seconds: float, interval_seconds: float, now: float) -> None:
        if delay_seconds <= delay_max(interval_seconds):
            if self._streaks:
                self.forget(check)
            return
        starts, since = self._streaks.get(check, (0, now))
        self._streaks[check] = starts + 1, since
        if starts + 1 >= _STARTS and now - since >= _LASTING_SECONDS:
            self._late.add(check)

    def is_behind(self, check: T) -> bool:
        """Whether its last start was late."""
        return check in self._streaks

    def forget(self, check: T) -> None:
        self._streaks.pop(check, None)
        self._late.discard(check)

    def count(self, waiting: Iterable[tuple[T, float]], now: float) -> int:
        """How many start late again and again, or do not get to start. ``waiting`` says since when, the oldest first."""
        starved = 0
        for check, since in waiting:
            if now - since < _STARVED_SECONDS:
                break
            starved += check not in self._late
        return len(self._late) + starved
