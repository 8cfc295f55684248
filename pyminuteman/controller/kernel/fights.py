"""Notices when another program keeps undoing our repairs, so that the two do not spin. Pure."""

from collections import deque
from enum import Enum, auto
from typing import Final

PAUSE_SECONDS: Final = 5.0
"""The time between repairs during a fight."""
_TIMES: Final = 10
_WITHIN_SECONDS: Final = 60.0
_CALM_SECONDS: Final = 3 * PAUSE_SECONDS


class Stage(Enum):
    """What a repair says about a fight."""

    NONE = auto()
    BEGINS = auto()
    GOES_ON = auto()


class Fight:
    """It begins with ten repairs in a minute, and ends when none has been needed for a while."""

    def __init__(self) -> None:
        self._repairs: deque[float] = deque(maxlen=_TIMES)
        self._has_begun = False

    def is_on(self, now: float) -> bool:
        return self._has_begun and now - self._repairs[-1] <= _CALM_SECONDS

    def note_repair(self, now: float) -> Stage:
        if self.is_on(now):
            self._repairs.append(now)
            return Stage.GOES_ON
        if self._has_begun:
            self._repairs.clear()
        self._repairs.append(now)
        self._has_begun = len(self._repairs) == _TIMES and now - self._repairs[0] < _WITHIN_SECONDS
        return Stage.BEGINS if self._has_begun else Stage.NONE
