"""When this host probes a backend or a host, and what it has seen so far. Pure.

A probe is the beginning of one TCP connection. Times are seconds of a monotonic clock.

1. A backend is probed when something gives a reason, and regularly only while it is watched, strained or out.
2. One refusal is a result. Silence takes two probes in a row, since a packet may be lost. A client's overdue SYN counts as
   the first.
3. A probe waits twice the last measured round trip. After that it counts as missed, but goes on listening. A late answer is
   still an answer, and is no flap.
4. A silence that ends soon is a *hiccup*. An overloaded server has many and a dead one has none, so after a hiccup it takes
   longer until a silence is believed. But one silent probe then steers connections away, if a client's packet was lost too.
5. A backend that returns from a short silence must answer for a while. So must one that fails again within
   ``FLAP_SECONDS`` of its return, and that while doubles each time.
6. A host is probed at its daemon's port and, if that is silent, at one backend. A refusal is an answer.
7. On a host without a daemon, a full queue must not pass for death. So every other probe of its backend is a bare ACK, which a
   kernel refuses however full its queues are. A packet on an open connection is an answer too. A drained server may have closed
   its port behind a firewall, so it is dead only if the network also reports its host as unreachable.
8. Probes of a failing backend become rarer, unless clients wait for its return because their service has no other.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from heapq import heappop, heappush
from itertools import count
from math import inf
from random import Random
from typing import Final, NamedTuple

from pyminuteman._util.verdict import Verdict
from pyminuteman.controller.backends.evidence.probe_records import (
    DEAD_PROBES,
    DEAD_SECONDS,
    FLAP_SECONDS,
    BackendProbes,
    Gateway,
    HostProbes,
    Scheduled,
)
from pyminuteman.health.hysteresis import CheckPolicy
from pyminuteman.health.results import Obstacle, Result
from pyminuteman.vips.model import BackendKey

QUICK_SECONDS: Final = 0.2
"""The least timeout of a probe. Hosts within a site answer in milliseconds."""
LISTEN_SECONDS: Final = 3.0
"""How long after its start a probe's answer still counts."""
UNATTENDED_SECONDS: Final = 60.0
"""A host that answers for this long without its daemon is like one that never had one."""
_STRAIN_SECONDS: Final = 15.0
"""Hiccups are forgotten after this long without another."""
_REPEATED_SYN_SECONDS: Final = 0.9
"""An answer that is this much later than usual is to the SYN that Linux repeats after a second (TCP_TIMEOUT_INIT)."""
_EAGER_SECONDS: Final = 0.05
_WATCH_SECONDS: Final = 2.0
_HOST_SECONDS: Final = 1.0
_BACKOFF_MIN_SECONDS, _BACKOFF_MAX_SECONDS = 0.5, 8.0
AWAITED_PER_SECOND: Final = 250.0
"""The probes that rule 8 may add, for all services together."""
_DEAD_ROUNDS: Final = 5
"""Silent rounds that a dead host takes too, so that a pause of this process does not count towards the time."""


class Probe(NamedTuple):
    """A probe to run: an HTTP request if it has a ``path``, and else a SYN or an ACK. For a host, a refusal passes."""

    subject: BackendKey | str
    of: BackendProbes | HostProbes
    endpoint: BackendKey
    began_at: float
    timeout_seconds: float
    path: str = ""
    is_ack: bool = False

    @property
    def asks_for_any_sign(self) -> bool:
        return isinstance(self.of, HostProbes) and not self.of.has_daemon

    @property
    def asks_link(self) -> bool:
        return isinstance(self.of, HostProbes) and self.of.has_drained_backend

    @property
    def refusal_passes(self) -> bool:
        return isinstance(self.of, HostProbes)

    @property
    def listen_seconds(self) -> float:
        """How long to wait for a late answer. An HTTP request repeats a health check, whose timeout is the operator's."""
        return self.timeout_seconds if self.path else max(self.timeout_seconds, LISTEN_SECONDS)


_Queue = list[tuple[float, int, BackendKey | str]]


