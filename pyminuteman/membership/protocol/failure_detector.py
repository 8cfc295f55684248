"""Adaptive failure detection of neighbours.

Pure. One :class:`Watch` per link. Rules:

- Each end sends heartbeats at its own interval and echoes the last one received, which measures the round trip without extra
  datagrams: BFD's asynchronous mode (RFC 5880) with the echo folded in.
- Unless the interval was set, the neighbours **take turns**: their heartbeats are spread evenly over a longer *round*, so one
  of them always expects the next soon. Each heartbeat states the round. A neighbour that states none keeps the plain interval.
- A neighbour is **overdue** after its interval, jitter included, plus one timeout (:func:`answer_timeout`).
- An overdue neighbour is **confirmed**: probed directly, twice, and indirectly through helpers. Any reply clears it. It has
  failed only if all paths stay silent for a further timeout.
- If the first probes bring no reply, the neighbours that take turns are confirmed too, since they may have gone with it.
- If for a long time only helpers hear it, the path is at fault: the link is dropped without an accusation.
- Another node's accusation starts the confirmation immediately (the cascade), so a dead node loses all its links within one
  timeout of the first.
- An indirect probe of our own neighbour is answered when we next hear that neighbour, or immediately if we just did.
- A late timer, or most neighbours being overdue together, stretches our timeouts (:class:`LocalHealth`).

This is the reference implementation, used by the simulation. Real networks use ``csrc/membership/pmm_detector.c`` in its own
thread (:mod:`pyminuteman.membership.driver.pulse`); ``tests/contracts/test_detectors.py`` checks that the two agree.
"""

from collections import deque
from collections.abc import Callable, Sequence
from math import ceil, floor, sqrt
from random import Random
from typing import Final

from pyminuteman.addresses import NodeId
from pyminuteman.membership.config import MembershipConfig, round_seconds, turn_seconds
from pyminuteman.membership.effects import Send
from pyminuteman.membership.messages import DisconnectReason, Heartbeat, IndirectProbe, IndirectReply, Peer, Probe
from pyminuteman.membership.protocol.detector import DetectorState
from pyminuteman.membership.protocol.steps import DeadlineDue, HeartbeatDue, LinkSilent, SetTimer, Step

_NUMBERS: Final = 1 << 16
_HELD_MAX: Final = 65535
_HELD_UNIT_SECONDS: Final = 1e-4
_HEALTH_RECOVERS_SECONDS: Final = 1.0
_SENT_REMEMBERED: Final = 8
_ASKERS_MAX: Final = 32
_LATE_HELPERS: Final = 2
"""Helpers used in a cascaded confirmation. Few, because all neighbours of a dead node run one at the same time."""
_SELF_DOUBT_MIN: Final = 3
"""Minimum number of simultaneously overdue neighbours that suggests a local problem."""


def answer_timeout(samples: Sequence[float], minimum: float, maximum: float) -> float:
    """The reply timeout in seconds: mean round trip plus four deviations, clamped (as RFC 6298 does for TCP).

    Without samples, the geometric mean of the bounds.
    """
    if not samples:
        return sqrt(minimum * maximum)
    mean = sum(samples) / len(samples)
    deviation = sqrt(sum((sample - mean) ** 2 for sample in samples) / len(samples))
    return min(maximum, max(minimum, mean + 4 * deviation))


class RoundTripEstimator:
    """A window of round-trip times in seconds, and the reply timeout computed from it."""

    __slots__ = ("_maximum", "_minimum", "_samples", "_timeout")

    def __init__(self, window: int, minimum: float, maximum: float) -> None:
        self._samples: deque[float] = deque(maxlen=window)
        self._minimum = minimum
        self._maximum = maximum
        self._timeout: float | None = None

    def add(self, seconds: float) -> None:
        self._samples.append(seconds)
        self._timeout = None

    @property
    def last(self) -> float | None:
        return self._samples[-1] if self._samples else None

    @property
    def timeout(self) -> float:
        if self._timeout is None:
            self._timeout = answer_timeout(self._samples, self._minimum, self._maximum)
        return self._timeout


class LocalHealth:
    """A score of local trouble: 0 is healthy, each incident adds one, each quiet second subtracts one.

    The local health multiplier of Lifeguard (arXiv 1707.00788), fed by our own lateness and not only by lost probes.
    """

    __slots__ = ("_at", "_maximum", "_score")

    def __init__(self, maximum: int) -> None:
        self._maximum = maximum
        self._score = 0
        self._at = 0.0

    def score(self, now: float) -> int:
        return max(0, self._score - int((now - self._at) / _HEALTH_RECOVERS_SECONDS))

    def trouble(self, now: float) -> None:
        """Record a delay or loss that was probably local."""
        self._score = min(self._maximum, self.score(now) + 1)
        self._at = now


