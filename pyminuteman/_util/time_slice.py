"""Time slicing for long computations, so that the API, health checks and kernel updates do not wait for them.

A C thread keeps sending heartbeats while the event loop is blocked, usually for five seconds. Then the node is marked down.
"""

import time
from typing import Final

import trio

from pyminuteman._util.pieces import Pieces

SLICE_SECONDS: Final = 0.005
"""Short, because several tasks may each use a slice before a waiting task gets to run.

Equals the default GIL switch interval.
"""
_LONG_SECONDS: Final = 0.1
_REST_MAX_SECONDS: Final = 0.25
"""A client that needs another backend may be waiting for the next round."""


class TimeSlice:
    """The time that a task may run before it yields to the event loop."""

    def __init__(self) -> None:
        self._now = trio.lowlevel.current_clock().current_time  # looked up once, because it is read after every piece
        self._ends_at = self._now() + SLICE_SECONDS

    async def pause_if_over(self) -> None:
        """Yield to other tasks if the slice is used up. Call this between units of work."""
        if self._now() >= self._ends_at:
            await trio.lowlevel.checkpoint()
            self._ends_at = self._now() + SLICE_SECONDS


class Rest:
    """Makes a loop rest after a round that kept the processor busy for long.

    Health checks that run in Python start one batch in each turn of the event loop. If every batch brought news that caused
    another long round, thousands of failing backends would leave no time to check the others.
    """

    def __init__(self) -> None:
        self._began = trio.current_time(), time.thread_time()

    async def take(self) -> None:
        # A pause of the whole process is no work, and on a test's clock work takes no time.
        worked = min(trio.current_time() - self._began[0], time.thread_time() - self._began[1])
        if worked > _LONG_SECONDS:
            await trio.sleep(min(worked, _REST_MAX_SECONDS))
        else:
            await trio.lowlevel.checkpoint()


async def in_slices[T](pieces: Pieces[T]) -> T:
    """Run a long computation, yielding to other tasks after each slice."""
    turn = TimeSlice()
    while True:
        try:
            next(pieces)
        except StopIteration as done:
            result: T = done.value
            return result
        await turn.pause_if_over()
