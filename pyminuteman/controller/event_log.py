"""The event log: a ring of numbered events for the API, the page and the log.

Emitting never blocks. A slow reader can see from the numbers what it missed.
"""

from __future__ import annotations

import logging
import secrets
import time
from collections import Counter, deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from itertools import islice
from typing import Any, Final

import trio

EVENTS_KEPT: Final = 2000
"""Enough for a day of a quiet cluster, or some minutes of mass failures."""

KINDS: Final = (
    "member_up",
    "member_suspect",
    "member_unheard",
    "member_down",
    "member_left",
    "member_updated",
    "isolated",
    "conflict",
    "partition",
    "stall",
    "vip_added",
    "vip_removed",
    "backend_out",
    "backend_in",
    "failed_open",
    "second_chance",
    "refused",
    "source_failing",
    "source_stale",
    "source_good",
    "sync",
    "sync_failed",
    "held_back",
    "foreign",
    "drained",
    "undrained",
    "weight",
    "reload",
    "host",
    "namespace",
)
"""All event kinds, for clients that subscribe by kind."""

Emit = Callable[[str, str, Mapping[str, Any]], object]
"""An event callback: kind, text, data."""

_log = logging.getLogger("pyminuteman.daemon")


@dataclass(frozen=True, slots=True)
class Event:
    """A logged event. ``id`` counts from 1, ``time`` is in seconds of the epoch, ``data`` holds plain values only."""

    id: int
    time: float
    kind: str
    text: str
    data: Mapping[str, Any] = field(default_factory=dict)


class EventLog:
    """A ring buffer of the last ``kept`` events, at least 1. For use in one trio loop.

    ``life`` identifies this run of the process, so that clients can detect event numbers from an earlier one.
    """

    def __init__(
        self,
        kept: int = EVENTS_KEPT,
        *,
        clock: Callable[[], float] = time.time,  # noqa: TID251 - shown to people
        life: str = "",
    ) -> None:
        self.life = life or secrets.token_hex(8)
        self._events: deque[Event] = deque(maxlen=kept)
        self._clock = clock
        self._newest = 0
        self._waiting = trio.lowlevel.ParkingLot()
        self.counts: Counter[str] = Counter()

    @property
    def oldest(self) -> int:
        """Number of the oldest event that is kept; 0 when there is none."""
        return self._events[0].id if self._events else 0

    @property
    def newest(self) -> int:
        """Number of the newest event; 0 when there was none yet."""
        return self._newest

    def emit(self, kind: str, text: str, data: Mapping[str, Any] | None = None, at: float | None = None) -> Event:
        """Add an event. ``at`` is in seconds of the epoch; None means now."""
        if kind not in KINDS:
            raise ValueError(f"{kind!r} is not an event kind")
        assert not self._events or self._events[-1].id == self._newest, "numbers have no gaps: readers find their place by them"
        self._newest += 1
        event = Event(self._newest, self._clock() if at is None else at, kind, text, dict(data or {}))
        self._events.append(event)
        self.counts[kind] += 1
        self._waiting.unpark_all()
        _log.info("%s: %s", kind, text, extra={"event": kind})
        return event

    def since(self, number: int) -> list[Event]:
        """The kept events with a higher number, oldest first."""
        skip = max(0, number - self.oldest + 1) if self._events else 0
        return list(islice(self._events, skip, None))

    def wake_readers(self) -> None:
        """Have those who wait ask their ``until`` again."""
        self._waiting.unpark_all()

    async def wait_beyond(self, number: int, until: Callable[[], bool] = lambda: False) -> None:
        await trio.lowlevel.checkpoint()
        while self._newest <= number and not until():
            await self._waiting.park()
