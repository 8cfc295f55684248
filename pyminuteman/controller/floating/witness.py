"""Whether this node's own link to the LAN works. Pure.

A node that is cut off hears no holder either. If it took the address, it would come back as a rival. So it asks the gateway
too.
"""

from __future__ import annotations

from math import inf
from typing import Final

_SILENCE_SECONDS: Final = 1.6
"""A holder with clients or standbys hears something at least once a second."""
_MEMORY_SECONDS: Final = 3.0
"""Two holders find each other within about a second of the link's return."""
_MISSES: Final = 2
_MISSES_OUT_OF_ORDER: Final = 3
"""The first may date from a failure of the link, and the second may be a lost packet."""


class Witness:
    """What the gateway and other traffic say about the link.

    Attributes:
        address: The gateway's; None if there is none.
        asked_at: When the gateway was last asked.
    """

    def __init__(self, address: str | None, now: float) -> None:
        self.address = address
        self.asked_at = -inf
        self._misses = 0
        self._misses_with_link = 0
        self._linked_at = -inf
        self._heard_at = now
        self._cut_off_at = -inf

    @property
    def is_needed(self) -> bool:
        """Whether total silence means that this node is cut off. Without a gateway that works, it may simply be alone."""
        return self.address is not None and self._misses_with_link < _MISSES_OUT_OF_ORDER

    @property
    def is_awaited(self) -> bool:
        """Whether the last question to the gateway is unanswered."""
        return self._misses > 0

    def note_question(self, now: float) -> None:
        self.asked_at = now
        self._misses += 1

    def note_answer(self, now: float) -> None:
        self.note_traffic(now)
        self._misses = self._misses_with_link = 0

    def note_other_answer(self, now: float) -> None:
        """Another machine has answered. If the gateway keeps failing to, its silence says nothing about the link."""
        if self.is_awaited and self._linked_at < self.asked_at:
            self._misses_with_link += 1
        self._linked_at = now

    def note_doubt(self, now: float) -> None:
        """Nobody at all has answered a series of questions."""
        self._cut_off_at = now

    def note_traffic(self, now: float) -> None:
        """Anything has arrived on the device."""
        if self._is_cut_off(now):
            self._cut_off_at = now
        self._heard_at = now

    def was_cut_off(self, now: float) -> bool:
        """Whether the link has failed lately. Only a holder asks often enough to tell."""
        return self._is_cut_off(now) or now - self._cut_off_at < _MEMORY_SECONDS

    def is_deaf(self, now: float) -> bool:
        return now - self._heard_at > _SILENCE_SECONDS

    def _is_cut_off(self, now: float) -> bool:
        if self.is_needed and self._misses >= _MISSES:
            return True
        return self.is_deaf(now)
