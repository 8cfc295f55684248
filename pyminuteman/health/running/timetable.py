"""Keeps items until their time has come. Pure."""

from collections.abc import Hashable
from heapq import heappop, heappush
from math import inf
from typing import Final

_STALE_MAX: Final = 64
"""With fewer unused times than this, clearing them out is not worth a sort."""


class Timetable[T: Hashable]:
    """Items by time. Those with the same time share one entry of the heap, and a removed item wakes nobody."""

    def __init__(self) -> None:
        self._items: dict[float, dict[T, None]] = {}
        self._times: list[float] = []

    @property
    def due(self) -> float:
        """The time of the first item."""
        while self._times:
            if self._times[0] in self._items:
                return self._times[0]
            heappop(self._times)
        return inf

    def add(self, item: T, at: float) -> None:
        items = self._items.get(at)
        if items is None:
            items = self._items[at] = {}
            heappush(self._times, at)
        items[item] = None

    def discard(self, item: T, at: float) -> None:
        """Remove an item if it is there. ``at`` is the time with which it was added."""
        items = self._items.get(at)
        if items is None:
            return
        items.pop(item, None)
        if not items:
            del self._items[at]
        if len(self._times) > 2 * len(self._items) + _STALE_MAX:
            self._times = sorted(self._items)

    def take(self, now: float, limit: int) -> list[T]:
        """Remove and return up to ``limit`` items that are due, the earliest first."""
        taken: list[T] = []
        while len(taken) < limit and (at := self.due) <= now:
            items = self._items[at]
            for _ in range(min(len(items), limit - len(taken))):
                taken.append(items.popitem()[0])  # noqa: PERF401 - it empties ``items``
            if not items:
                del self._items[at]
        return taken
