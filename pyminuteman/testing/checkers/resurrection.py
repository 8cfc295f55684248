"""A process that died or left is never seen alive again, once a node has marked it down or should have.

Only suspicions raised after the death count. A node marked down because of a partition may reappear when that heals, for as
long as its death can go unnoticed on the other side.
"""

from math import inf

from pyminuteman.membership.effects import MemberDown, MemberLeft, MemberSuspect, MemberUp, Notification
from pyminuteman.testing.checkers.checker import Checker
from pyminuteman.testing.simulation.bounds import Bounds
from pyminuteman.testing.simulation.process import Process
from pyminuteman.testing.simulation.world import Simulation


class NoResurrection(Checker):
    """Checks each MemberUp against the process that it refers to."""

    def __init__(self, world: Simulation, bounds: Bounds) -> None:
        super().__init__(world, bounds)
        self._suspected: dict[tuple[Process, bytes, int], float] = {}
        self._gone: dict[tuple[Process, bytes, int], tuple[float, float]] = {}

    def notified(self, time: float, process: Process, notification: Notification) -> None:
        if isinstance(notification, MemberSuspect):
            self._suspected[process, notification.record.id, notification.record.epoch] = time
        elif isinstance(notification, MemberDown | MemberLeft):
            key = process, notification.record.id, notification.record.epoch
            since = self._suspected.get(key, time) if isinstance(notification, MemberDown) else time
            self._gone[key] = since, time
        if not isinstance(notification, MemberUp):
            return
        life = self.world.truth.life_of(notification.record.id, notification.record.epoch)
        if life is None:
            self.found(time, process, f"sees a node as alive that never lived: {notification.record.id.short}")
            return
        self.judged += 1
        suspected, known = self._gone.get((process, life.id, notification.record.epoch), (-inf, -inf))
        ends = [end for end in (life.ended_at, life.left_at) if end is not None]
        if not ends:
            return
        if suspected >= min(ends):
            self.found(
                time, process, f"sees {life.name} as alive, which ended at {min(ends):.4f} and was marked gone at {known:.4f}"
            )
        elif time > min(ends) + self.bounds.down(dead=self.world.config.active_view_size, fresh=True):
            self.found(time, process, f"sees {life.name} as alive, which ended at {min(ends):.4f}")
