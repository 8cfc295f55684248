"""A reader of a node's events."""

from collections import deque
from collections.abc import Callable
from typing import Self

import trio

from pyminuteman._util.portal.handles import Handle, WayToLoop, defers_ctrl_c
from pyminuteman.api.schema import Event
from pyminuteman.controller.event_log import EventLog
from pyminuteman.errors import NotNow
from pyminuteman.views.node import event_view, missed_view


@defers_ctrl_c
class EventStream(Handle):
    """Events, the oldest first. Read them with ``async for``, or with ``for`` on a blocking node. It ends with the node.

    The node never waits for a reader. One that falls 2,000 events behind gets an event of the kind ``missed`` in their place.
    """

    def __init__(self, log: EventLog, after: int, has_ended: Callable[[], bool]) -> None:
        self._log, self._after, self._has_ended = log, after, has_ended
        self._unread: deque[Event] = deque()
        self._is_closed = self._was_awaited = False
        self._home = WayToLoop()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Event:
        self._home.adopt()
        self._was_awaited = True
        if not self._unread:
            await trio.lowlevel.checkpoint()
        while True:
            try:
                return self.receive_nowait()
            except trio.EndOfChannel, trio.ClosedResourceError:
                raise StopAsyncIteration from None
            except trio.WouldBlock:
                pass
            await self._log.wait_beyond(self._after, until=lambda: self._is_closed or self._has_ended())

    def receive_nowait(self) -> Event:
        """Return the next event without waiting.

        Raises:
            trio.WouldBlock: There is none yet.
            trio.EndOfChannel: The node has ended, and all was read.
            trio.ClosedResourceError: You closed the stream.
        """
        self._home.process.check(NotNow)
        if self._is_closed:
            raise trio.ClosedResourceError
        self._read_log()
        if self._unread:
            return self._unread.popleft()
        if self._has_ended():
            raise trio.EndOfChannel
        raise trio.WouldBlock

    def _read_log(self) -> None:
        if self._unread:
            return
        events = self._log.since(self._after)
        if not events:
            return
        if events[0].id > self._after + 1:
            self._unread.append(missed_view(self._after + 1, events[0].id - 1, events[0].time))
        self._unread += map(event_view, events)
        self._after = events[-1].id

    def close(self) -> None:
        """End the iteration, also for a reader that is waiting. Any thread or signal handler may call this.

        A stream that is simply dropped needs no closing.
        """
        self._is_closed = True
        if self._was_awaited:  # until then it may not know its loop, and no other thread may wake the readers of the log
            self._home.soon(self._log.wake_readers)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()
