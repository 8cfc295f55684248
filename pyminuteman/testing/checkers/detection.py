"""Every dead node is suspected by all, then down for all, within the bounds; and never down before ``down_after_seconds``.

A death is checked only if there was no other fault from two seconds before it until the bound has passed (simultaneous deaths
count as one). If a victim had new links, the bounds for new links apply. Overlapping faults are judged only by the final state.
"""

from collections.abc import Iterator
from itertools import groupby

from pyminuteman.membership.effects import MemberDown, MemberStatus, MemberSuspect, Notification, ViewChanged
from pyminuteman.membership.records import Record
from pyminuteman.testing.checkers.checker import Checker
from pyminuteman.testing.simulation.bounds import Bounds
from pyminuteman.testing.simulation.process import Process
from pyminuteman.testing.simulation.truth import Disturbance
from pyminuteman.testing.simulation.world import Simulation

_CALM_SECONDS = 2.0
"""The fault-free time required before a death, for round trips to be measured and local health to recover."""


class DetectionInTime(Checker):
    """Records when each node first suspected each dead process, and first marked it down."""

    def __init__(self, world: Simulation, bounds: Bounds) -> None:
        super().__init__(world, bounds)
        self._view_changed: dict[Process, float] = {}
        self._last_suspected: dict[tuple[Process, bytes], float] = {}
        self._suspected: dict[tuple[Process, bytes, int], float] = {}
        self._down: dict[tuple[Process, bytes, int], float] = {}
        self.measured: list[tuple[float, float]] = []
        """Seconds until suspect and until down, per death and survivor; for benchmarks."""

    def notified(self, time: float, process: Process, notification: Notification) -> None:
        if isinstance(notification, ViewChanged):
            self._view_changed[process] = time
        elif isinstance(notification, MemberSuspect):
            key = (process, notification.record.id, notification.record.epoch)
            self._last_suspected[process, notification.record.id] = time
            if self._is_dead(notification):
                self._suspected.setdefault(key, time)
        elif isinstance(notification, MemberDown):
            key = (process, notification.record.id, notification.record.epoch)
            if self._is_dead(notification):
                self._down.setdefault(key, time)
                if _has_successor(process, notification.record):
                    return  # two processes cannot have one endpoint, so there is nothing to wait for
            waited = time - self._last_suspected.get(key[:2], time)
            if waited < self.world.config.down_after_seconds * (1 - self.world.faults.clock_drift) - 1e-6:
                self.found(time, process, f"gave {self.world.name_of(key[1])} up {waited:.3f} s after it suspected it")

    def _is_dead(self, notification: MemberSuspect | MemberDown) -> bool:
        life = self.world.truth.life_of(notification.record.id, notification.record.epoch)
        return life is not None and life.ended_at is not None

    def concluded(self) -> Iterator[str]:
        killed = [fault for fault in self.world.truth.disturbances if fault.what == "kill"]
        for time, group in groupby(killed, key=lambda fault: fault.time):
            yield from self._check_deaths(time, list(group))
        yield from self.findings

    def _check_deaths(self, time: float, killed: list[Disturbance]) -> Iterator[str]:
        truth, bounds = self.world.truth, self.bounds
        victims = [life for fault in killed for host in fault.hosts for life in host.lives if life.ended_at == time]
        victims = [victim for victim in victims if victim.left_at is None and not truth.frozen(victim, time, time)]
        hosts = tuple(host for fault in killed for host in fault.hosts)
        fresh = any(self._view_changed.get(victim, 0.0) > time - bounds.fresh_seconds for victim in victims)
        suspected = bounds.suspected(dead=len(victims), fresh=fresh)
        down = bounds.down(dead=len(victims), fresh=fresh)
        until = time + down
        calm = time - max(_CALM_SECONDS, bounds.fresh_seconds)
        others = [fault for fault in truth.disturbances if calm <= fault.time <= until and fault not in killed]
        if others or truth.any_cut(calm, until) or truth.was_split(calm, until):
            return
        if until > self.world.now or len(hosts) != len(killed):
            return
        for process in self.world.processes:
            if not truth.ran(process, calm, until):
                continue
            for victim in victims:
                self.judged += 1
                yield from self._judge(process, victim, time, suspected, down)

    def _judge(self, process: Process, victim: Process, died: float, suspected: float, down: float) -> Iterator[str]:
        key = (process, victim.id, victim.node.me.epoch)
        took = [table[key] - died if key in table else None for table in (self._suspected, self._down)]
        if took[0] is not None and took[1] is not None:
            self.measured.append((took[0], took[1]))
        for what, seconds, bound in zip(("suspected", "gave up"), took, (suspected, down), strict=True):
            if seconds is None or seconds > bound:
                when = "never" if seconds is None else f"only after {seconds:.3f} s"
                yield f"{process.name} {what} {victim.name}, dead at {died:.4f}, {when}; the bound is {bound:.3f} s"


def _has_successor(observer: Process, dead: Record) -> bool:
    alive = (member.record for member in observer.node.members().values() if member.status is MemberStatus.ALIVE)
    return any((record.name, record.endpoint) == (dead.name, dead.endpoint) for record in alive)
