"""The base class of checkers, which observe notifications and report when the cluster is quiet and at the end."""

from collections.abc import Iterable, Iterator

from pyminuteman.addresses import NodeId
from pyminuteman.membership.effects import Notification
from pyminuteman.testing.simulation.bounds import Bounds
from pyminuteman.testing.simulation.process import Process
from pyminuteman.testing.simulation.world import Simulation


class Checker:
    """Checks one property of a simulation. A finding is a sentence with the time, if any, and the hosts' names."""

    def __init__(self, world: Simulation, bounds: Bounds) -> None:
        self.world = world
        self.bounds = bounds
        self.findings: list[str] = []
        """Violations recorded during the run."""
        self.judged = 0
        """The number of cases checked, to detect a checker that never applies."""

    def notified(self, time: float, process: Process, notification: Notification) -> None:
        """Observe a node's notification."""

    def unsettled(self) -> Iterator[str]:
        """Report everything that has not converged yet."""
        yield from ()

    def concluded(self) -> Iterator[str]:
        """Report the violations of the whole run. Called once, when the cluster is quiet."""
        yield from self.findings

    def found(self, time: float, process: Process, what: str) -> None:
        self.findings.append(f"{time:.4f} {process.name} {what}")

    def names(self, nodes: object) -> str:
        """The nodes' display names, sorted."""
        known = (
            [node for node in nodes if isinstance(node, NodeId)] if isinstance(nodes, tuple | list | set | frozenset) else []
        )
        return " ".join(sorted(map(self.world.name_of, known)))


def unsettled_of(checkers: Iterable[Checker]) -> Iterator[str]:
    """What keeps the cluster from having converged, according to all checkers."""
    return (finding for checker in checkers for finding in checker.unsettled())
