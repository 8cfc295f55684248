"""The tasks that a source publishes, which include some that its server no longer lists. Pure.

1. A listed task is published as it is listed.
2. A task that has ended stays for :data:`LEAVING_SECONDS` as a halted backend. Every node can then tell its end from a loss,
   and does not hold the removal back.
3. An awaited task stays as it was last listed.
4. A task that is missing without an explanation is left out. Each node's guard against large losses judges that removal.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from enum import Enum
from math import inf
from typing import Final

from pyminuteman.sources.mesos.tasks import Task, TaskKey, TaskPhase

LEAVING_SECONDS: Final = 10.0
"""Gossip reaches every node well within this time. A VIP outlives its last task by as much, so it should not be longer."""


class Fate(Enum):
    """Why a task is no longer listed."""

    ENDED = "ended"
    AWAITED = "awaited"
    MISSING = "missing"


class Roster:
    """Remembers the published tasks from one answer to the next. Times are seconds on any monotonic clock."""

    def __init__(self) -> None:
        self.tasks: dict[TaskKey, Task] = {}
        """The tasks that are running or being killed, whether listed or awaited."""
        self.awaited: set[TaskKey] = set()
        self._leaving: list[tuple[Task, float]] = []

    def update(self, listed: Sequence[Task], fate_of: Callable[[Task], Fate], now: float) -> list[Task]:
        """Return the tasks to publish. ``fate_of`` is asked about each remembered task that is not listed."""
        before = self.tasks
        self.tasks = {task.key: task for task in listed if task.is_present}
        self.awaited = set()
        self._leaving = [(task, until) for task, until in self._leaving if now < until]
        not_running = {task.key for task in listed if not task.is_present}
        for key, task in before.items():
            if key in self.tasks:
                continue
            fate = Fate.ENDED if key in not_running else fate_of(task)
            if fate is Fate.ENDED:
                self._leaving.append((replace(task, phase=TaskPhase.LEAVING, problems=()), now + LEAVING_SECONDS))
            elif fate is Fate.AWAITED:
                self.tasks[key] = task
                self.awaited.add(key)
        return [*listed, *(before[key] for key in self.awaited), *(task for task, _ in self._leaving)]

    @property
    def due(self) -> float:
        """When the next ended task leaves; infinity if there is none."""
        return min((until for _, until in self._leaving), default=inf)
