"""Gathers what is known of each backend, has :mod:`~pyminuteman.controller.backends.rule` grade it, and asks for probes. Pure.

The work grows with the backends that are in trouble, not with those that are well. Times are seconds of a monotonic clock.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from heapq import nsmallest
from math import inf
from typing import Final

from pyminuteman._util.verdict import Verdict
from pyminuteman.controller.backends import roles, rule, siblings
from pyminuteman.controller.backends.hosts import Gossip, HostNews, HostStates
from pyminuteman.controller.backends.probes import DEAD_SECONDS, BackendProbes, Probes
from pyminuteman.controller.backends.verdicts import Pair, VIPVerdict
from pyminuteman.health.monitor import Health
from pyminuteman.health.results import Result
from pyminuteman.ipvs import ForwardingMethod, Protocol
from pyminuteman.vips.choice import Trouble
from pyminuteman.vips.desired import DesiredTable
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPKey
from pyminuteman.vips.resolution import Adjustments, BackendTarget, Reach, place_of_backend

_ORPHAN_SECONDS: Final = 8.0
_SUSPECTS_MAX: Final = 256
_REFUSED_PAUSE_SECONDS, _SILENT_PAUSE_SECONDS = 0.1, 1.0
"""The least time between two probes that clients' connections cause."""
_DAEMON_CHECKS_SECONDS: Final = 15.0
"""By this long after its return, a daemon has checked its own backends, and reported them."""
_EJECTIONS: Final = frozenset({Trouble.OVERLOADED, Trouble.SILENT, Trouble.EJECTED})


@dataclass(frozen=True, slots=True, kw_only=True)
class Knowledge:
    """The inputs of a decision, besides this host's probes.

    Attributes:
        hosts: What the membership says, by address.
        checks: The results of this node's default checks.
        only_connects: Whether a backend's default check only opens a connection, as a probe does.
        has_verdict: Whether this node has published a verdict on a backend, perhaps before a restart.
        reports: The backends that nodes report, each with the check that could refute it: see ``BackendProbes.reported``.
        path_of: The path of the HTTP check that this node's sources give a backend; empty for none.
        operator: Drains and weights.
        of_vips: The verdicts of checks that belong to one VIP. For these backends, ``checks`` and ``reports`` do not count.
        unadmitted: The backends that wait for the first result of their check.
    """

    hosts: Mapping[str, HostNews] = field(default_factory=dict)
    checks: Mapping[BackendKey, Health] = field(default_factory=dict)
    only_connects: Callable[[BackendKey], bool] = lambda _backend: False
    has_verdict: Callable[[BackendKey], bool] = lambda _backend: False
    reports: Mapping[BackendTarget, str | None] = field(default_factory=dict)
    path_of: Callable[[Backend], str] = lambda _backend: ""
    operator: Adjustments = field(default_factory=Adjustments)
    of_vips: Mapping[Pair, VIPVerdict] = field(default_factory=dict)
    unadmitted: Mapping[Pair, Trouble] = field(default_factory=dict)


