"""When this host probes a backend or a host, and what it has seen so far. Pure.

A probe is the beginning of one TCP connection. Times are seconds of a monotonic clock.

1. A backend is probed when something gives a reason, and regularly only while it is watched or out.
2. One refusal is a result. Silence takes two probes in a row, since a packet may be lost.
3. A failing backend is probed with back-off. If it failed before within :data:`FLAP_SECONDS`, it must then answer for a while,
   which doubles each time.
4. A host is probed at its daemon's port and, if that is silent, at one backend. A refusal is an answer.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from heapq import heappop, heappush
from itertools import count
from math import inf
from random import Random
from typing import Final, NamedTuple

from pyminuteman.controller.backends.rule import DEAD_SECONDS
from pyminuteman.health.hysteresis import CheckPolicy
from pyminuteman.health.results import Result
from pyminuteman.verdict import Verdict
from pyminuteman.vips.model import BackendKey

QUICK_SECONDS: Final = 0.2
"""The timeout while clients wait. Hosts within a site answer in milliseconds."""
FLAP_SECONDS: Final = 120.0
UNATTENDED_SECONDS: Final = 60.0
"""A host that answers for this long without its daemon is like one that never had one."""
_PATIENT_SECONDS: Final = 1.0
"""The least timeout of all other probes, so that a distant backend can return."""
_WATCH_SECONDS: Final = 2.0
_HOST_SECONDS: Final = 1.0
_BACKOFF_SECONDS: Final = (1.0, 2.0, 4.0, 8.0)
_PROBATION_MAX_SECONDS: Final = 60.0
_DEAD_ROUNDS: Final = 5
"""Silent rounds that a dead host takes too, so that a pause of this process does not count towards the time."""


@dataclass(slots=True, eq=False)
class _Scheduled:
    due: float = inf
    is_running: bool = False
    checked_at: float = -inf
    since: float = -inf
    """When it last changed between answering and not."""
    is_repeating: bool = False
    """Whether the last probe was silent, and this one decides."""


@dataclass(slots=True, eq=False, kw_only=True)
class BackendProbes(_Scheduled):
    """The probes of one backend.

    Attributes:
        place: Where this host's kernel sends its connections.
        streak: The results in a row that passed, or that failed, like the last.
        must_prove: Whether it is out until a probe passes.
        is_on_probation: Whether it answers, but not yet for long enough.
        is_watched: Whether it is probed regularly.
        reported: The check that another node reports as failing: "" for TCP, or an HTTP path. Probes then make that check.
        own_path: The HTTP path that it must pass while ``must_prove``, until ``own_path_until``.
    """

    place: BackendKey
    result: Result | None = None
    reason: str = ""
    streak: int = 0
    has_answered: bool = False
    must_prove: bool = False
    is_on_probation: bool = False
    is_watched: bool = False
    reported: str | None = None
    own_path: str = ""
    own_path_until: float = -inf
    is_asked_for: bool = False
    is_urgent: bool = False
    flaps: int = 0
    probation_seconds: float = 0.0

    @property
    def fails(self) -> bool:
        return self.result not in {None, Result.PASSED}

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

    of: BackendProbes | HostProbes
    place: BackendKey
    timeout_seconds: float
    path: str = ""

    @property
    def refusal_passes(self) -> bool:
        return isinstance(self.of, HostProbes)


class Probes:
    """The schedule of all probes. The caller adds to ``backends`` and ``hosts`` through the methods, and deletes directly.

    Attributes:
        policy: That of this node's checks, whose ``rise`` and longer timeout apply to probes too.
    """

    def __init__(self, rng: Random, quick_seconds: float = QUICK_SECONDS) -> None:
        self.backends: dict[BackendKey, BackendProbes] = {}
        self.hosts: dict[str, HostProbes] = {}
        self.policy = CheckPolicy()
        self.probes_total = 0
        self._rng, self._quick_seconds = rng, quick_seconds
        self._queue: list[tuple[float, int, BackendKey | str]] = []
        self._order = count()
        self._subjects: dict[BackendProbes | HostProbes, BackendKey | str] = {}
        """Of the probes that are running."""

    # Reasons to probe

    def backend(self, key: BackendKey, place: BackendKey) -> BackendProbes:
        """The probes of a backend; made if there are none."""
        probes = self.backends.get(key)
        if probes is None:
            probes = self.backends[key] = BackendProbes(place=place)
        probes.place = place
        return probes

    def ask(self, key: BackendKey, at: float, *, is_urgent: bool = False) -> None:
        """Probe a known backend no later than ``at``, and report the result even if it is no news."""
        probes = self.backends[key]
        probes.is_asked_for = True
        probes.is_urgent |= is_urgent
        self._schedule(key, probes, at)

    def watch(self, key: BackendKey, now: float, *, is_watched: bool, reported: str | None) -> None:
        """Set whether a known backend is probed regularly, and the check that another node reports as failing."""
        probes = self.backends[key]
        if reported is None and probes.reported is not None and probes.fails:
            self.ask(key, now)  # its reporter has seen it return
        elif reported is not None and reported != probes.reported and not probes.fails:
            probes.streak = 0
            self._schedule(
                key, probes, now + self.policy.shorter_interval_seconds * self._rng.random()
            )  # not all hosts at once
        elif is_watched and not probes.is_watched:
            self._schedule(key, probes, now + _WATCH_SECONDS * self._rng.random())
        probes.is_watched, probes.reported = is_watched, reported

    def doubt(self, key: BackendKey, now: float) -> None:
        """Keep a known backend out until it passes a probe."""
        probes = self.backends[key]
        probes.must_prove = True
        if not probes.fails:
            probes.result, probes.streak = None, 0
        self.ask(key, now)

    def host(self, daemon: BackendKey, backends: Sequence[BackendKey], now: float) -> HostProbes:
        """Keep probing a host, from now on if that is new."""
        probes = self.hosts.get(daemon.address)
        if probes is None:
            probes = self.hosts[daemon.address] = HostProbes(daemon=daemon)
            self._schedule(daemon.address, probes, now)
        probes.daemon, probes.backends = daemon, backends
        return probes

    # Running them

    @property
    def due(self) -> float:
        """When to call :meth:`take` next; that may find nothing."""
        return self._queue[0][0] if self._queue else inf

    def take(self, now: float, limit: int) -> list[Probe]:
        """Up to ``limit`` probes that are due. Each must be given to :meth:`record`."""
        taken: list[Probe] = []
        while self.due <= now and len(taken) < limit:
            at, _, subject = heappop(self._queue)
            probes = self._find(subject)
            if probes is not None and probes.due == at:
                probes.due, probes.is_running, self._subjects[probes] = inf, True, subject
                taken.append(self._probe(probes, now))
        self.probes_total += len(taken)
        return taken

    def record(self, probe: Probe, result: Result | None, reason: str, now: float) -> bool:
        """Record a result, which is None if the probe was void. Return whether that may change a decision."""
        probes = probe.of
        probes.is_running, subject = False, self._subjects.pop(probes)
        if self._find(subject) is not probes:
            return False
        if result is None:
            is_news, pause = False, self._quick_seconds
        elif isinstance(probes, HostProbes):
            is_news, pause = _record_host(probes, now, answered=result is Result.PASSED)
        else:
            is_news, pause = self._record_backend(probes, result, reason, now)
        self._schedule(subject, probes, now + pause * self._rng.uniform(0.9, 1))
        return is_news

    def _find(self, subject: BackendKey | str) -> BackendProbes | HostProbes | None:
        return self.hosts.get(subject) if isinstance(subject, str) else self.backends.get(subject)

    def _schedule(self, subject: BackendKey | str, probes: _Scheduled, at: float) -> None:
        if at < probes.due and not probes.is_running:
            probes.due = at
            heappush(self._queue, (at, next(self._order), subject))

    def _probe(self, probes: BackendProbes | HostProbes, now: float) -> Probe:
        if isinstance(probes, HostProbes):
            tries_backend = probes.is_repeating and probes.backends
            place = probes.backends[probes.turn % len(probes.backends)] if tries_backend else probes.daemon
            return Probe(probes, place, self._quick_seconds)
        path = probes.reported or (probes.own_path if probes.must_prove and now < probes.own_path_until else "")
        is_quick = probes.is_urgent and not (path or probes.fails)
        patient = max(_PATIENT_SECONDS, self._quick_seconds, self.policy.timeout_seconds)
        return Probe(probes, probes.place, self._quick_seconds if is_quick else patient, path)

    def _record_backend(self, probes: BackendProbes, result: Result, reason: str, now: float) -> tuple[bool, float]:
        """Return whether the result is news, and the seconds until the next probe."""
        probes.is_repeating = result is Result.SILENT and not (probes.is_repeating or probes.fails)
        if probes.is_repeating:
            return False, 0.0
        before, fails = (probes.result, probes.is_on_probation), result is not Result.PASSED
        if probes.result is None or fails != probes.fails:
            _note_change(probes, now, fails=fails)
        probes.result, probes.reason, probes.checked_at = result, reason, now
        probes.streak += 1
        if not fails:
            probes.has_answered, probes.must_prove = True, False
            probes.is_on_probation = now < probes.since + probes.probation_seconds
        refutes = not fails and probes.reported is not None and probes.streak == self.policy.rise
        is_news = probes.is_asked_for or refutes or before != (result, probes.is_on_probation)
        probes.is_asked_for = probes.is_urgent = False
        return is_news, self._pause_seconds(probes, now)

    def _pause_seconds(self, probes: BackendProbes, now: float) -> float:
        if probes.fails:
            return _BACKOFF_SECONDS[min(probes.streak, len(_BACKOFF_SECONDS)) - 1]
        if probes.reported is not None and probes.streak < self.policy.rise:
            return self.policy.shorter_interval_seconds
        if probes.is_on_probation:
            return min(_WATCH_SECONDS, probes.since + probes.probation_seconds - now + QUICK_SECONDS)
        return _WATCH_SECONDS if probes.is_watched else inf


def _note_change(probes: BackendProbes, now: float, *, fails: bool) -> None:
    if fails and not probes.is_on_probation:  # a failure during the probation begins the same one again
        was_in_use = not probes.must_prove and probes.reported is None
        probes.flaps = probes.flaps + was_in_use if now - probes.since < FLAP_SECONDS else 0
        is_flap = was_in_use and probes.flaps
        probes.probation_seconds = min(_PROBATION_MAX_SECONDS, 2.0 ** min(probes.flaps, 8)) if is_flap else 0.0
    if fails or probes.fails:  # a first answer is no return, and does not make the next failure a flap
        probes.since = now
    probes.streak = 0


def _record_host(probes: HostProbes, now: float, *, answered: bool) -> tuple[bool, float]:
    probes.is_repeating = not (answered or probes.is_repeating)
    if probes.is_repeating:
        return False, 0.0
    before, verdict = (probes.verdict, probes.has_lasted), Verdict.of(answered)
    if verdict is not probes.verdict:
        probes.verdict, probes.since, probes.silent_rounds = verdict, now, 0
    probes.checked_at = now
    probes.silent_rounds += not answered
    probes.turn += not answered
    is_dead = now - probes.since >= DEAD_SECONDS and probes.silent_rounds >= _DEAD_ROUNDS
    probes.has_lasted = now - probes.since >= UNATTENDED_SECONDS if answered else is_dead
    return before != (verdict, probes.has_lasted), _WATCH_SECONDS if is_dead else _HOST_SECONDS
