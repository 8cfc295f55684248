"""The status of each member (alive, suspect, down, left, unheard), from the graph and the clock. Pure.

The rules, in order:

1. A member is **alive** as soon as it is reachable (except under rule 7). No other refutation is needed.
2. An unreachable member is **suspect**: immediately if accused, otherwise after a grace period, since links change. If no
   member has failed meanwhile, the grace is much longer. A death always brings an accusation, so records are probably just
   late.
3. A suspect that stays unreachable for ``down_after_seconds`` more is **down**.
4. A node suspects no one while it is isolated, or for a grace period afterwards. While it is isolated, unreachable members are
   **unheard**. They may be isolated too, so they become suspect only after all have had time to reconnect.
5. A neighbour is never suspect: its link is monitored directly, and the records that show the link may be in transit.
6. A member whose record is **left** has left, reachable or not. It can return only with a later epoch.
7. A down or unheard member that becomes reachable without a newer record is up only after a delay for comparing tables. The
   path may be a stale claim of a node that died across a partition.
8. An unreachable member is forgotten after ``forget_after_seconds``. One that was never reachable is never announced.
9. Of two ids with the same name and endpoint, only one can be running. So the second is up only when the first is unreachable,
   and then the first is down at once. Nothing more is announced of it.
"""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import takewhile
from math import inf
from typing import Final, assert_never

from pyminuteman.addresses import NodeId
from pyminuteman.membership.config import MembershipConfig, repeat_seconds
from pyminuteman.membership.effects import (
    MemberDown,
    MemberLeft,
    MemberStatus,
    MemberSuspect,
    MemberUnheard,
    MemberUp,
    Notify,
    PartitionSuspected,
)
from pyminuteman.membership.protocol.steps import ContactGone, DownDue, OrphanDue, ReturnDue, SetTimer, Step
from pyminuteman.membership.protocol.views import ActiveView
from pyminuteman.membership.records import Record

_ROUNDS_OF_HEALING: Final = 4
"""Healing intervals allowed for isolated nodes to reconnect. Each tries one member per interval, and gains its links too."""
_PARTITION_MIN: Final = 3  # unreachable members
_TOGETHER_SECONDS: Final = 10.0
"""Members that are lost further apart than this were not cut off by one partition."""
_UNEXPLAINED_GRACE_SECONDS: Final = 10.0
"""The longer grace of rule 2. Twice as long as a node's event loop may be blocked before its heartbeats stop."""
_FORMING_SECONDS: Final = 5.0
"""The cluster counts as forming while more members than a view holds have arrived within this time."""


@dataclass(frozen=True, slots=True)
class Member:
    """A member as this node sees it. ``since`` is the time of its last status change, in seconds of the node's clock."""

    record: Record
    status: MemberStatus
    since: float


class _State:
    __slots__ = ("announced", "last_version", "reachable", "returning_since", "since", "status", "unreachable_since")

    def __init__(self, now: float) -> None:
        self.status = MemberStatus.DOWN
        self.since = now
        self.announced = False
        self.reachable = False
        self.unreachable_since = now
        self.last_version: tuple[int, int] | None = None
        """Its epoch and version when it became down or unheard."""
        self.returning_since = now


