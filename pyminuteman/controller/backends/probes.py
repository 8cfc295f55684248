"""When this host probes a backend or a host, and what it has seen so far. Pure.

A probe is the beginning of one TCP connection. Times are seconds of a monotonic clock.

1. A backend is probed when something gives a reason, and regularly only while it is watched, strained or out.
2. One refusal is a result. Silence takes two probes in a row, since a packet may be lost.
3. A probe waits twice the last measured round trip. After that it counts as missed, but goes on listening. A late answer is
   still an answer, and is no flap.
4. A silence that ends soon is a *lapse*. An overloaded server has many and a dead one has none, so after a lapse it takes
   longer until a silence is believed. But one silent probe then steers connections away, if a client's packet was lost too.
5. A backend that returns from a short silence must answer for a while. So must one that fails again within
   :data:`FLAP_SECONDS` of its return, and that while doubles each time.
6. A host is probed at its daemon's port and, if that is silent, at one backend. A refusal is an answer.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from heapq import heappop, heappush
from itertools import count
from math import inf
from random import Random
from typing import Final, NamedTuple

from pyminuteman._util.verdict import Verdict
from pyminuteman.health.hysteresis import CheckPolicy
from pyminuteman.health.results import Result
from pyminuteman.vips.model import BackendKey

DEAD_SECONDS: Final = 10.0
"""Silence of this length is proof. It is longer than a paused machine or a flapping link is away."""
QUICK_SECONDS: Final = 0.2
"""The least timeout of a probe. Hosts within a site answer in milliseconds."""
LISTEN_SECONDS: Final = 3.0
"""How long after its start a probe's answer still counts."""
FLAP_SECONDS: Final = 120.0
UNATTENDED_SECONDS: Final = 60.0
"""A host that answers for this long without its daemon is like one that never had one."""
_LASTING_SECONDS: Final = (3.0, 10.0, 20.0)
"""How long a silence must last to be believed, by the number of lapses. A server with 40 % too many clients drops about four of
five SYNs, since those clients repeat theirs. So it often misses a dozen probes in a row, and practically never eighty."""
_STRAIN_SECONDS: Final = 15.0
"""Lapses are forgotten after this long without another."""
_REPEATED_SYN_SECONDS: Final = 0.9
"""An answer that is this much later than usual is to the SYN that Linux repeats after a second (TCP_TIMEOUT_INIT)."""
_EAGER_SECONDS: Final = 0.05
_WATCH_SECONDS: Final = 2.0
_HOST_SECONDS: Final = 1.0
_BACKOFF_MIN_SECONDS, _BACKOFF_MAX_SECONDS = 0.5, 8.0
_PROBATION_MAX_SECONDS: Final = 60.0
_DEAD_ROUNDS: Final = 5
"""Silent rounds that a dead host takes too, so that a pause of this process does not count towards the time."""


@dataclass(slots=True, eq=False)
class _Scheduled:
    due: float = inf
    is_running: bool = False
    checked_at: float = -inf
    answered_at: float = -inf
    """When it last answered, even if with a refusal."""
    since: float = -inf
    """When it last changed between working and failing."""
    is_repeating: bool = False
    """Whether the last probe was silent, and this one decides."""
    round_trip_seconds: float = 0.0
    jitter: float = 1.0
    """A number from 0 to 1 that is drawn with each result. It keeps the next probe from coming at a fixed time."""


