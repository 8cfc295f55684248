"""A wait for a whole cluster, for programs that follow a master themselves. Pure.

The source waits for single agents instead: see :mod:`~pyminuteman.sources.mesos.recovery`.
"""

from __future__ import annotations

from enum import Enum
from math import inf


class _Stage(Enum):
    AGENTS = "agents"
    TASKS = "tasks"
    READY = "ready"


class Readiness:
    """Decides when a master's state is complete enough to publish: it waits for recovered agents, then for their tasks.

    Args:
        now: The start time, on any monotonic clock.
        recovering: Whether agents are yet to come back.
        agents_seconds: How long they have (Mesos's ``agent_reregister_timeout`` is ten minutes).
        tasks_seconds: How long to wait after that for tasks and their frameworks.
    """

    def __init__(self, now: float, *, recovering: bool, agents_seconds: float, tasks_seconds: float) -> None:
        self._tasks_seconds = tasks_seconds
        self._stage = _Stage.AGENTS if recovering else _Stage.TASKS
        self._ends_at = now + (agents_seconds if recovering else tasks_seconds)
        self._after_recovery = recovering

    def check(self, now: float, *, recovering: bool, waiting: bool) -> bool:
        """Whether the state is ready, given whether agents are still ``recovering`` and tasks are parked (``waiting``)."""
        if self._stage is _Stage.AGENTS and (not recovering or now >= self._ends_at):
            self._stage, self._ends_at = _Stage.TASKS, now + self._tasks_seconds
        # After a recovery agents arrive before their tasks, so having no parked task proves nothing.
        if self._stage is _Stage.TASKS and (now >= self._ends_at or not (waiting or self._after_recovery)):
            self._stage, self._ends_at = _Stage.READY, inf
        return self._stage is _Stage.READY

    @property
    def due(self) -> float:
        """The deadline of the current stage; infinity once ready."""
        return self._ends_at

    def __str__(self) -> str:
        return {_Stage.AGENTS: "waiting for agents to come back", _Stage.TASKS: "waiting for tasks", _Stage.READY: "ready"}[
            self._stage
        ]