class Probes:
    """The schedule of all probes. Others only read ``backends`` and ``hosts``.

    Attributes:
        policy: That of this node's checks, whose ``rise`` and timeout apply to probes that repeat a check.
        host_changes: Grows when the probes of a host end, or have a result that may change a decision.
    """

    def __init__(self, rng: Random) -> None:
        self.backends: dict[BackendKey, BackendProbes] = {}
        self.hosts: dict[str, HostProbes] = {}
        self.policy = CheckPolicy()
        self.probes_total = 0
        self.host_changes = 0
        self.rng = rng
        self._urgent: _Queue = []
        self._of_failing: _Queue = []
        """These come second, so that many dead backends cannot delay the probes for which clients wait."""
        self._order = count()
        self._awaited: Mapping[BackendKey | str, float] = {}
        """The longest pause for each backend whose return clients wait for."""

    def follow(self, policy: CheckPolicy) -> None:
        self.policy = policy

    # Reasons to probe

    def backend(self, key: BackendKey, endpoint: BackendKey, round_trip_seconds: float | None = None) -> BackendProbes:
        """The probes of a backend; made if there are none. A check's round trip counts until a probe has measured one."""
        probes = self.backends.get(key)
        if probes is None:
            probes = self.backends[key] = BackendProbes(endpoint=endpoint)
        probes.endpoint = endpoint
        if round_trip_seconds is not None and not probes.has_answered:
            probes.round_trip_seconds = round_trip_seconds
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

    def doubt(self, key: BackendKey, now: float, path: str = "") -> None:
        """Keep a known backend out until it passes a probe, which asks for this HTTP path if there is one."""
        probes = self.backends[key]
        probes.own_path = path
        probes.own_path_until = inf
        probes.must_prove = True
        if not probes.fails:
            probes.result = None
            probes.streak = 0
        self.ask(key, now)

    def await_returns(self, services: Collection[Collection[BackendKey]], now: float) -> None:
        """Set the known backends of each service whose clients wait for one to return."""
        pauses: dict[BackendKey | str, float] = {}
        rate_left = AWAITED_PER_SECOND
        # Each service gets an equal share, and what a small one does not need goes to the larger ones.
        for done, keys in enumerate(sorted(services, key=len)):
            share = rate_left / (len(services) - done)
            new = [key for key in keys if key not in pauses]
            pause = max(_BACKOFF_MIN_SECONDS, len(new) / share)
            rate_left -= len(new) / pause
            for key in new:
                pauses[key] = pause
                if key not in self._awaited:
                    self._schedule(key, self.backends[key], now + pause * self.rng.random())
        self._awaited = pauses

    def note_timeouts(self, key: BackendKey, reason: str, at: float) -> None:
        """Take the timeouts of a check that only connects as silent probes, and go on from there."""
        probes = self.backends[key]
        if probes.checked_at < at and not probes.fails:
            _note_failure(probes, at)
            probes.result = Result.SILENT
            probes.reason = reason
            probes.checked_at = at
            self.ask(key, at)

    def note_lost_syn(self, key: BackendKey, now: float) -> None:
        self.backends[key].syn_lost_at = now

    def limit_own_path(self, key: BackendKey, until: float) -> None:
        """Let a probe without the HTTP path of :meth:`doubt` be enough from this time on."""
        probes = self.backends[key]
        probes.own_path_until = min(probes.own_path_until, until)

    def share_strain(self, siblings: Collection[BackendKey]) -> None:
        """Note that these known backends share their clients. If one has hiccups, another's fresh silence may be load too."""
        records = [self.backends[key] for key in siblings]
        if not any(probes.hiccups for probes in records):
            return
        for probes in records:
            if probes.result is Result.SILENT and not probes.has_lasting_silence:
                probes.has_strained_sibling = True

    def forgive(self, key: BackendKey) -> None:
        """Forget the flaps of a known backend."""
        self.backends[key].flaps = 0

    def forget(self, key: BackendKey) -> None:
        del self.backends[key]

    def host(
        self,
        daemon: BackendKey,
        backends: Sequence[BackendKey],
        now: float,
        *,
        seen: Iterable[BackendKey] = (),
        has_daemon: bool = True,
    ) -> HostProbes:
        """Keep probing a host, from now on if that is new. ``seen`` are all the backends that it has."""
        probes = self.hosts.get(daemon.address)
        if probes is None or (probes.has_daemon and not has_daemon):  # the probes so far did not follow rule 7
            probes = self.hosts[daemon.address] = HostProbes(daemon=daemon)
            self._schedule(daemon.address, probes, now)
        probes.daemon = daemon
        probes.backends = backends
        probes.seen.update(seen)
        probes.has_daemon = has_daemon
        return probes

    def gateway(self, gateway: Gateway, now: float) -> HostProbes:
        """Keep probing a gateway, from now on if that is new."""
        if gateway.name not in self.hosts:
            self.hosts[gateway.name] = HostProbes(daemon=BackendKey(gateway.address, 0), gateway=gateway)
            self._schedule(gateway.name, self.hosts[gateway.name], now)
        return self.hosts[gateway.name]

    def keep_hosts(self, addresses: Collection[str]) -> None:
        """Stop probing all other hosts."""
        for address in self.hosts.keys() - addresses:
            del self.hosts[address]
            self.host_changes += 1

    def note_packets(self, address: str, now: float) -> None:
        """IPVS has counted packets from a host on open connections."""
        probes = self.hosts.get(address)
        # IPVS also counts the ICMP errors that say that the host is gone (handle_response_icmp in ip_vs_core.c).
        if probes is not None and now - probes.unreachable_at > DEAD_SECONDS:
            self.host_changes += _record_host(probes, now, answered=True)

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

    def record(self, probe: Probe, result: Result | None, reason: str, now: float, obstacle: Obstacle | None = None) -> bool:
        """Record a result, which is None if the probe was void. Return whether that may change a decision."""
        probe.of.is_running = False
        if result is Result.SILENT and probe.of.answered_at > probe.began_at:
            result = None  # an earlier probe was answered meanwhile, so this one's timeout was too short
        if result is None:
            self._schedule(probe.subject, probe.of, now + QUICK_SECONDS)
            return False
        return self._record(probe, result, reason, now, obstacle, is_late=False)

    def record_late(self, probe: Probe, result: Result, reason: str, now: float, obstacle: Obstacle | None = None) -> bool:
        """Record the answer to a probe that :meth:`record` has already had as silent or void."""
        if probe.of.answered_at > probe.began_at:
            return False  # a newer answer is known
        return self._record(probe, result, reason, now, obstacle, is_late=True)

    def _record(
        self, probe: Probe, result: Result, reason: str, now: float, obstacle: Obstacle | None, *, is_late: bool
    ) -> bool:
        probes = probe.of
        if self._find(probe.subject) is not probes:
            return False
        if isinstance(probes, HostProbes):
            if result is Result.REFUSED:  # its own refusals pass, so this one is the network's
                probes.unreachable_at = now
            was_unreachable, probes.is_unreachable = probes.is_unreachable, now - probes.unreachable_at < DEAD_SECONDS
            is_news = _record_host(probes, now, answered=result is Result.PASSED)
            is_news |= probes.has_drained_backend and probes.is_unreachable != was_unreachable
            self.host_changes += is_news
            pause = _host_pause_seconds(probes)
        else:
            is_news = self._record_backend(probes, probe, result, now, obstacle, is_late=is_late)
            if probes.result is result:
                probes.reason = reason
                probes.obstacle = obstacle
            pause = min(self._pause_seconds(probes, now), self._awaited.get(probe.subject, inf))
            if result is Result.PASSED:
                self._ask_dead_host(probe.endpoint.address, now)
        if result is not Result.SILENT:
            probes.answered_at = now
        if result is Result.PASSED and not probe.path:
            probes.round_trip_seconds = min(now - probe.began_at, LISTEN_SECONDS)
        probes.jitter = self.rng.random()
        self._schedule(probe.subject, probes, now + pause * (0.9 + 0.1 * probes.jitter))
        return is_news

    def _ask_dead_host(self, address: str, now: float) -> None:
        """A backend that has answered stays out while its host counts as dead, whose next probe may be seconds away."""
        host = self.hosts.get(address)
        if host is not None and host.is_dead:
            self._schedule(address, host, now)

    def _find(self, subject: BackendKey | str) -> BackendProbes | HostProbes | None:
        return self.hosts.get(subject) if isinstance(subject, str) else self.backends.get(subject)

    def _schedule(self, subject: BackendKey | str, probes: Scheduled, at: float) -> None:
        if probes.is_running or at >= probes.due:
            return
        probes.due = at
        is_failing = isinstance(probes, BackendProbes) and probes.fails
        heappush(self._of_failing if is_failing else self._urgent, (at, next(self._order), subject))

    def _probe(self, subject: BackendKey | str, probes: BackendProbes | HostProbes, now: float) -> Probe:
        timeout = max(QUICK_SECONDS, 2 * probes.round_trip_seconds)
        if isinstance(probes, HostProbes):
            return _probe_of_host(probes, now, timeout)
        path = probes.reported or ""
        if not path and probes.must_prove and now < probes.own_path_until:
            path = probes.own_path
        if path:
            timeout = max(timeout, self.policy.timeout_seconds)
        return Probe(subject, probes, probes.endpoint, now, timeout, path)

    def _record_backend(
        self, probes: BackendProbes, probe: Probe, result: Result, now: float, obstacle: Obstacle | None, *, is_late: bool
    ) -> bool:
        before = _outline(probes)
        if probes.answered_at < probes.syn_lost_at > now - _REPEATED_SYN_SECONDS:
            is_late = True  # without the hurry, this silence would have ended unnoticed
        if result is Result.SILENT:
            # A longer gap since the last probe is a pause of this process, in which the backend may have answered.
            gap = now - probes.checked_at if probes.result is Result.SILENT else 0.0
            probes.silent_seconds += max(probe.timeout_seconds, min(gap, probe.timeout_seconds + _BACKOFF_MIN_SECONDS))
            probes.silent_probes += DEAD_PROBES if probe.path else 1  # the timeout of a check is the operator's choice
            probes.is_repeating = _may_be_a_lost_packet(probes)
            if probes.is_repeating:
                return False
        else:
            _end_silence(probes, probe, now, obstacle, is_late=is_late)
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
        if probes.is_watched or probes.hiccups:
            return _WATCH_SECONDS
        return inf


