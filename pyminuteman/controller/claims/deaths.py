"""Knows since when the hosts of absent nodes have been dead. Pure.

1. If this process has heard a node, and its host then dies with it, that death lasts until the node is heard again. Another
   machine may have the address by then.
2. Any other host may have been running without its daemon, and has no node to be heard. So it is only *silent*, which its
   answers end. A silence of ``forget_after_seconds`` becomes a death.
3. Both times are part of the node's absence. So they outlast the nodes that saw them, which may restart or be replaced.
"""

from collections.abc import Callable, Container
from dataclasses import dataclass, field
from math import ceil, inf
from typing import Final, NamedTuple

from pyminuteman.addresses import NodeId
from pyminuteman.controller.claims.absences import Absences

_PROOF_SECONDS: Final = 40.0
"""A silence ends when the host has not been found dead for so long. A starting node needs over 10 s to find that again."""


class _Silence(NamedTuple):
    since: int
    confirmed_at: float


@dataclass(slots=True)
class Deaths:
    """The deaths that one node knows of."""

    wall_clock: Callable[[], float] = float
    forget_after_seconds: float = inf
    _times: dict[NodeId, int] = field(default_factory=dict)
    _silences: dict[NodeId, _Silence] = field(default_factory=dict)
    _with_daemon: set[NodeId] = field(default_factory=set)
    """The nodes that this process has heard, and whose hosts it has not seen running without them."""

    def follow(
        self, absences: Absences, *, alive: set[NodeId], away: set[NodeId], dead: Container[NodeId], running: Container[NodeId]
    ) -> bool:
        """Take all nodes, and the absent ones whose hosts are dead or run now. Return whether an absence changed."""
        self._with_daemon = alive | {node for node in self._with_daemon & away if node not in running}
        self._silences = {node: silence for node, silence in self._silences.items() if node in away}
        before, self._times = self._times, {}
        changes = absences.changes
        for node in away:
            died_at = before.get(node) or absences.died_at(node) or self._new_death(node, absences, is_dead=node in dead)
            if died_at:
                self._times[node] = died_at
                absences.note_death(node, died_at)
        return absences.changes != changes

    def _new_death(self, node: NodeId, absences: Absences, *, is_dead: bool) -> int:
        """The time of a death that lasts from now on, or 0."""
        if node in self._with_daemon:
            return ceil(self.wall_clock()) if is_dead else 0
        since = self._follow_silence(node, absences.silent_since(node), is_dead=is_dead)
        absences.note_silence(node, since)
        if is_dead and self.wall_clock() - since >= self.forget_after_seconds:
            return since
        return 0

    def _follow_silence(self, node: NodeId, inherited: int, *, is_dead: bool) -> int:
        """Since when a host has been silent, or 0."""
        now = self.wall_clock()
        silence = self._silences.pop(node, _Silence(inherited, now))
        if is_dead:
            silence = _Silence(silence.since or ceil(now), now)
        if not silence.since:
            return 0
        if now - silence.confirmed_at >= _PROOF_SECONDS:
            return 0
        self._silences[node] = silence
        return silence.since

    def is_old(self, node: NodeId) -> bool:
        """Whether a node's host has been dead for ``forget_after_seconds``."""
        return self.wall_clock() - self._times.get(node, inf) >= self.forget_after_seconds