@dataclass(slots=True, eq=False, kw_only=True)
class BackendProbes(_Scheduled):
    """The probes of one backend.

    Attributes:
        place: Where this host's kernel sends its connections.
        streak: The results in a row that passed, or that failed, like the last.
        has_answered: Whether a probe has ever passed.
        must_prove: Whether it is out until a probe passes.
        is_watched: Whether it is probed regularly.
        reported: The check that another node reports as failing: "" for TCP, or an HTTP path. Probes then make that check.
        own_path: The HTTP path that it must pass while ``must_prove``, until ``own_path_until``.
        silent_seconds: For how long probes have seen its present silence. Time in which this process stood still is left out.
        has_strained_sibling: Whether another backend of one of its VIPs had lapses when this silence was still short.
        returned_at: When it last passed a probe after a failure.
        is_on_probation: Whether it answers, but not yet for long enough.
        is_flap: Whether its present failure may count as a flap.
    """

    place: BackendKey
    result: Result | None = None
    reason: str = ""
    streak: int = 0
    has_answered: bool = False
    must_prove: bool = False
    is_watched: bool = False
    is_asked_for: bool = False
    reported: str | None = None
    own_path: str = ""
    own_path_until: float = -inf
    silent_seconds: float = 0.0
    has_strained_sibling: bool = False
    lapses: int = 0
    lapsed_at: float = -inf
    returned_at: float = -inf
    is_on_probation: bool = False
    is_flap: bool = False
    flaps: int = 0

    @property
    def fails(self) -> bool:
        return self.result not in {None, Result.PASSED}

    @property
    def has_lasting_silence(self) -> bool:
        """Whether it has been silent for longer than lost packets or its load can explain."""
        lapses = max(self.lapses, self.has_strained_sibling)  # they share their clients, and so their load
        return self.silent_seconds >= _LASTING_SECONDS[min(lapses, len(_LASTING_SECONDS) - 1)]

    @property
    def is_dead(self) -> bool:
        return self.has_lasting_silence and self.silent_seconds >= DEAD_SECONDS

    @property
    def probation_ends_at(self) -> float:
        if not self.flaps:
            return -inf
        return self.returned_at + min(_PROBATION_MAX_SECONDS, 2.0 ** min(self.flaps, 8))

    def is_idle(self, now: float) -> bool:
        """Whether there is nothing left to do or to remember."""
        return self.due == inf and not self.is_running and now - self.checked_at > FLAP_SECONDS


@dataclass(slots=True, eq=False, kw_only=True)
class HostProbes(_Scheduled):
    """The probes of one host.

    Attributes:
        backends: Its TCP backends, of which each round tries one. The next is tried if that one is silent.
        seen: All backends that it has had since the probing began.
        has_lasted: Whether it has been silent for ``DEAD_SECONDS``, or has answered for :data:`UNATTENDED_SECONDS`.
    """

    daemon: BackendKey
    backends: Sequence[BackendKey] = ()
    seen: set[BackendKey] = field(default_factory=set)
    verdict: Verdict = Verdict.UNKNOWN
    has_lasted: bool = False
    silent_rounds: int = 0
    turn: int = 0


class Probe(NamedTuple):
    """A probe to run: an HTTP request if it has a ``path``. For a host, a refusal passes."""

    subject: BackendKey | str
    of: BackendProbes | HostProbes
    place: BackendKey
    began_at: float
    timeout_seconds: float
    path: str = ""

    @property
    def refusal_passes(self) -> bool:
        return isinstance(self.of, HostProbes)

    @property
    def listen_seconds(self) -> float:
        """How long to wait for a late answer. An HTTP request repeats a health check, whose timeout is the operator's."""
        return self.timeout_seconds if self.path else max(self.timeout_seconds, LISTEN_SECONDS)


_Queue = list[tuple[float, int, BackendKey | str]]


