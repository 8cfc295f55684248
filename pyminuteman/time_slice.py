"""Time slicing for long computations, so that the API, health checks and kernel updates do not wait for them.

A C thread keeps sending heartbeats while the event loop is blocked, but only for five seconds. Then the node is marked down.
"""

from __future__ import annotations

from typing import Final, TypeVar

import trio

from pyminuteman.pieces import Pieces

T = TypeVar("T")

SLICE_SECONDS: Final = 0.005
"""Short, because several tasks may each use a slice before a waiting task gets to run.

Equals the default GIL switch interval.
"""


class TimeSlice:
    """The time that a task may run before it yields to the event loop."""

    def __init__(self) -> None:
        self._ends_at = trio.current_time() + SLICE_SECONDS

    async def pause_if_over(self) -> None:
        """Yield to other tasks if the slice is used up. Call this between units of work."""
        if trio.current_time() >= self._ends_at:
            await trio.lowlevel.checkpoint()
            self._ends_at = trio.current_time() + SLICE_SECONDS


async def in_slices(pieces: Pieces[T]) -> T:
    """Run a long computation, yielding to other tasks after each slice."""
    turn = TimeSlice()
    while True:
        try:
            next(pieces)
        except StopIteration as done:
            result: T = done.value
            return result
        await turn.pause_if_over()
