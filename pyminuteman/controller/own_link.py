"""OwnLink, which decides whether this host's own link works. Pure.

To a host that is cut off, all others look dead. It must neither take their floating addresses nor reset connections to them.
So the link works only while another machine is heard on it, and the gateway is asked because it may be the only one left.
"""

from math import inf
from typing import Final

_SILENCE_SECONDS: Final = 1.6
"""A holder with clients or standbys hears something at least once a second."""
_MEMORY_SECONDS: Final = 3.0
"""Two holders find each other within about a second of the link's return."""
_MISSES: Final = 2
_MISSES_OUT_OF_ORDER: Final = 3
"""The first may date from a failure of the link, and the second may be a lost packet."""


class OwnLink:
    """What the gateway and other traffic say about the link.

    The link has failed after ``silence_seconds`` without traffic, and is not trusted for ``memory_seconds`` after its return.

    Attributes:
        gateway: The address to which the questions of :meth:`note_question` go; None if there is none.
        asked_at: When the gateway was last asked.
        watched_since: When this object was made.
    """

    def __init__(
        self,
        gateway: str | None,
        now: float,
        *,
        silence_seconds: float = _SILENCE_SECONDS,
        memory_seconds: float = _MEMORY_SECONDS,
    ) -> None:
        self.gateway = gateway
        self.watched_since = now
        self._silence_seconds = silence_seconds
        self._memory_seconds = memory_seconds
        self._first_heard_at: float | None = None
        self.asked_at = -inf
        self._misses = 0
        self._misses_with_link = 0
        self._linked_at = -inf
        self._heard_at = now
        self._cut_off_at = -inf

    @property
    def has_gateway(self) -> bool:
        """Whether total silence means that this node is cut off. Without a gateway that works, it may simply be alone."""
        return self.gateway is not None and self._misses_with_link < _MISSES_OUT_OF_ORDER

    @property
    def awaits_gateway(self) -> bool:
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
        if self.awaits_gateway and self._linked_at < self.asked_at:
            self._misses_with_link += 1
        self._linked_at = now

    def note_doubt(self, now: float) -> None:
        """Nobody at all has answered a series of questions."""
        self._cut_off_at = now

    def note_traffic(self, now: float) -> None:
        """Anything has arrived on the device."""
        self.note_steady_traffic(now, now)

    def note_steady_traffic(self, since: float, until: float) -> None:
        """Another machine was heard all through this time."""
        if self._is_cut_off(since):
            self._cut_off_at = max(self._cut_off_at, since)
        if self._first_heard_at is None:
            self._first_heard_at = since
        self._heard_at = max(self._heard_at, until)

    def has_worked_since(self, at: float) -> bool:
        """Whether the link was known to work at that time, and no failure has been noted since."""
        if self._first_heard_at is None or at < self._first_heard_at:
            return False
        return not self.was_cut_off(at)

    def was_cut_off(self, now: float) -> bool:
        """Whether the link has failed lately. A standby does not ask often enough to tell."""
        return self._is_cut_off(now) or now - self._cut_off_at < self._memory_seconds

    def is_deaf(self, now: float) -> bool:
        return now - self._heard_at > self._silence_seconds

    def _is_cut_off(self, now: float) -> bool:
        if self.has_gateway and self._misses >= _MISSES:
            return True
        return self.is_deaf(now)
