"""Knows since when the hosts of absent nodes have been dead. Pure.

1. A death counts from when it was found, and lasts until the node is heard again. Another machine may have the address by then.
2. Its time is part of the node's absence. So it outlasts the nodes that saw it, which may themselves be replaced every day.
3. A host that was seen running without its daemon has no node to be heard. So any answer ends its death, unless that is old.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Container
from dataclasses import dataclass, field
from math import ceil, inf

from pyminuteman.addresses import NodeId
from pyminuteman.controller.claims.absences import Absences


@dataclass(slots=True)
class Deaths:
    """The deaths that one node knows of."""

    wall_clock: Callable[[], float] = float
    forget_after_seconds: float = inf
    _times: dict[NodeId, int] = field(default_factory=dict)
    _without_daemon: set[NodeId] = field(default_factory=set)

    def follow(self, away: Collection[NodeId], dead: Container[NodeId], running: Container[NodeId], absences: Absences) -> bool:
        """Take all nodes that are not heard, and those whose hosts are dead or run now. Return whether an absence changed."""
        before, self._times = self._times, {}
        self._without_daemon.intersection_update(away)
        changes = absences.changes
        for node in away:
            died_at = before.get(node) or absences.died_at(node)
            if not died_at and node in dead:
                died_at = ceil(self.wall_clock())
            if not died_at:
                if node in running:
                    self._without_daemon.add(node)
                continue
            self._times[node] = died_at
            if node not in self._without_daemon or self.is_old(node):
                absences.note_death(node, died_at)
            elif node not in dead:
                del self._times[node]
        return absences.changes != changes

    def is_old(self, node: NodeId) -> bool:
        """Whether a node's host has been dead for ``forget_after_seconds``."""
        return self.wall_clock() - self._times.get(node, inf) >= self.forget_after_seconds