def _probe_of_host(probes: HostProbes, now: float, timeout_seconds: float) -> Probe:
    if probes.gateway is not None:
        return Probe(probes.gateway.name, probes, probes.daemon, now, timeout_seconds)
    address = probes.daemon.address
    if not probes.is_repeating or not probes.backends:
        return Probe(address, probes, probes.daemon, now, timeout_seconds)
    # A firewall may be hiding the daemon's port.
    turn, is_ack = (probes.turn, 0) if probes.has_daemon else divmod(probes.turn, 2)
    return Probe(address, probes, probes.backends[turn % len(probes.backends)], now, timeout_seconds, is_ack=bool(is_ack))


def _may_be_a_lost_packet(probes: BackendProbes) -> bool:
    """Whether a silent probe must be repeated before it counts."""
    if probes.is_repeating or probes.fails:
        return False
    if probes.syn_lost_at > probes.answered_at:
        return False
    # After a hiccup, a client's lost packet and a probe's are no coincidence. A repeat would often find room in a full queue.
    return not (probes.hiccups and probes.is_asked_for)


def _pause_after_failure(probes: BackendProbes, now: float) -> float:
    if probes.result is Result.SILENT and not probes.has_lasting_silence:
        return _EAGER_SECONDS  # an overloaded server must be back in use before it has emptied its queue
    if probes.result is Result.SILENT and not probes.is_dead:
        return _BACKOFF_MIN_SECONDS
    away_seconds = now - probes.since
    return min(_BACKOFF_MAX_SECONDS, max(_BACKOFF_MIN_SECONDS, away_seconds / 2))


