"""Time slicing for long computations: a blocked event loop sends no heartbeats, and the node is declared dead."""

from __future__ import annotations

from typing import Final, TypeVar

import trio

from pyminuteman.pieces import Pieces

T = TypeVar("T")

SLICE_SECONDS: Final = 0.005
"""A twentieth of the silence after which a neighbour probes this node, because several tasks may each use a slice.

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
