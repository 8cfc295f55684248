"""No node is suspected or marked down unless a fault explains it.

These faults count until the cluster has converged again: the suspect died or left, either node was paused, the network was
cut, or the survivors' graph split. A pause explains "down" only if it reaches ``forgiven_pause``. Nothing excuses suspecting a
neighbour.
"""

from pyminuteman.membership.effects import MemberDown, MemberSuspect, Notification
from pyminuteman.testing.checkers.checker import Checker
from pyminuteman.testing.simulation.process import Process


class NoFalseAlarms(Checker):
    """Checks each suspicion when it is reported."""

    def notified(self, time: float, process: Process, notification: Notification) -> None:
        if not isinstance(notification, MemberSuspect | MemberDown):
            return
        record = notification.record
        accused = self.world.truth.life_of(record.id, record.epoch)
        if accused is None:
            self.found(time, process, f"suspects a node that never lived: {record.id.short}")
            return
        self.judged += 1
        down = isinstance(notification, MemberDown)
        action = f"{'gave up' if down else 'suspected'} {accused.name}"
        if any(peer.id == record.id and peer.epoch == record.epoch for peer in process.node.active_view):
            self.found(time, process, f"{action}, which it has a link to")
        elif not self._has_reason(time, process, accused, down=down):
            self.found(time, process, f"{action}, which lives")

    def _has_reason(self, time: float, process: Process, accused: Process, *, down: bool) -> bool:
        truth, bounds = self.world.truth, self.bounds
        if accused.ended_at is not None or accused.left_at is not None:
            return True
        since = truth.last_converged(time)
        if truth.any_cut(since, time) or truth.was_split(since, time):
            return True
        if down:
            pauses = [pause for party in (process, accused) for pause in party.pauses if pause[1] >= since]
            return any(ended - began >= bounds.forgiven_pause for began, ended in pauses)
        recently = time - bounds.recovery
        return any(truth.frozen(party, recently, time) for party in (process, accused))