def _outline(probes: BackendProbes) -> tuple[object, ...]:
    """What decisions depend on."""
    silence = probes.has_missed_for_long, probes.has_lasting_silence, probes.is_dead
    return probes.result, probes.is_on_probation, bool(probes.hiccups), silence


def _end_silence(probes: BackendProbes, probe: Probe, now: float, obstacle: Obstacle | None, *, is_late: bool) -> None:
    """Count a hiccup if this answer shows that packets were lost, and not just slow."""
    was_silent = probes.is_repeating or probes.result is Result.SILENT
    was_repeated = not probe.path and now - probe.began_at >= probes.round_trip_seconds + _REPEATED_SYN_SECONDS
    if probes.is_dead:
        probes.hiccups = 0  # that was an outage
    elif obstacle is Obstacle.UNREACHABLE:
        probes.hiccups = 0  # so is this: the kernel reports a silent neighbour after three ARP requests (arp(7), mcast_solicit)
    elif was_repeated or (was_silent and not is_late):
        probes.hiccups += 1
        probes.hiccup_at = now
    elif now - probes.hiccup_at > _STRAIN_SECONDS:
        probes.hiccups = 0
    probes.silent_seconds = 0.0
    probes.silent_probes = 0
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
            if probes.result is Result.SILENT and probes.hiccups:
                # A queue that was full has room for this probe, and not yet for clients that are about to repeat their SYNs.
                probes.flaps = max(probes.flaps, 1)
            probes.returned_at = now
    probes.has_answered = True
    probes.must_prove = False
    probes.is_on_probation = now < probes.probation_ends_at


def _record_host(probes: HostProbes, now: float, *, answered: bool) -> bool:
    probes.is_repeating = not answered and not probes.is_repeating
    if probes.is_repeating:
        return probes.verdict is Verdict.UNKNOWN  # the connections that wait for it can be moved now
    before = probes.verdict, probes.has_missed_for_long, probes.has_lasted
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
    return before != (probes.verdict, probes.has_missed_for_long, probes.has_lasted)


def _host_pause_seconds(probes: HostProbes) -> float:
    if probes.is_repeating:
        return 0.0
    if probes.is_dead:
        return _WATCH_SECONDS
    return _HOST_SECONDS