class Probes:
    """The schedule of all probes. The caller adds to ``backends`` and ``hosts`` through the methods, and deletes directly.

    Attributes:
        policy: That of this node's checks, whose ``rise`` and timeout apply to probes that repeat a check.
    """

    def __init__(self, rng: Random) -> None:
        self.backends: dict[BackendKey, BackendProbes] = {}
        self.hosts: dict[str, HostProbes] = {}
        self.policy = CheckPolicy()
        self.probes_total = 0
        self.rng = rng
        self._urgent: _Queue = []
        self._of_failing: _Queue = []
        """These come second, so that many dead backends cannot delay the probes for which clients wait."""
        self._order = count()

    # Reasons to probe

    def backend(self, key: BackendKey, place: BackendKey) -> BackendProbes:
        """The probes of a backend; made if there are none."""
        probes = self.backends.get(key)
        if probes is None:
            probes = self.backends[key] = BackendProbes(place=place)
        probes.place = place
        return probes

    def ask(self, key: BackendKey, at: float) -> None:
        """Probe a known backend no later than ``at``, and report the result even if it is no news."""
        probes = self.backends[key]
        probes.is_asked_for = True
        self._schedule(key, probes, at)

    def watch(self, key: BackendKey, now: float, *, is_watched: bool, reported: str | None) -> None:
        """Set whether a known backend is probed regularly, and the check that another node reports as failing."""
        probes = self.backends[key]
        is_new_report = reported is not None and reported != probes.reported
        if reported is None and probes.reported is not None and probes.fails:
            self.ask(key, now)  # its reporter has seen it return
        elif is_new_report and not probes.fails:
            probes.streak = 0
            delay = self.policy.shorter_interval_seconds * self.rng.random()  # so that not all hosts probe at once
            self._schedule(key, probes, now + delay)
        elif is_watched and not probes.is_watched:
            self._schedule(key, probes, now + _WATCH_SECONDS * self.rng.random())
        probes.is_watched = is_watched
        probes.reported = reported

    def doubt(self, key: BackendKey, now: float) -> None:
        """Keep a known backend out until it passes a probe."""
        probes = self.backends[key]
        probes.must_prove = True
        if not probes.fails:
            probes.result = None
            probes.streak = 0
        self.ask(key, now)

    def note_timeouts(self, key: BackendKey, reason: str, at: float) -> None:
        """Take the timeouts of a check that only connects as silent probes, and go on from there."""
        probes = self.backends[key]
        if probes.checked_at < at and not probes.fails:
            _note_failure(probes, at)
            probes.result = Result.SILENT
            probes.reason = reason
            probes.checked_at = at
            self.ask(key, at)

    def host(self, daemon: BackendKey, backends: Sequence[BackendKey], now: float) -> HostProbes:
        """Keep probing a host, from now on if that is new."""
        probes = self.hosts.get(daemon.address)
        if probes is None:
            probes = self.hosts[daemon.address] = HostProbes(daemon=daemon)
            self._schedule(daemon.address, probes, now)
        probes.daemon = daemon
        probes.backends = backends
        return probes

    # Running them

    @property
    def due(self) -> float:
        """When to call :meth:`take` next; that may find nothing."""
        return min((queue[0][0] for queue in (self._urgent, self._of_failing) if queue), default=inf)

    def take(self, now: float, limit: int) -> list[Probe]:
        """Up to ``limit`` probes that are due. Each must be given to :meth:`record` by its timeout."""
        taken: list[Probe] = []
        for queue in (self._urgent, self._of_failing):
            while queue and queue[0][0] <= now and len(taken) < limit:
                at, _, subject = heappop(queue)
                probes = self._find(subject)
                if probes is None or probes.due != at:
                    continue  # it was deleted, or moved to an earlier time
                probes.due = inf
                probes.is_running = True
                taken.append(self._probe(subject, probes, now))
        self.probes_total += len(taken)
        return taken

    def record(self, probe: Probe, result: Result | None, reason: str, now: float) -> bool:
        """Record a result, which is None if the probe was void. Return whether that may change a decision."""
        probe.of.is_running = False
        if result is Result.SILENT and probe.of.answered_at > probe.began_at:
            result = None  # an earlier probe was answered meanwhile, so this one's timeout was too short
        if result is None:
            self._schedule(probe.subject, probe.of, now + QUICK_SECONDS)
            return False
        return self._record(probe, result, reason, now, is_late=False)

    def record_late(self, probe: Probe, result: Result, reason: str, now: float) -> bool:
        """Record the answer to a probe that :meth:`record` has already had as silent or void."""
        if probe.of.answered_at > probe.began_at:
            return False  # a newer answer is known
        return self._record(probe, result, reason, now, is_late=True)

    def _record(self, probe: Probe, result: Result, reason: str, now: float, *, is_late: bool) -> bool:
        probes = probe.of
        if self._find(probe.subject) is not probes:
            return False
        if isinstance(probes, HostProbes):
            is_news = _record_host(probes, now, answered=result is Result.PASSED)
            pause = _host_pause_seconds(probes)
        else:
            is_news = self._record_backend(probes, probe, result, now, is_late=is_late)
            probes.reason = reason if probes.result is result else probes.reason
            pause = self._pause_seconds(probes, now)
        if result is not Result.SILENT:
            probes.answered_at = now
        if result is Result.PASSED and not probe.path:
            probes.round_trip_seconds = min(now - probe.began_at, LISTEN_SECONDS)
        probes.jitter = self.rng.random()
        self._schedule(probe.subject, probes, now + pause * (0.9 + 0.1 * probes.jitter))
        return is_news

    def _find(self, subject: BackendKey | str) -> BackendProbes | HostProbes | None:
        return self.hosts.get(subject) if isinstance(subject, str) else self.backends.get(subject)

    def _schedule(self, subject: BackendKey | str, probes: _Scheduled, at: float) -> None:
        if probes.is_running or at >= probes.due:
            return
        probes.due = at
        is_failing = isinstance(probes, BackendProbes) and probes.fails
        heappush(self._of_failing if is_failing else self._urgent, (at, next(self._order), subject))

    def _probe(self, subject: BackendKey | str, probes: BackendProbes | HostProbes, now: float) -> Probe:
        timeout = max(QUICK_SECONDS, 2 * probes.round_trip_seconds)
        if isinstance(probes, HostProbes):
            place = probes.daemon
            if probes.is_repeating and probes.backends:  # a firewall may be hiding the daemon's port
                place = probes.backends[probes.turn % len(probes.backends)]
            return Probe(subject, probes, place, now, timeout)
        path = probes.reported or ""
        if not path and probes.must_prove and now < probes.own_path_until:
            path = probes.own_path
        if path:
            timeout = max(timeout, self.policy.timeout_seconds)
        return Probe(subject, probes, probes.place, now, timeout, path)

    def _record_backend(self, probes: BackendProbes, probe: Probe, result: Result, now: float, *, is_late: bool) -> bool:
        before = _outline(probes)
        if result is Result.SILENT:
            # A longer gap since the last probe is a pause of this process, in which the backend may have answered.
            gap = now - probes.checked_at if probes.result is Result.SILENT else 0.0
            probes.silent_seconds += max(probe.timeout_seconds, min(gap, probe.timeout_seconds + _BACKOFF_MIN_SECONDS))
            probes.is_repeating = _may_be_a_lost_packet(probes)
            if probes.is_repeating:
                return False
        else:
            _end_silence(probes, probe, now, is_late=is_late)
        if result is Result.PASSED:
            _note_pass(probes, now, is_late=is_late)
        elif not probes.fails:
            _note_failure(probes, now)
        probes.result = result
        probes.checked_at = now
        probes.streak += 1
        was_asked_for, probes.is_asked_for = probes.is_asked_for, False
        refutes_report = probes.reported is not None and not probes.fails and probes.streak == self.policy.rise
        return was_asked_for or refutes_report or _outline(probes) != before

    def _pause_seconds(self, probes: BackendProbes, now: float) -> float:
        if probes.is_repeating:
            return 0.0
        if probes.fails:
            return _pause_after_failure(probes, now)
        if probes.reported is not None and probes.streak < self.policy.rise:
            return self.policy.shorter_interval_seconds
        if probes.is_on_probation:
            return min(_WATCH_SECONDS, probes.probation_ends_at - now + QUICK_SECONDS)
        if probes.is_watched or probes.lapses:
            return _WATCH_SECONDS
        return inf