class BackendStates:
    """The states of a table's backends. The attributes are the results of the last :meth:`decide`.

    Attributes:
        hosts: The states of their hosts.
        failing: The backends that this node's default check proves to be bad.
        ejected: The backends against which only this host's probes speak.
        ejections: How often each backend has been ejected from each VIP.
        retried: The connections to each backend that got a second chance.
        again_at: When to decide again without any news.
        shares_paths_of_clients: Cleared by a caller in another network namespace. Probes then only confirm its own checks.
    """

    def __init__(self, table: DesiredTable, probes: Probes) -> None:
        self.table = table
        self.probes = probes
        self.hosts = HostStates(table, probes)
        self.failing: frozenset[BackendKey] = frozenset()
        self.ejected: frozenset[Pair] = frozenset()
        self.ejections: Counter[BackendTarget] = Counter()
        self.retried: Counter[BackendKey] = Counter()
        self.ejections_total = 0
        self.again_at = inf
        self.shares_paths_of_clients = True
        self._known = Knowledge()
        self._last = Adjustments()
        self._reports: dict[Pair, str | None] = {}
        self._standbys: set[Pair] = set()
        self._timing_out: set[BackendKey] = set()
        """The backends whose default check fails in a way that overload can explain too."""
        self._good_siblings: dict[tuple[VIPKey, bool], bool] = {}
        """By VIP and address family, within one decision. Each failing backend would search its VIP again."""

    # Deciding

    def decide(self, known: Knowledge, now: float) -> Adjustments:
        """Return the operator's adjustments with the trouble of each backend, and schedule the probes that are needed."""
        self._known = known
        self._decide_hosts(now)
        self._follow_reports()
        self._follow_checks(now)
        self._standbys = roles.possible_standbys(known.of_vips, self.table)
        self._watch(now)
        troubles: dict[BackendTarget, Trouble] = dict(known.unadmitted.items())
        unhealthy: set[Pair] = set()
        for vip_key, keys in self._troubled().items():
            vip = self.table.vips[vip_key]
            of_probes = self._grade_probes(vip, keys, now)
            for key in keys:
                of_check = self._grade_check((vip_key, key))
                of_probe = of_probes.get(key, Trouble.NONE)
                if Trouble.UNHEALTHY in {of_check, of_probe} or of_check is Trouble.EJECTED:
                    unhealthy.add((vip_key, key))
                if of_check is Trouble.ACCUSED and of_probe is Trouble.SILENT:
                    of_probe = Trouble.NONE  # it is the same silence, and the check is the better explanation
                if trouble := max(of_check, of_probe, troubles.get((vip_key, key), Trouble.NONE)):
                    troubles[vip_key, key] = trouble
        self._count_ejections(troubles, unhealthy)
        for pair in self._flows_of_silent_hosts():
            troubles.setdefault(pair, Trouble.SILENT)
        other_roles = roles.of_other_vips(known.of_vips, self.table) | set(filter(self._accepts_connections, self._standbys))
        self._last = replace(known.operator, unhealthy=frozenset(unhealthy), troubles=troubles, other_roles=other_roles)
        return self._last

    def _accepts_connections(self, pair: Pair) -> bool:
        probes = self.probes.backends.get(pair[1])
        if probes is not None and probes.fails:
            return False
        return pair[1] not in self.failing

    def _decide_hosts(self, now: float) -> None:
        self.hosts.decide(self._known.hosts, now)
        self.again_at = self.hosts.again_at
        for address in self.hosts.returned:  # it may have rebooted, and its servers may not have started
            for vip, backend in self.table.backends_on(address):
                if not self.table.takes_connections(vip.key, backend.key):
                    self.doubt(vip, backend, now)

    def _flows_of_silent_hosts(self) -> Iterable[Pair]:
        """UDP backends cannot be probed. Their flows move once this host has seen for itself that their host is silent."""
        for address in self.hosts.silent:
            for vip, backend in self.table.backends_on(address):
                if vip.key.protocol is Protocol.UDP:
                    yield vip.key, backend.key

    def _follow_reports(self) -> None:
        self._reports = {}
        for (only, key), check in self._known.reports.items():
            for vip in self.table.vips_with(key):
                if only in {None, vip} and (vip, key) not in self._known.of_vips:
                    self._reports[vip, key] = check

    def _follow_checks(self, now: float) -> None:
        """Sort the failures of this node's default checks into proofs, and timeouts that probes must confirm."""
        failing: set[BackendKey] = set()
        self._timing_out = set()
        self._good_siblings = {}
        failed = [(key, health) for key, health in self._known.checks.items() if health.confirmed and not health.healthy]
        failed.sort(
            key=lambda pair: -pair[1].since
        )  # a sibling that has answered since the last failure clears all earlier ones
        for key, health in failed:
            if not self._is_about_the_backend(key, health, now):
                continue
            may_be_overload = health.failure is Result.SILENT and self._known.only_connects(key)
            if not may_be_overload or key in self.failing:
                failing.add(key)
                continue
            for vip in self._tcp_vips_with(key)[:1]:
                probes = self._probes_of(vip, self.table.backend(vip.key, key))
                self.probes.note_timeouts(key, health.reason, health.since)
                (failing if rule.confirms(probes) else self._timing_out).add(key)
        self.failing = frozenset(failing)

    def _is_about_the_backend(self, key: BackendKey, health: Health, now: float) -> bool:
        vips = self._tcp_vips_with(key)
        counts = partial(
            rule.is_about_the_backend,
            health.failure,
            has_answered=health.has_passed,
            is_routed=bool(vips) and all(map(_is_routed, vips)),
        )
        if counts(sibling_answers=False):
            return True
        if self._known.has_verdict(key):  # it has answered before a restart. This is asked last, because it reads the store.
            return True
        self.again_at = min(self.again_at, now + DEAD_SECONDS)  # another kind of failure is no news to the monitor
        if not counts(sibling_answers=True):
            return False
        return any(self._has_good_sibling(vip, key, health.since, now) for vip in vips)

    def _has_good_sibling(self, vip: VIP, key: BackendKey, since: float, now: float) -> bool:
        service = vip.key, ":" in key.address
        if service not in self._good_siblings:
            self._good_siblings[service] = self._find_good_sibling(vip, key, since, now)
        return self._good_siblings[service]

    def _find_good_sibling(self, vip: VIP, key: BackendKey, since: float, now: float) -> bool:
        checks = self._known.checks
        if any(backend.key in checks and checks[backend.key].verdict is Verdict.GOOD for backend in vip.backends):
            return True
        unchecked = [backend for backend in self.usable(vip, key.address) if backend.key not in checks]
        return self.find_answering(vip, unchecked, since, now) is Verdict.GOOD

    def _watch(self, now: float) -> None:
        """Probe the backends of which clients tell this host nothing, and those that a check accuses. Forget the idle ones."""
        watched: dict[BackendKey, str | None] = dict.fromkeys(self._timing_out)
        for vip, backend, check in self._to_watch():
            if backend.key not in self._known.checks and self._is_up(backend):
                self._probes_of(vip, backend)
                watched[backend.key] = check
        for key, probes in list(self.probes.backends.items()):
            if not self.table.vips_with(key) or (probes.is_idle(now) and key not in watched):
                del self.probes.backends[key]
                continue
            self.probes.watch(key, now, is_watched=key in watched, reported=watched.get(key))
            if probes.fails and self._has_check_seen_return(key, probes):
                self.probes.ask(key, now)

    def _to_watch(self) -> Iterable[tuple[VIP, Backend, str | None]]:
        if not self.shares_paths_of_clients:
            return
        for vip_key, key in self._standbys:  # a standby that has stopped is a problem
            vip = self.table.vips[vip_key]
            yield vip, self.table.backend(vip.key, key), None
        for vip in map(self.table.vips.__getitem__, self.table.routed):  # their replies do not pass this host
            if vip.key.protocol is Protocol.TCP and vip.settings.second_chance:
                yield from ((vip, backend, None) for backend in vip.backends)
        for (vip_key, key), check in self._reports.items():
            if check is not None and vip_key.protocol is Protocol.TCP:
                vip = self.table.vips[vip_key]
                yield vip, self.table.backend(vip.key, key), check

    def _has_check_seen_return(self, key: BackendKey, probes: BackendProbes) -> bool:
        health = self._known.checks.get(key)
        if health is not None and health.verdict is Verdict.GOOD and health.since > probes.checked_at:
            return True
        for vip in self.table.vips_with(key):
            found = self._known.of_vips.get((vip, key))
            if found is not None and found.verdict is not Verdict.BAD and (vip, key) in self._last.unhealthy:
                return True
        return False

    def _troubled(self) -> dict[VIPKey, set[BackendKey]]:
        """The backends against which anything speaks, by VIP."""
        keys = {*self.failing, *self._timing_out}
        for key, probes in self.probes.backends.items():
            if probes.fails or rule.trouble_of_history(probes, is_in_use=False):
                keys.add(key)
        pairs = [(vip, key) for key in keys for vip in self.table.vips_with(key)]
        pairs += self._reports
        pairs += (pair for pair, found in self._known.of_vips.items() if found.verdict is Verdict.BAD)
        troubled: dict[VIPKey, set[BackendKey]] = {}
        for vip, key in pairs:
            troubled.setdefault(vip, set()).add(key)
        return troubled

    def _check_verdict(self, pair: Pair) -> Verdict:
        """The verdict of the check that counts for a backend behind one VIP."""
        if pair in self._known.of_vips:
            return self._known.of_vips[pair].verdict
        health = self._known.checks.get(pair[1])
        return Verdict.UNKNOWN if health is None else health.verdict

    def _grade_check(self, pair: Pair) -> Trouble:
        """What health checks say against a backend."""
        vip, key = pair
        verdict = self._check_verdict(pair)
        if verdict is Verdict.GOOD:
            return Trouble.NONE  # also against another node's report
        if pair in self._known.of_vips:
            return Trouble.UNHEALTHY if verdict is Verdict.BAD else Trouble.NONE
        is_tcp = vip.protocol is Protocol.TCP  # the default check says nothing about UDP
        if is_tcp and key in self.failing:
            # If all backends fail, one that refuses our check must not rank above one that refuses our probe.
            has_connected = self._known.checks[key].failure not in {Result.REFUSED, Result.SILENT}
            return Trouble.UNHEALTHY if has_connected else Trouble.EJECTED
        if pair in self._reports:
            return self._grade_report(pair)
        if is_tcp and key in self._timing_out:
            probes = self.probes.backends[key]
            return Trouble.ACCUSED if probes.fails and not probes.lapses else Trouble.NONE
        return Trouble.NONE

    def _grade_report(self, pair: Pair) -> Trouble:
        """Another node's check fails. The cause may be that node's own network, so this host repeats the check if it can."""
        probes = self.probes.backends.get(pair[1])
        if probes is None or probes.reported is None:
            return Trouble.UNHEALTHY  # it cannot
        if not probes.fails and probes.streak >= self.probes.policy.rise:
            return Trouble.NONE
        if rule.confirms(probes) or pair in self._last.unhealthy:
            return Trouble.UNHEALTHY
        if pair[0].protocol is not Protocol.TCP:
            return Trouble.UNHEALTHY  # flows cannot be steered without being moved
        if probes.lapses:
            return Trouble.NONE  # overload explains the report, and the probes are graded by themselves
        return Trouble.ACCUSED

    def _grade_probes(self, vip: VIP, keys: Collection[BackendKey], now: float) -> dict[BackendKey, Trouble]:
        """What this host's probes say against some backends of a VIP."""
        if vip.key.protocol is not Protocol.TCP:
            return {}
        probed = {key: self.probes.backends[key] for key in keys if key in self.probes.backends}
        silent = {key: probes for key, probes in probed.items() if probes.result is Result.SILENT}
        if any(probes.lapses for probes in probed.values()):
            for probes in silent.values():
                if not probes.has_lasting_silence:
                    probes.has_strained_sibling = True
        others_answer = {is_ipv6: self._others_answer(vip, silent, now, is_ipv6=is_ipv6) for is_ipv6 in (False, True)}
        troubles: dict[BackendKey, Trouble] = {}
        for key, probes in probed.items():
            self._limit_own_path(self.table.backend(vip.key, key), probes, now)
            is_in_use = self.table.takes_connections(vip.key, key)
            if probes.is_on_probation and all(self.table.takes_connections(other, key) for other in self.table.vips_with(key)):
                probes.flaps = 0  # it was needed, so it is forgiven
            trouble = rule.trouble_of_history(probes, is_in_use=is_in_use)
            if probes.fails:
                trouble = self._with_failure(vip, key, trouble, others_answer[":" in key.address])
            troubles[key] = trouble
        return troubles

    def _with_failure(self, vip: VIP, key: BackendKey, of_history: Trouble, others_answer: Verdict) -> Trouble:
        probes, pair = self.probes.backends[key], (vip.key, key)
        counts = rule.is_about_the_backend(
            probes.result, has_answered=probes.has_answered, is_routed=_is_routed(vip), sibling_answers=True
        )
        if not counts:
            return Trouble.NONE  # it can never pass a probe, so it need not prove itself either
        before = self._last.troubles.get(pair, Trouble.NONE)
        of_failure = rule.trouble_of_failure(probes, check=self._check_verdict(pair), siblings=others_answer, before=before)
        return max(of_history, of_failure)

    def _others_answer(self, vip: VIP, silent: Mapping[BackendKey, BackendProbes], now: float, *, is_ipv6: bool) -> Verdict:
        """Whether a backend of this address family has answered since these fell silent."""
        of_family = [key for key in silent if (":" in key.address) == is_ipv6]
        if not of_family:
            return Verdict.UNKNOWN
        others = [backend for backend in self.usable(vip, of_family[0].address) if backend.key not in silent]
        return self.find_answering(vip, others, max(silent[key].since for key in of_family), now)

    def _limit_own_path(self, backend: Backend, probes: BackendProbes, now: float) -> None:
        """Our sources' HTTP path may be closed to other hosts. So it counts only until the backend's own daemon has checked."""
        news = self._known.hosts.get(backend.agent)
        if news is None or news.gossip is Gossip.ALIVE:
            probes.own_path_until = min(probes.own_path_until, now + _DAEMON_CHECKS_SECONDS)

    def _count_ejections(self, troubles: Mapping[BackendTarget, Trouble], unhealthy: Collection[Pair]) -> None:
        silent_or_refusing = {(vip, key) for (vip, key), trouble in troubles.items() if vip and trouble in _EJECTIONS}
        self.ejected = frozenset(silent_or_refusing.difference(unhealthy))
        for pair in self.ejected:
            if self._last.troubles.get(pair, Trouble.NONE) < Trouble.FLAPPING:
                self.ejections[pair] += 1
                self.ejections_total += 1
        for target in [(vip, key) for vip, key in self.ejections if vip not in self.table.vips_with(key)]:
            del self.ejections[target]
        for key in [key for key in self.retried if not self.table.vips_with(key)]:
            del self.retried[key]

    # Reasons to probe

    def doubt(self, vip: VIP, backend: Backend, now: float) -> None:
        """Keep a backend out until it passes a probe. Those of UDP and SCTP cannot be probed, and follow their host."""
        if vip.key.protocol is not Protocol.TCP or not self.shares_paths_of_clients:
            return
        probes = self._probes_of(vip, backend)
        probes.own_path = "" if vip.key in self.table.checked else self._known.path_of(backend)
        probes.own_path_until = inf
        self.probes.doubt(backend.key, now)

    def suspect(self, vip: VIP, backends: Sequence[Backend], failure: Result, now: float) -> None:
        """Probe because a client's connection to one of these backends fails."""
        pause = _REFUSED_PAUSE_SECONDS if failure is Result.REFUSED else _SILENT_PAUSE_SECONDS
        for backend in nsmallest(_SUSPECTS_MAX, filter(self._is_up, backends), key=self._checked_at):
            probes = self._probes_of(vip, backend)
            # With a fixed pause, probes can fall in step with a server that accepts at intervals, and always find room.
            earliest = probes.checked_at + pause * (1 + 0.5 * probes.jitter)
            self.probes.ask(backend.key, max(now, earliest))

    def usable(self, vip: VIP, like: str) -> list[Backend]:
        """The backends that could take a connection, in the family of the address ``like``."""
        return [
            backend for backend in vip.backends if (":" in backend.address) == (":" in like) and self._may_use(vip, backend)
        ]

    def _may_use(self, vip: VIP, backend: Backend) -> bool:
        if not self._is_up(backend):
            return False
        weight, _ = self._known.operator.weigh(vip.key, backend)
        if not weight:
            return False
        if not vip.settings.refuses:
            return True  # it is used at least as a last resort
        pair = vip.key, backend.key
        return pair not in self._last.unhealthy and self._last.troubles.get(pair) is not Trouble.UNCHECKED

    def find_answering(self, vip: VIP, backends: Sequence[Backend], since: float, now: float) -> Verdict:
        """See :func:`pyminuteman.controller.backends.siblings.find_answering`."""
        probes_of = partial(self._probes_of, vip)
        is_in_use = partial(self.table.takes_connections, vip.key)
        return siblings.find_answering(backends, self.probes, probes_of=probes_of, is_in_use=is_in_use, since=since, now=now)

    def answers(self, claimed: VIP, now: float) -> Verdict:
        """Whether any backend of a claim works. Where probes cannot tell, it is enough that its host is not dead."""
        vip = self.table.vips.get(claimed.key)
        backends = [
            backend
            for backend in claimed.backends
            if claimed.key in self.table.vips_with(backend.key) and self.hosts.reach.get(backend.agent) is not Reach.DOWN
        ]
        if vip is None or not backends:
            return Verdict.BAD
        if vip.key.protocol is not Protocol.TCP or _is_routed(vip):
            return Verdict.of(any(self._last.troubles.get((vip.key, one.key)) is not Trouble.EJECTED for one in backends))
        return self.find_answering(vip, backends, now - _ORPHAN_SECONDS, now)

    def placed_at(self, place: BackendKey) -> list[tuple[VIP, Backend]]:
        """The backends that this host's kernel reaches at a place, each with its VIP."""
        table = self.table
        placed = [(table.vips[key], table.backend(key, place)) for key in table.vips_with(place)]
        here = (pair for address in table.own_addresses for pair in table.backends_on(address))
        return placed or [(vip, backend) for vip, backend in here if backend.local == place]

    def _tcp_vips_with(self, key: BackendKey) -> list[VIP]:
        return [self.table.vips[vip] for vip in self.table.vips_with(key) if vip.protocol is Protocol.TCP]

    def _probes_of(self, vip: VIP, backend: Backend) -> BackendProbes:
        probes = self.probes.backend(backend.key, place_of_backend(vip, backend, self.table.own_addresses))
        health = self._known.checks.get(backend.key)
        has_measured = health is not None and not health.reason and self._known.only_connects(backend.key)
        if health is not None and has_measured and not probes.has_answered:
            probes.round_trip_seconds = health.took_seconds
        return probes

    def _checked_at(self, backend: Backend) -> float:
        probes = self.probes.backends.get(backend.key)
        return -inf if probes is None or probes.result is None else probes.checked_at

    def _is_up(self, backend: Backend) -> bool:
        return backend.agent not in self.hosts.reach


def _is_routed(vip: VIP) -> bool:
    return vip.settings.forward is not ForwardingMethod.MASQUERADE
