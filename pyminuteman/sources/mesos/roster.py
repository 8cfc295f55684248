"""The tasks that a source publishes, which include some that its server no longer lists. Pure.

1. A listed task is published as it is listed.
2. A task that has ended stays for :data:`LEAVING_SECONDS` as a halted backend. Every node can then tell its end from a loss,
   and does not hold the removal back.
3. An awaited task stays as it was last listed.
4. A task that is unreachable, or missing without an explanation, is left out. Each node's guard against large losses may hold
   that removal back. So the task is remembered, and counts as ended once Mesos says so or gives its port away.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from enum import Enum
from itertools import chain
from math import inf
from typing import Final

from pyminuteman.sources.mesos.tasks import Task, TaskKey, TaskPhase

LEAVING_SECONDS: Final = 10.0
"""Gossip reaches every node well within this time. A VIP outlives its last task by as much, so it should not be longer."""
_MISSING_MAX: Final = 10_000
"""The oldest missing tasks beyond this number are forgotten, because most are never heard of again."""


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
        self.missing: dict[TaskKey, Task] = {}
        self._leaving: list[tuple[Task, float]] = []

    def update(self, listed: Sequence[Task], fate_of: Callable[[Task], Fate], now: float) -> list[Task]:
        """Return the tasks to publish. ``fate_of`` is asked about each remembered task that is not listed."""
        before, missing = self.tasks, self.missing
        self.tasks = {task.key: task for task in listed if task.is_present}
        self.awaited, self.missing = set(), {}
        self._leaving = [(task, until) for task, until in self._leaving if now < until]
        not_running = {task.key for task in listed if not task.is_present and task.phase is not TaskPhase.UNREACHABLE}
        unlisted = [task for key, task in (missing | before).items() if key not in self.tasks]
        taken = _ports_in_use(listed, unlisted)
        for task in unlisted:
            has_ended = task.key in not_running or not taken.isdisjoint(_ports(task))
            fate = Fate.ENDED if has_ended else fate_of(task)
            if fate is Fate.ENDED:
                self._leaving.append((replace(task, phase=TaskPhase.LEAVING, problems=()), now + LEAVING_SECONDS))
            elif fate is Fate.AWAITED and task.key in before:
                self.tasks[task.key] = task
                self.awaited.add(task.key)
            else:
                self.missing[task.key] = task
        self.missing = dict(list(self.missing.items())[-_MISSING_MAX:])
        return [*listed, *(before[key] for key in self.awaited), *(task for task, _ in self._leaving)]

    @property
    def due(self) -> float:
        """When the next ended task leaves; infinity if there is none."""
        return min((until for _, until in self._leaving), default=inf)


def _ports_in_use(listed: Sequence[Task], unlisted: Sequence[Task]) -> set[tuple[str, int]]:
    """The ports of the listed tasks that share an address with an unlisted one."""
    addresses = {address for address, _ in chain.from_iterable(map(_ports, unlisted))}
    if not addresses:
        return set()
    near = [task for task in listed if task.agent in addresses or not addresses.isdisjoint(task.addresses)]
    return set(chain.from_iterable(_ports(task) for task in near if not task.phase.is_over))


def _ports(task: Task) -> Iterator[tuple[str, int]]:
    """The addresses and ports at which clients reach a task."""
    for entry in task.ports:
        if entry.host_port is not None:
            yield task.agent, entry.host_port
        elif entry.port is not None:
            yield from ((address, entry.port) for address in task.addresses)