def _may_be_a_lost_packet(probes: BackendProbes) -> bool:
    """Whether a silent probe must be repeated before it counts."""
    if probes.is_repeating or probes.fails:
        return False
    # After a lapse, a client's lost packet and a probe's are no coincidence. A repeat would often find room in a full queue.
    return not (probes.lapses and probes.is_asked_for)


def _pause_after_failure(probes: BackendProbes, now: float) -> float:
    if probes.result is Result.SILENT and not probes.has_lasting_silence:
        return _EAGER_SECONDS  # an overloaded server must be back in use before it has emptied its queue
    if probes.result is Result.SILENT and not probes.is_dead:
        return _BACKOFF_MIN_SECONDS
    away_seconds = now - probes.since
    return min(_BACKOFF_MAX_SECONDS, max(_BACKOFF_MIN_SECONDS, away_seconds / 2))


def _outline(probes: BackendProbes) -> tuple[object, ...]:
    """What decisions depend on."""
    return probes.result, probes.is_on_probation, bool(probes.lapses), probes.has_lasting_silence, probes.is_dead


def _end_silence(probes: BackendProbes, probe: Probe, now: float, *, is_late: bool) -> None:
    """Count a lapse if this answer shows that packets were lost, and not just slow."""
    was_silent = probes.is_repeating or probes.result is Result.SILENT
    was_repeated = not probe.path and now - probe.began_at >= probes.round_trip_seconds + _REPEATED_SYN_SECONDS
    if probes.is_dead:
        probes.lapses = 0  # that was an outage
    elif was_repeated or (was_silent and not is_late):
        probes.lapses += 1
        probes.lapsed_at = now
    elif now - probes.lapsed_at > _STRAIN_SECONDS:
        probes.lapses = 0
    probes.silent_seconds = 0.0
    probes.has_strained_sibling = False
    probes.is_repeating = False


