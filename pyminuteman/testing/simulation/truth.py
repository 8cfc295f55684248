"""The ground truth of a simulation, for checkers: the history of faults, and which nodes could communicate."""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import TYPE_CHECKING, NamedTuple

from pyminuteman.addresses import NodeId
from pyminuteman.testing.simulation.process import Host, Process

if TYPE_CHECKING:
    from pyminuteman.testing.simulation.world import Simulation

_BREAKS_LINKS = frozenset({"kill", "pause", "cut"})


class Disturbance(NamedTuple):
    """An injected event: its time in seconds, its kind, and the affected hosts."""

    time: float
    what: str
    hosts: tuple[Host, ...]


def pieces(nodes: Iterable[NodeId], links: dict[NodeId, frozenset[NodeId]]) -> list[list[NodeId]]:
    """The connected components of a graph of these nodes, taking only links that both ends have; in the order of the nodes."""
    left = dict.fromkeys(nodes)
    components = []
    while left:
        first = next(iter(left))
        del left[first]
        piece = [first]
        for node in piece:
            for other in sorted(links.get(node, ())):
                if other in left and node in links.get(other, ()):
                    del left[other]
                    piece.append(other)
        components.append(piece)
    return components


class Truth:
    """The fault history of one simulation. Times are simulation seconds."""

    def __init__(self, world: Simulation) -> None:
        self._world = world
        self.disturbances: list[Disturbance] = []
        self.split_at: list[float] = []
        """Times when a fault split the survivors' links more than the network, so that healthy nodes may lose each other."""
        self._converged_at = [0.0]
        self._cuts: list[tuple[float, list[tuple[int, int]]]] = []

    # -- recording -----------------------------------------------------------------------------------------------------
    def changed(self, what: str, hosts: tuple[Host, ...]) -> None:
        now = self._world.now
        self.disturbances.append(Disturbance(now, what, hosts))
        if what in ("cut", "heal"):
            self._cuts.append((now, sorted(self._world.network.blocked)))
        if what in _BREAKS_LINKS and self._is_split():
            self.split_at.append(now)

    def mark_converged(self) -> None:
        """Record convergence: earlier faults excuse nothing after this."""
        self._converged_at.append(self._world.now)

    def last_converged(self, time: float) -> float:
        """The last convergence up to ``time``."""
        return max(at for at in self._converged_at if at <= time)

    def _is_split(self) -> bool:
        links = self.links()
        return any(len(pieces([process.id for process in group], links)) > 1 for group in self.communities())

    # -- now -----------------------------------------------------------------------------------------------------------
    def healthy(self) -> list[Process]:
        return [process for process in self._world.processes if not process.paused and process.left_at is None]

    def links(self) -> dict[NodeId, frozenset[NodeId]]:
        """The active view of every process that runs."""
        return {process.id: frozenset(peer.id for peer in process.node.active_view) for process in self._world.processes}

    def communities(self) -> list[list[Process]]:
        """The healthy processes, grouped by network partition."""
        healthy = self.healthy()
        network = self._world.network
        if not network.blocked:
            return [healthy] if healthy else []
        reachable = {
            process.id: frozenset(other.id for other in healthy if network.connected(process.host.index, other.host.index))
            for process in healthy
        }
        by_id = {process.id: process for process in healthy}
        return [[by_id[node] for node in piece] for piece in pieces(by_id, reachable)]

    # -- then ----------------------------------------------------------------------------------------------------------
    def was_split(self, since: float, until: float) -> bool:
        """Whether a fault split the survivors' graph in this interval."""
        return any(since <= at <= until for at in self.split_at)

    def any_cut(self, since: float, until: float) -> bool:
        """Whether any cut existed in this interval."""
        for number, (began, blocked) in enumerate(self._cuts):
            ended = self._cuts[number + 1][0] if number + 1 < len(self._cuts) else math.inf
            if blocked and began <= until and ended >= since:
                return True
        return False

    @staticmethod
    def frozen(process: Process, since: float, until: float) -> bool:
        """Whether a process was paused at any moment of that time."""
        return any(began <= until and ended >= since for began, ended in process.pauses)

    @staticmethod
    def ran(process: Process, since: float, until: float) -> bool:
        """Whether a process ran throughout this interval, without a pause and without leaving."""
        ended = math.inf if process.ended_at is None else process.ended_at
        left = math.inf if process.left_at is None else process.left_at
        return process.started_at <= since and min(ended, left) > until and not Truth.frozen(process, since, until)

    def life_of(self, node: NodeId, epoch: int) -> Process | None:
        """The process that had this id and epoch, from its start or after raising its epoch."""
        processes = [life for life in self._world.lives.get(node, ()) if life.epoch <= epoch]
        return processes[-1] if processes else None
