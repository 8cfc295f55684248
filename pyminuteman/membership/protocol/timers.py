"""The timers of a node. Pure."""

from collections.abc import Callable, Iterator
from heapq import heapify, heappop, heappush, heapreplace
from math import inf

from pyminuteman.membership.protocol.steps import Timer


class TimerHeap:
    """A priority queue of timers. Setting a pending timer again reschedules it.

    A heap cannot remove an entry from its middle. So a rescheduled timer's old entry stays, and is dropped at the top.
    """

    __slots__ = ("_counter", "_due", "_heap")

    def __init__(self) -> None:
        self._heap: list[tuple[float, int, Timer]] = []
        """Entries of a deadline, a serial number and a timer."""
        self._due: dict[Timer, float] = {}
        """The present deadline of each pending timer."""
        self._counter = 0
        """The last serial number. It keeps timers with equal deadlines in the order in which they were set."""

    def __len__(self) -> int:
        return len(self._due)

    def set(self, timer: Timer, due: float) -> None:
        self._due[timer] = due
        self._counter += 1
        heappush(self._heap, (due, self._counter, timer))

    @property
    def earliest(self) -> float:
        """A lower bound of the next deadline; cheaper than :meth:`first`, which is exact."""
        return self._heap[0][0] if self._heap else inf

    def first(self, fresh: Callable[[Timer, float], float | None]) -> float:
        """The next deadline, or infinity.

        ``fresh(timer, due)`` returns a timer's up-to-date deadline, or None to drop it. This avoids waking up only to find that
        a heartbeat has arrived.
        """
        heap = self._heap
        while self._has_next():
            due, _, timer = heap[0]
            later = fresh(timer, due)
            if later is None:
                heappop(heap)
                del self._due[timer]
            elif later > due:
                self._due[timer] = later
                self._counter += 1
                heapreplace(heap, (later, self._counter, timer))
            else:
                return due
        return inf

    def pop(self, upto: Callable[[Timer], float]) -> Iterator[tuple[Timer, float]]:
        """Remove and yield, in order, the timers due by ``upto(timer)``, including any set during iteration."""
        heap = self._heap
        while self._has_next():
            due, _, timer = heap[0]
            if due > upto(timer):
                return
            heappop(heap)
            del self._due[timer]
            yield timer, due

    def _has_next(self) -> bool:
        """Drop the entries at the top whose timers have been rescheduled, and return whether an entry is left."""
        while self._heap:
            due, _, timer = self._heap[0]
            if self._due.get(timer) == due:
                return True
            heappop(self._heap)
        return False

    def postpone(self, chosen: Callable[[Timer], bool], seconds: float) -> None:
        """Move the deadlines of the chosen timers. The heap is built anew, because many of them usually move."""
        for timer, due in self._due.items():
            if chosen(timer):
                self._due[timer] = due + seconds
        order = {timer: counter for _, counter, timer in self._heap}
        self._heap[:] = [(due, order[timer], timer) for timer, due in self._due.items()]
        heapify(self._heap)
