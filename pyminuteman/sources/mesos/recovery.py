"""What a source waits for while a new leader's agents register again. Pure.

A master's registry holds only agents. It learns their tasks and frameworks when they return (``Master::___reregisterSlave``).

1. The tasks of an absent agent are awaited. All other tasks are published meanwhile.
2. The wait ends when Mesos reports the task's end, when another agent registers in the same place, or after ``agents_seconds``.
   The master then calls the agent unreachable, but sends no event for that (``Master::_markUnreachable``).
3. An agent that returns has ``tasks_seconds`` to list its tasks, because a stream may announce it first.
4. A source that has just started does not know the tasks of an absent agent, so its state is *partial* and must remove no VIP,
   and no backend on such a host. A partial first state is delayed for ``tasks_seconds``, in which most agents return.
"""

from collections.abc import Iterable
from math import inf
from typing import Final

from pyminuteman.sources.mesos.roster import Fate
from pyminuteman.sources.mesos.state import MesosState, Place
from pyminuteman.sources.mesos.tasks import Task

_NAMED_MAX: Final = 3
_REGISTRY: Final = ""
"""Stands for all agents while the master has not read its registry. No agent has this id."""


class Recovery:
    """Tracks the absent agents from one answer to the next. Times are seconds on any monotonic clock."""

    def __init__(self, *, agents_seconds: float, tasks_seconds: float) -> None:
        self._agents_seconds = agents_seconds
        self._tasks_seconds = tasks_seconds
        self.is_ready = False
        """Whether the source may publish. It stays true."""
        self._ready_at = inf
        self._now = -inf
        self._state = MesosState()
        self._taken: set[Place] = set()
        self.hosts: frozenset[str] = frozenset()
        """The addresses of the agents that have registered."""
        self._places: dict[str, Place] = {}
        """The agents whose tasks the source has seen."""
        self._names: dict[str, str] = {}
        """What is absent, by id, in words for the status."""
        self._absent_until: dict[str, float] = {}
        self._returned_until: dict[str, float] = {}
        self._unseen: set[str] = set()
        """The ids that are waited for, and whose tasks the source does not know."""

    def interrupt(self) -> None:
        """Start the waits again after a failure, because the next leader gives its agents the whole time again."""
        self._absent_until = dict.fromkeys(self._absent_until, inf)
        self._ready_at = inf

    def update(self, state: MesosState, published: Iterable[Task], now: float) -> None:
        """Take the next state, given the tasks that were published last."""
        self._state, self._taken, self._now = state, state.taken_places, now
        self.hosts = frozenset(place.host for place in self._taken)
        unseen = self._unseen_in(state)
        self._names = unseen | {task.agent_id: f"agent {task.agent}" for task in published if self._is_absent(task)}
        self._returned_until = {agent: until for agent, until in self._returned_until.items() if now < until}
        self._returned_until |= {agent: now + self._tasks_seconds for agent in self._absent_until if state.has_agent(agent)}
        latest = now + self._agents_seconds
        self._absent_until = {absent: min(self._absent_until.get(absent, inf), latest) for absent in self._names}
        self._unseen = set(filter(self._is_awaited, self._unseen | unseen.keys()))
        if not state.is_blank:
            remembered = self._names.keys() | state.awaited_agents.keys()
            self._places = {agent: place for agent, place in self._places.items() if agent in remembered} | state.places
        self._ready_at = min(self._ready_at, now + self._tasks_seconds)
        if not self.is_partial or now >= self._ready_at:
            self.is_ready = True

    def _unseen_in(self, state: MesosState) -> dict[str, str]:
        if state.is_blank:
            return {_REGISTRY: "the master's first agent"}
        agents = {agent: f"agent {name}" for agent, name in state.awaited_agents.items() if agent not in self._places}
        return agents | {framework: f"framework {framework}" for framework in state.unnamed_frameworks}

    def _is_absent(self, task: Task) -> bool:
        if self._state.has_agent(task.agent_id):
            return False
        if self._state.has_ended(task) or self._state.is_unreachable(task):
            return False
        return self._places.get(task.agent_id) not in self._taken  # a new agent in its place offers the same ports again

    def _is_awaited(self, absent: str) -> bool:
        return self._now < self._absent_until.get(absent, self._returned_until.get(absent, -inf))

    def fate_of(self, task: Task) -> Fate:
        """Why the last state does not list a published task."""
        if self._state.has_ended(task):
            return Fate.ENDED
        if self._is_awaited(task.agent_id):
            return Fate.AWAITED
        if not self._state.has_agent(task.agent_id) and task.agent in self.hosts:
            return Fate.ENDED  # a new agent on its host offers the same ports again
        return Fate.MISSING  # the master may be the one that is cut off

    @property
    def is_partial(self) -> bool:
        """Whether there may be running tasks that the source has never seen."""
        return bool(self._unseen)

    @property
    def due(self) -> float:
        """When the next wait ends; infinity if there is none."""
        ends = [*self._absent_until.values(), *self._returned_until.values(), inf if self.is_ready else self._ready_at]
        return min((end for end in ends if end > self._now), default=inf)

    @property
    def reason(self) -> str:
        """What the source waits for; empty for nothing."""
        names = sorted(name for absent, name in self._names.items() if self._is_awaited(absent))
        if not names:
            return "" if self.is_ready else "waiting for the tasks of the agents that have returned"
        listed = ", ".join(names[:_NAMED_MAX])
        if len(names) > _NAMED_MAX:
            listed += f" and {len(names) - _NAMED_MAX} more"
        waiting = f"waiting up to {self._agents_seconds:g} s for {listed} to register"
        return f"{waiting}; their backends stay, and other changes apply" if self.is_ready else waiting