class Watch:
    """Liveness state of one neighbour."""

    __slots__ = (
        "_sent",
        "askers",
        "cleared",
        "confirming_until",
        "extended",
        "heard_at",
        "heard_directly_at",
        "interval",
        "is_precaution",
        "is_shared",
        "number",
        "peer",
        "probe",
        "reprobe",
        "round",
        "round_trips",
        "serial",
        "their_number",
        "their_number_at",
        "turn_at",
        "unsure",
    )

    def __init__(self, peer: Peer, interval: float, serial: int, now: float, config: MembershipConfig) -> None:
        self.peer = peer
        self.interval = interval
        self.round = 0.0
        """The round that its last heartbeat stated; 0 if either end takes no turns."""
        self.turn_at = now
        """When its last heartbeat came, or should have come."""
        self.serial = serial
        self.heard_at = now
        """When last heard of, directly or by a helper."""
        self.heard_directly_at = now
        self.round_trips = RoundTripEstimator(config.round_trip_window, config.timeout_min_seconds, config.timeout_max_seconds)
        self.number = 0
        self.their_number = 0
        self.their_number_at = now
        self.confirming_until = 0.0
        """End of the confirmation; 0 when none is under way."""
        self.reprobe = False
        """Whether the second direct probe of this confirmation is still to be sent."""
        self.extended = False
        self.is_shared = False
        """Whether helpers were asked in this confirmation."""
        self.is_precaution = False
        """Whether this confirmation began only because another neighbour is silent."""
        self.probe = 0
        self.unsure = True
        """Whether the peer may not know the link. Our heartbeats carry our identity until it sends one."""
        self.askers: list[Send] = []
        """Replies to indirect probes, sent when the peer is next heard."""
        self._sent: deque[tuple[int, float]] = deque(maxlen=_SENT_REMEMBERED)

    @property
    def takes_turns(self) -> bool:
        return self.round > self.interval

    def note_alive(self, now: float) -> None:
        """Excuse the heartbeats that it has missed so far."""
        self.heard_at = now
        if self.takes_turns:
            # Whole rounds only. Otherwise one multicast would give all its neighbours the same distant deadline.
            self.turn_at += self.round * floor((now - self.turn_at) / self.round)
        else:
            self.turn_at = now

    def next_heartbeat(self, now: float, table_hash: int, round_ms: int = 0) -> Heartbeat:
        self.number = self.number % (_NUMBERS - 1) + 1
        self._sent.append((self.number, now))
        held = min(_HELD_MAX, int((now - self.their_number_at) / _HELD_UNIT_SECONDS))
        return Heartbeat(self.number, self.their_number, max(0, held), table_hash, round_ms)

    def forget_sent(self) -> None:
        """Discard pending round trips, which would measure a local stall instead of the path."""
        self._sent.clear()

    def echo(self, number: int, held_100us: int, now: float) -> None:
        """Measure the round trip, ignoring echoes of heartbeats that we do not remember sending."""
        if held_100us < _HELD_MAX:
            for sent, at in self._sent:
                if sent == number:
                    self.round_trips.add(max(0.0, now - at - held_100us * _HELD_UNIT_SECONDS))
                    self._sent.remove((sent, at))
                    return


