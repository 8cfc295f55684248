"""After a pause ends, false suspicions clear within the recovery bound: 0.3 s on a local network.

Checked only if there was no other fault since the last convergence and the survivors' graph stayed connected. The bound
holds for any length of pause, even if the node was marked down.
"""

from collections.abc import Iterator
from itertools import groupby
from math import inf

from pyminuteman.membership.effects import MemberDown, MemberSuspect, MemberUp, Notification
from pyminuteman.testing.checkers.checker import Checker
from pyminuteman.testing.simulation.bounds import Bounds
from pyminuteman.testing.simulation.process import Process
from pyminuteman.testing.simulation.world import Simulation


class RecoveryInTime(Checker):
    """Records when each suspicion began and ended, and compares that with the bound."""

    def __init__(self, world: Simulation, bounds: Bounds) -> None:
        super().__init__(world, bounds)
        self._wrong: list[tuple[float, float, Process, bytes]] = []
        self._open: dict[tuple[Process, bytes], float] = {}

    def notified(self, time: float, process: Process, notification: Notification) -> None:
        if isinstance(notification, MemberSuspect | MemberDown):
            self._open.setdefault((process, notification.record.id), time)
        elif isinstance(notification, MemberUp):
            began = self._open.pop((process, notification.record.id), None)
            if began is not None:
                self._wrong.append((began, time, process, notification.record.id))

    def concluded(self) -> Iterator[str]:
        thaws = [fault for fault in self.world.truth.disturbances if fault.what == "thaw"]
        for thaw, group in groupby(thaws, key=lambda fault: fault.time):
            processes = [life for fault in group for host in fault.hosts for life in host.lives]
            yield from self._check_thaw(thaw, [life for life in processes if self.world.truth.frozen(life, thaw, thaw)])

    def _check_thaw(self, thaw: float, thawed: list[Process]) -> Iterator[str]:
        truth = self.world.truth
        froze = min(began for life in thawed for began, ended in life.pauses if ended == thaw)
        since, until = truth.last_converged(froze), thaw + self.bounds.recovery
        hosts = [life.host for life in thawed]
        others = [fault for fault in truth.disturbances if since < fault.time <= until]
        if any(fault.what not in ("pause", "thaw") or any(host not in hosts for host in fault.hosts) for fault in others):
            return
        if truth.was_split(since, until) or truth.any_cut(since, until):
            return
        self.judged += 1
        still = [*self._wrong, *((began, inf, process, node) for (process, node), began in self._open.items())]
        for began, ended, process, node in still:
            accused = next((host.process for host in self.world.hosts if host.process and host.process.id == node), None)
            if accused is None or not all(truth.ran(party, until, until) for party in (process, accused)):
                continue
            if froze <= began <= until < ended:
                lasted = "still" if ended == inf else f"until {ended:.4f}"
                yield (
                    f"{began:.4f} {process.name} suspected {accused.name} {lasted}; "
                    f"the thaw was at {thaw:.4f}, the bound is {self.bounds.recovery:.3f} s"
                )