def _note_failure(probes: BackendProbes, now: float) -> None:
    """The backend begins to fail."""
    has_returned_lately = now - probes.returned_at < FLAP_SECONDS
    # A failure that no client can have met is no further flap. During a probation, it begins the same probation again.
    was_in_use = not probes.must_prove and probes.reported is None and not probes.is_on_probation
    probes.is_flap = has_returned_lately and was_in_use
    if not probes.is_flap and not probes.is_on_probation:
        probes.flaps = 0
    probes.since = now
    probes.streak = 0


def _note_pass(probes: BackendProbes, now: float, *, is_late: bool) -> None:
    if probes.fails:
        probes.since = now
        probes.streak = 0
        if not is_late:  # else it never failed: the probe was impatient
            probes.flaps += probes.is_flap
            if probes.result is Result.SILENT and probes.lapses:
                # A queue that was full has room for this probe, and not yet for the clients that are about to repeat their SYNs.
                probes.flaps = max(probes.flaps, 1)
            probes.returned_at = now
    probes.has_answered = True
    probes.must_prove = False
    probes.is_on_probation = now < probes.probation_ends_at


def _record_host(probes: HostProbes, now: float, *, answered: bool) -> bool:
    probes.is_repeating = not answered and not probes.is_repeating
    if probes.is_repeating:
        return False
    before = probes.verdict, probes.has_lasted
    if probes.verdict is not Verdict.of(answered):
        probes.verdict = Verdict.of(answered)
        probes.since = now
        probes.silent_rounds = 0
    probes.checked_at = now
    if answered:
        probes.has_lasted = now - probes.since >= UNATTENDED_SECONDS
    else:
        probes.silent_rounds += 1
        probes.turn += 1
        probes.has_lasted = now - probes.since >= DEAD_SECONDS and probes.silent_rounds >= _DEAD_ROUNDS
    return before != (probes.verdict, probes.has_lasted)


def _host_pause_seconds(probes: HostProbes) -> float:
    if probes.is_repeating:
        return 0.0
    if probes.verdict is Verdict.BAD and probes.has_lasted:
        return _WATCH_SECONDS
    return _HOST_SECONDS