class FailureDetector:
    """The Python :class:`Detector`. ``helpers`` returns the peers that can probe a given neighbour for us, best first."""

    def __init__(self, config: MembershipConfig, rng: Random, helpers: Callable[[NodeId], Sequence[Peer]]) -> None:
        self._config = config
        self._rng = rng
        self._helpers = helpers
        self._serial = 0
        self._probe = 0
        self._can_take_turns = turn_seconds(config) > 0
        self._rounds_from = 0.0
        self.watches: dict[NodeId, Watch] = {}
        self.health = LocalHealth(config.local_health_max)
        self.confirmations = 0
        self.false_alarms = 0

    # -- links ---------------------------------------------------------------------------------------------------------

    def watch(self, peer: Peer, boot: bytes, interval: float, now: float) -> list[Step]:  # noqa: ARG002 - as Detector has it
        if not self.watches:
            self._rounds_from = now
        self._serial += 1
        watch = Watch(peer, interval, self._serial, now, self._config)
        self.watches[peer.id] = watch
        return [
            SetTimer(HeartbeatDue(peer.id, watch.serial), now),
            SetTimer(DeadlineDue(peer.id, watch.serial), self._overdue_at(watch, now)),
        ]

    def unwatch(self, node: NodeId) -> None:
        self.watches.pop(node, None)

    def neighbour(self, node: NodeId) -> Peer | None:
        watch = self.watches.get(node)
        return None if watch is None else watch.peer

    # -- incoming messages ---------------------------------------------------------------------------------------------

    def heard(self, peer: Peer, now: float) -> list[Step]:
        watch = self.watches[peer.id]
        watch.peer = peer
        watch.heard_directly_at = now
        watch.note_alive(now)
        if watch.confirming_until:
            self._clear(watch)
        answers: list[Step] = [*watch.askers]
        watch.askers.clear()
        return answers

    def heartbeat(self, node: NodeId, message: Heartbeat, now: float) -> list[Step]:
        watch = self.watches[node]
        answers = self.heard(watch.peer, now)
        watch.unsure = False
        watch.their_number = message.number
        watch.their_number_at = watch.turn_at = now
        watch.echo(message.echo, message.held_100us, now)
        before = watch.round
        watch.round = message.round_ms / 1000 if self._can_take_turns else 0.0
        if watch.round < before:  # a timer moves to a later deadline by itself, but not to an earlier one
            answers.append(SetTimer(DeadlineDue(node, watch.serial), self._overdue_at(watch, now)))
        return answers

    def heard_indirectly(self, node: NodeId, number: int, now: float) -> None:
        watch = self.watches.get(node)
        if watch is not None and watch.confirming_until and watch.probe == number:
            watch.note_alive(now)
            self._clear(watch)

    def asked(self, question: IndirectProbe, asker: Peer, now: float) -> list[Step]:
        watch = self.watches[question.target]
        reply = Send(asker.endpoint, (IndirectReply(question.number, question.target),))
        if now - watch.heard_directly_at < self._config.timeout_min_seconds:
            return [reply]
        if len(watch.askers) < _ASKERS_MAX:
            watch.askers.append(reply)
        return self.suspect(question.target, now)

    def _clear(self, watch: Watch) -> None:
        watch.confirming_until = 0.0
        if not watch.is_precaution:
            self.false_alarms += 1

    def is_doubtful(self, node: NodeId) -> bool:
        """Whether the neighbour is overdue, and the first probe of its confirmation went unanswered."""
        watch = self.watches.get(node)
        return watch is not None and watch.confirming_until > 0 and not watch.reprobe

    def introduce(self) -> None:
        for watch in self.watches.values():
            watch.unsure = True

    def silence(self, now: float) -> float:
        return min((now - watch.heard_at for watch in self.watches.values()), default=0.0)

    def is_unsure(self, node: NodeId) -> bool:
        watch = self.watches.get(node)
        return watch is None or watch.unsure

    def state(self, now: float) -> DetectorState:
        watches = self.watches.values()
        return DetectorState(
            health=self.health.score(now),
            confirmations=self.confirmations,
            false_alarms=self.false_alarms,
            timeouts=tuple(self.timeout(watch, now) for watch in watches),
            round_trips=tuple(trip for watch in watches if (trip := watch.round_trips.last) is not None),
        )

    # -- timers --------------------------------------------------------------------------------------------------------

    def heartbeat_due(self, timer: HeartbeatDue, due: float, now: float, table_hash: int) -> list[Step]:
        watch = self.watches.get(timer.node)
        if watch is None or watch.serial != timer.serial:
            return []
        interval = self._config.heartbeat_interval_seconds
        jitter = interval * self._config.heartbeat_jitter * (2 * self._rng.random() - 1)
        seconds = round_seconds(self._config, len(self.watches)) if watch.round else interval
        if seconds > interval:
            # Half of the jitter, because the heartbeats at both ends of a pause have it.
            planned = self._next_turn(timer.node, seconds, max(due, now)) + jitter / 2
        else:
            # Relative to ``due``, so that the period does not drift.
            planned = max(due, now - interval) + interval + jitter
        # A neighbour whose own heartbeats state no round does not take turns, so it has no use for ours.
        states_round = self._can_take_turns and (watch.round > 0 or watch.unsure)
        heartbeat = watch.next_heartbeat(now, table_hash, round(seconds * 1000) if states_round else 0)
        return [
            Send(watch.peer.endpoint, (heartbeat,), identify=watch.unsure),
            SetTimer(timer, planned),
        ]

    def fresh_deadline(self, timer: DeadlineDue, now: float) -> float | None:
        watch = self.watches.get(timer.node)
        if watch is None or watch.serial != timer.serial:
            return None
        if watch.confirming_until:
            return self._confirmation_step_at(watch)
        return self._overdue_at(watch, now)

    def deadline_due(self, timer: DeadlineDue, now: float) -> list[Step]:
        watch = self.watches.get(timer.node)
        if watch is None or watch.serial != timer.serial:
            return []
        if watch.confirming_until:
            return self._confirm(watch, timer, now)
        overdue_at = self._overdue_at(watch, now)
        if now < overdue_at:
            return [SetTimer(timer, overdue_at)]
        if now - watch.heard_directly_at > max(self._config.direct_failure_seconds, 2 * watch.interval, 2 * watch.round):
            return [LinkSilent(timer.node, DisconnectReason.PATH)]
        return self._begin(watch, timer, now, is_shared=True)

    def suspect(self, node: NodeId, now: float) -> list[Step]:
        watch = self.watches.get(node)
        if watch is None or watch.confirming_until or now - watch.heard_directly_at < self._config.timeout_min_seconds:
            return []
        return self._begin(watch, DeadlineDue(node, watch.serial), now, is_shared=False)

    def forgive(self, seconds: float, now: float) -> None:
        self.health.trouble(now)
        for watch in self.watches.values():
            watch.heard_at = min(now, watch.heard_at + seconds)
            watch.turn_at = min(now, watch.turn_at + seconds)
            watch.heard_directly_at = min(now, watch.heard_directly_at + seconds)
            if watch.confirming_until:
                watch.confirming_until += seconds
            watch.unsure = watch.unsure or seconds > watch.interval
            watch.forget_sent()

    # -- internals -----------------------------------------------------------------------------------------------------

    def timeout(self, watch: Watch, now: float) -> float:
        return min(self._config.timeout_stretched_max_seconds, watch.round_trips.timeout * (1 + self.health.score(now)))

    def _overdue_at(self, watch: Watch, now: float) -> float:
        jitter = watch.interval * self._config.heartbeat_jitter
        return watch.turn_at + max(watch.interval, watch.round) + jitter + self.timeout(watch, now)

    def _next_turn(self, node: NodeId, seconds: float, sent_at: float) -> float:
        first = self._rounds_from + seconds * list(self.watches).index(node) / len(self.watches)
        # A heartbeat that the jitter made early has used its turn.
        after = sent_at + self._config.heartbeat_interval_seconds * self._config.heartbeat_jitter / 2 + 1e-4
        return first + seconds * ceil((after - first) / seconds)

    def _suspect_the_others(self, now: float) -> list[Step]:
        """Find out now, and not in the course of a round, whether the network has split or this node is cut off."""
        steps: list[Step] = []
        for node, watch in self.watches.items():
            if watch.takes_turns and not watch.confirming_until:
                steps += self.suspect(node, now)
                watch.is_precaution = True
        return steps

    def _confirmation_step_at(self, watch: Watch) -> float:
        if watch.reprobe:
            return watch.confirming_until - self.timeout(watch, watch.confirming_until) / 2
        return watch.confirming_until

    def _ask_helpers(self, watch: Watch, maximum: int) -> list[Step]:
        watch.is_shared = True
        asked = IndirectProbe(watch.probe, watch.peer.id)
        return [Send(helper.endpoint, (asked,)) for helper in self._helpers(watch.peer.id)[:maximum]]

    def _begin(self, watch: Watch, timer: DeadlineDue, now: float, *, is_shared: bool) -> list[Step]:
        self._probe += 1
        self.confirmations += 1
        watch.probe = self._probe
        watch.is_shared = False
        watch.is_precaution = False
        watch.confirming_until = now + self.timeout(watch, now)
        watch.reprobe = True
        watch.extended = False
        # A live peer that has dropped the link still answers probes. Only an identified heartbeat makes it send Disconnect.
        watch.unsure = True
        return [
            Send(watch.peer.endpoint, (Probe(self._probe),)),
            *(self._ask_helpers(watch, self._config.indirect_probes) if is_shared else ()),
            SetTimer(timer, self._confirmation_step_at(watch)),
        ]

    def _confirm(self, watch: Watch, timer: DeadlineDue, now: float) -> list[Step]:
        if watch.reprobe:
            watch.reprobe = False
            if watch.is_shared:
                more = [] if watch.extended else self._suspect_the_others(now)
            else:
                # A cascaded confirmation has used no helpers yet, and two lost probes alone must not fail a peer.
                more = self._ask_helpers(watch, min(_LATE_HELPERS, self._config.indirect_probes))
            return [Send(watch.peer.endpoint, (Probe(watch.probe),)), *more, SetTimer(timer, watch.confirming_until)]
        if now < watch.confirming_until:
            return [SetTimer(timer, watch.confirming_until)]
        if not watch.extended and self.doubts_itself:
            # Most neighbours silent at once suggests a local problem: retry once with a longer timeout.
            if not watch.is_precaution:  # those are all one incident, which the first neighbour has counted
                self.health.trouble(now)
            watch.extended = True
            watch.reprobe = True
            watch.confirming_until = now + 2 * self.timeout(watch, now)
            return [SetTimer(timer, now)]
        return [LinkSilent(timer.node, DisconnectReason.FAILED)]

    @property
    def doubts_itself(self) -> bool:
        doubtful = sum(1 for watch in self.watches.values() if watch.confirming_until)
        return doubtful >= _SELF_DOUBT_MIN and 2 * doubtful > len(self.watches)