class Members:
    """The status of every known member but this node itself; ``active`` is its active view.

    ``twins`` gives the other ids with a record's name and endpoint that have been alive. This node may be among them.
    """

    def __init__(
        self, config: MembershipConfig, active: ActiveView, twins: Callable[[Record], Sequence[Record]] = lambda _: ()
    ) -> None:
        self._twins = twins
        self._waiting: dict[NodeId, None] = {}
        self._lost_together: dict[NodeId, float] = {}
        self._config = config
        self._active = active
        self._states: dict[NodeId, _State] = {}
        self._unreachable: dict[NodeId, None] = {}
        self._reachable = 0
        self._judging_from = 0.0
        self._judging_unheard_from = 0.0
        self._isolated = True
        self._partition_reported = 0
        self._failure_at = -inf
        # Fewer arrivals than this all fit into the views, so they displace few links.
        self._arrivals = deque([-inf], maxlen=config.active_view_size + 1)
        self.suspicions = 0
        self.refuted = 0
        self.downs = 0

    def status(self, node: NodeId) -> tuple[MemberStatus, float] | None:
        """The status and when it began; None if the member was never announced."""
        state = self._states.get(node)
        return None if state is None or not state.announced else (state.status, state.since)

    def is_gone(self, node: NodeId) -> bool:
        """Whether a member was seen alive, and has since left, or been marked down with no sign of a return."""
        state = self._states.get(node)
        if state is None or not state.announced:
            return False
        return state.status is MemberStatus.LEFT or (state.status is MemberStatus.DOWN and not state.reachable)

    @property
    def unreachable(self) -> list[NodeId]:
        """Unreachable members that have not left, and should be retried."""
        return list(self._unreachable)

    @property
    def waiting(self) -> list[NodeId]:
        """Reachable members that are not up because of a twin (rule 9). Mark them reachable again after a loss."""
        return list(self._waiting)

    def has_live_twin(self, record: Record) -> bool:
        for twin in self._twins(record):
            state = self._states.get(twin.id)
            if state is None:  # this node itself
                return True
            if state.status is not MemberStatus.ALIVE:
                continue
            if state.reachable or twin.id in self._active:  # the failure detector judges a neighbour
                return True
        return False

    @property
    def reachable_count(self) -> int:
        """Excludes this node."""
        return self._reachable

    def is_forming(self, now: float) -> bool:
        """Whether many members have just arrived, as when a whole cluster starts."""
        return now < self._arrivals[0] + _FORMING_SECONDS

    def end_forming(self) -> None:
        self._arrivals.clear()
        self._arrivals.append(-inf)

    def neighbours_changed(self, now: float) -> None:
        """Track whether this node is isolated (rule 4)."""
        if not len(self._active):
            self._isolated = True
        elif self._isolated:
            self._isolated = False
            self._judging_from = now + self._config.orphan_grace_seconds
            self._judging_unheard_from = now + _ROUNDS_OF_HEALING * max(1.0, self._config.heal_interval_seconds)

    def _stop_judging(self, node: NodeId, now: float) -> _State:
        state = self._states.get(node)
        if state is None:
            state = self._states[node] = _State(now)
        self._unreachable.pop(node, None)
        self._lost_together.pop(node, None)
        self._waiting.pop(node, None)
        return state

    def mark_reachable(self, record: Record, now: float) -> list[Step]:
        state = self._stop_judging(record.id, now)
        self._mark(state, reachable=True)
        if state.status is MemberStatus.LEFT or (state.announced and state.status is MemberStatus.ALIVE):
            return []
        if state.last_version == (record.epoch, record.version):
            state.returning_since = now
            return [SetTimer(ReturnDue(record.id, now), now + self._config.repair_after_seconds)]
        return self._up(record, state, now)

    def _up(self, record: Record, state: _State, now: float) -> list[Step]:
        assert state.reachable, "a member that is up must be reachable"
        assert state.status is not MemberStatus.LEFT, "a member that left returns only with a later epoch"
        if self.has_live_twin(record):
            self._waiting[record.id] = None
            return []
        steps: list[Step] = []
        for twin in self._twins(record):
            steps += self._replace(twin, now)
        state.last_version = None
        if state.status is MemberStatus.SUSPECT:
            self.refuted += 1
        elif state.status is MemberStatus.DOWN:  # which a new member is too
            self._arrivals.append(now)
        if self._lost_together and not state.announced:
            self._lost_together.popitem()  # a new member makes up for a lost one, as in a rolling restart
        state.status, state.since, state.announced = MemberStatus.ALIVE, now, True
        return [*steps, Notify(MemberUp(record))]

    def _replace(self, twin: Record, now: float) -> list[Step]:
        state = self._states[twin.id]
        if state.status in {MemberStatus.DOWN, MemberStatus.LEFT}:
            return [ContactGone(twin.id)]
        steps: list[Step] = [ContactGone(twin.id)]
        if state.status is not MemberStatus.SUSPECT:  # readers expect a suspicion before every death
            self.suspicions += 1
            steps.append(Notify(MemberSuspect(twin)))
        return [*steps, self._mark_down(twin, state, now)]

    def mark_unreachable(self, record: Record, now: float, *, accused: bool) -> list[Step]:
        state = self._states.get(record.id)
        if state is None or not state.reachable:
            return []
        self._mark(state, reachable=False)
        self._waiting.pop(record.id, None)
        state.unreachable_since = now
        if state.status is MemberStatus.LEFT:
            return []
        self._unreachable[record.id] = None
        if state.status is not MemberStatus.DOWN:
            self._note_loss(record.id, now)
        if accused:
            self._failure_at = now
        if accused or self._isolated:
            return self._suspect(record, state, now)
        return [SetTimer(OrphanDue(record.id, now), now + self._config.orphan_grace_seconds)]

    def _note_loss(self, node: NodeId, now: float) -> None:
        for earlier in list(takewhile(lambda lost: self._lost_together[lost] < now - _TOGETHER_SECONDS, self._lost_together)):
            del self._lost_together[earlier]
        if not self._lost_together:
            self._partition_reported = 0
        self._lost_together[node] = now

    def accused(self, record: Record, now: float) -> list[Step]:
        """Apply an accusation made by a reachable member."""
        state = self._states.get(record.id)
        if state is None or state.reachable:
            return []
        self._failure_at = now
        return self._suspect(record, state, now)

    def judge(self, timer: OrphanDue | DownDue | ReturnDue, record: Record, now: float) -> list[Step]:
        state = self._states.get(timer.node)
        if state is None:
            return []
        match timer:
            case OrphanDue():
                stale = state.reachable or state.unreachable_since != timer.since
                return [] if stale else self._end_grace(timer, record, state, now)
            case DownDue():
                stale = state.status is not MemberStatus.SUSPECT or state.since != timer.since
                return [] if stale else self._down(timer, record, state, now)
            case ReturnDue():
                stale = not state.reachable or state.last_version is None or state.returning_since != timer.since
                return [] if stale else self._up(record, state, now)
            case _:
                assert_never(timer)

    def _end_grace(self, timer: OrphanDue, record: Record, state: _State, now: float) -> list[Step]:
        grace = self._config.orphan_grace_seconds
        is_explained = self._isolated or self._failure_at >= timer.since - grace
        if is_explained or now >= timer.since + _UNEXPLAINED_GRACE_SECONDS:
            return self._suspect(record, state, now)
        return [SetTimer(timer, now + max(grace / 2, self._config.timeout_min_seconds))]

    def _down(self, timer: DownDue, record: Record, state: _State, now: float) -> list[Step]:
        if self._isolated:
            return self._unheard(record, state, now)
        if state.reachable or not self._may_judge(record, now):  # if reachable, its return is pending (rule 7)
            return [SetTimer(timer, now + self._config.down_after_seconds)]
        assert now >= state.since + self._config.down_after_seconds, "marked down before down_after_seconds"
        return [self._mark_down(record, state, now)]

    def _mark_down(self, record: Record, state: _State, now: float) -> Step:
        state.status, state.since = MemberStatus.DOWN, now
        state.last_version = record.epoch, record.version
        self.downs += 1
        return Notify(MemberDown(record))

    def left(self, record: Record, now: float) -> list[Step]:
        state = self._stop_judging(record.id, now)
        if state.status is MemberStatus.LEFT:
            return []
        announced = state.announced and not self.has_live_twin(record)
        state.status, state.since, state.last_version = MemberStatus.LEFT, now, None  # cancels a pending return
        return [Notify(MemberLeft(record))] if announced else []

    def returned(self, node: NodeId) -> None:
        """Treat a member that had left as new, now that it has a later epoch."""
        state = self._states.get(node)
        if state is not None and state.status is MemberStatus.LEFT:
            state.status = MemberStatus.DOWN
            self._mark(state, reachable=False)

    def learned(self, node: NodeId, now: float) -> None:
        """Register an unreachable node, so that healing tries it."""
        if node not in self._states:
            self._states[node] = _State(now)
            self._unreachable[node] = None

    def to_forget(self, now: float) -> list[NodeId]:
        before = now - self._config.forget_after_seconds
        return [node for node, state in self._states.items() if not state.reachable and state.unreachable_since < before]

    def forget(self, node: NodeId) -> None:
        state = self._states.pop(node, None)
        assert state is None or not state.reachable, "a reachable member must not be forgotten"
        self._unreachable.pop(node, None)

    def count(self) -> dict[str, int]:
        counts = {status.value: 0 for status in MemberStatus}
        for state in self._states.values():
            if state.announced:
                counts[state.status.value] += 1
        return counts

    def _may_judge(self, record: Record, now: float) -> bool:
        return not self._isolated and now >= self._judging_from and record.id not in self._active

    def _mark(self, state: _State, *, reachable: bool) -> None:
        self._reachable += reachable - state.reachable
        state.reachable = reachable
        assert 0 <= self._reachable <= len(self._states), "the count of reachable members is out of range"

    def _unheard(self, record: Record, state: _State, now: float) -> list[Step]:
        again = SetTimer(OrphanDue(record.id, state.unreachable_since), now + repeat_seconds(self._config.orphan_grace_seconds))
        if state.status is MemberStatus.UNHEARD:
            return [again]
        state.status, state.since = MemberStatus.UNHEARD, now
        state.last_version = record.epoch, record.version
        return [Notify(MemberUnheard(record)), again]

    def _suspect(self, record: Record, state: _State, now: float) -> list[Step]:
        if not state.announced or state.status not in {MemberStatus.ALIVE, MemberStatus.UNHEARD}:
            return []
        if self._isolated:
            return self._unheard(record, state, now)
        if state.status is MemberStatus.UNHEARD and now < self._judging_unheard_from:
            return [SetTimer(OrphanDue(record.id, state.unreachable_since), self._judging_unheard_from)]
        if not self._may_judge(record, now):
            again = max(self._judging_from, now + repeat_seconds(self._config.orphan_grace_seconds / 4))
            return [SetTimer(OrphanDue(record.id, state.unreachable_since), again)]
        assert not state.reachable, "a reachable member must not become suspect"
        state.status, state.since = MemberStatus.SUSPECT, now
        self.suspicions += 1
        steps: list[Step] = [
            Notify(MemberSuspect(record)),
            SetTimer(DownDue(record.id, now), now + self._config.down_after_seconds),
        ]
        # A waiting member makes up for its lost twin, as when restarts follow faster than their failures are noticed.
        unreachable, reachable = len(self._lost_together) - len(self._waiting), self.reachable_count
        if (
            unreachable >= max(_PARTITION_MIN, (unreachable + reachable + 1) // 3)
            and unreachable > 2 * self._partition_reported
        ):
            self._partition_reported = unreachable
            steps.append(Notify(PartitionSuspected(unreachable, reachable + 1)))
        return steps
