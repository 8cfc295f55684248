"""A reader of a node's events."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Self

from pyminuteman.api.schema import Event
from pyminuteman.api.views import event_view, missed_view
from pyminuteman.controller.event_log import EventLog


class EventStream:
    """Events, the oldest first. Read them with ``async for``, or with ``for`` on a blocking node. It ends with the node.

    The node never waits for a reader. One that falls 2,000 events behind gets an event of the kind ``missed`` in their place.
    """

    def __init__(self, log: EventLog, after: int, has_ended: Callable[[], bool]) -> None:
        self._log, self._after, self._has_ended = log, after, has_ended
        self._unread: deque[Event] = deque()
        self._is_closed = False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Event:
        while not self._unread:
            await self._log.wait_beyond(self._after, until=lambda: self._is_closed or self._has_ended())
            events = self._log.since(self._after)
            if self._is_closed or (not events and self._has_ended()):
                raise StopAsyncIteration
            if events:  # unless another task has taken them
                if events[0].id > self._after + 1:
                    self._unread.append(missed_view(self._after + 1, events[0].id - 1, events[0].time))
                self._unread += map(event_view, events)
                self._after = events[-1].id
        return self._unread.popleft()

    def close(self) -> None:
        """End the iteration, also for a reader that is waiting. A stream that is simply dropped needs no closing."""
        self._is_closed = True
        self._unread.clear()
        self._log.wake_readers()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()
