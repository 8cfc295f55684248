"""Gathers what is known of each backend, has :mod:`~pyminuteman.controller.backends.rule` grade it, and asks for probes. Pure.

The work grows with the backends that are in trouble, not with those that are well. Times are seconds of a monotonic clock.
"""

from collections.abc import Collection, Container, Iterable, Mapping
from dataclasses import replace
from functools import partial
from math import inf
from typing import Final

from pyminuteman._util.pieces import Pieces
from pyminuteman._util.verdict import Verdict
from pyminuteman.addresses import IPV4, IPV6
from pyminuteman.controller.backends import rule
from pyminuteman.controller.backends.checks import roles
from pyminuteman.controller.backends.decision import Decision, HostDecision, mark
from pyminuteman.controller.backends.evidence.probe_records import DEAD_SECONDS, BackendProbes
from pyminuteman.controller.backends.evidence.shared_results import Pair, of_health
from pyminuteman.controller.backends.grading.cuts import Cuts
from pyminuteman.controller.backends.grading.drained import DrainedBackends
from pyminuteman.controller.backends.grading.hosts import HostStates
from pyminuteman.controller.backends.grading.routed import unlike_their_siblings
from pyminuteman.controller.backends.grading.suspects import Suspects
from pyminuteman.controller.backends.grading.view import DecisionView, is_routed
from pyminuteman.controller.backends.knowledge import Knowledge
from pyminuteman.controller.backends.probes.schedule import Probes
from pyminuteman.controller.backends.probes.witnesses import Routes, Witnesses
from pyminuteman.controller.backends.rule import Gossip
from pyminuteman.health.monitor import Health
from pyminuteman.health.results import Result
from pyminuteman.ipvs import Protocol
from pyminuteman.vips.choosing.choice import are_interchangeable
from pyminuteman.vips.choosing.standing import WELL, Finder, Finding, Standing, Standings, Trouble
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPKey
from pyminuteman.vips.table.desired import DesiredTable

_COMPARED_MAX: Final = 8
"""So many siblings show whether a VIP is overloaded."""
_DAEMON_CHECKS_SECONDS: Final = 15.0
"""By this long after its return, a daemon has checked its own backends, and reported them."""
_ENDED_REPORT_SECONDS: Final = 1.0
"""A probe and its repeat take less. But a host that cannot send them never has a result."""


class Grader:
    """Makes the decisions on a table's hosts, grades and cuts. Its fields are of the one that is being made."""

    def __init__(self, table: DesiredTable, probes: Probes, routes: Routes) -> None:
        self._table = table
        self._probes = probes
        self._routes = routes
        self._host_states = HostStates(table, probes)
        self._witnesses = Witnesses(table, probes, routes)
        self._cuts = Cuts(table, probes, self._witnesses)
        self._drained = DrainedBackends(table, Witnesses(table, probes, routes))
        self._suspects = Suspects(table)
        self._draft = DecisionView(table, probes, routes)
        """The new knowledge and hosts with the previous grades, so that no grade depends on the order of grading."""
        self._known = Knowledge()
        self._hosts = HostDecision()
        self._failing: frozenset[BackendKey] = frozenset()
        self._again_at = inf
        self._in_trouble: set[VIPKey] = set()
        """The VIPs in which more than a suspected host spoke against a backend at the last decision."""
        self._reports: dict[Pair, str | None] = {}
        self._ended_reports: dict[Pair, float] = {}
        """Those of ``_reports`` that only wait for this host's first probe, and until when."""
        self._replicas: set[Pair] = set()
        self._timing_out: set[BackendKey] = set()
        """The backends whose default check fails in a way that overload can explain too."""
        self._discounted: set[BackendKey] = set()
        """Those whose default check fails in a way that may be wrong about a working service."""
        self._unlike_siblings: set[Pair] = set()
        self._good_siblings: dict[tuple[VIPKey, int], bool] = {}
        """By VIP and address family, within one decision. Each failing backend would search its VIP again."""
        self._dispensable: set[BackendKey] = set()
        """The backends on probation that some VIP does without, within one decision. Each of their VIPs would search again."""

    def deciding(self, known: Knowledge, previous: Decision, now: float) -> Pieces[Decision]:
        """Decide, and schedule probes. The table must not change meanwhile. A probe that ends causes another decision."""
        self._known, self._again_at, self._dispensable = known, inf, set()
        hosts = self._hosts = self._host_states.decide(known, previous.hosts, now)
        self._draft.decision = replace(previous, known=known, hosts=hosts)
        self._drained.decide(hosts, previous, now)
        self._doubt_backends_on(hosts.returned, now)
        yield from self._follow_reports(now)
        yield from self._follow_checks(previous, now)
        self._replicas = roles.possible_replicas(known.of_vips, self._table)
        yield from self._watch(previous, now)
        self._unlike_siblings = yield from unlike_their_siblings(self._draft, self._failing, now)
        grades = yield from self._grade_all(previous, now)
        cuts = self._cuts.decide(known, hosts, grades, previous.cuts, now)
        self._probes.keep_hosts(hosts.probed.keys() | self._witnesses.probed | self._drained.witnesses.probed)
        mark(grades, self._cuts.uncut, keeps_connections=True)
        mark(grades, roles.of_other_vips(known.of_vips, self._table), has_other_role=True)
        mark(grades, filter(self._accepts_connections, self._replicas), has_other_role=True)
        again_at = min(hosts.again_at, self._again_at, cuts.again_at, self._drained.again_at)
        return Decision(
            known=known,
            hosts=hosts,
            failing=self._failing,
            cuts=cuts,
            adjustments=replace(known.operator, departed=hosts.departed),
            standings=grades,
            again_at=again_at,
        )

    def _grade_all(self, previous: Decision, now: float) -> Pieces[dict[Pair, Standing]]:
        known, suspects = self._known, self._suspects
        dead = self._dead_with_their_hosts(previous)
        troubled = self._troubled(dead)
        suspects.follow(self._hosts, known.operator)
        # The last decision counts too, because it says which siblings may be used.
        before, self._in_trouble = self._in_trouble, {*troubled, *(vip for vip, _ in known.unadmitted)}
        uncached = before | self._in_trouble
        discounted = ((vip.key, key) for key in self._discounted for vip in self._tcp_vips_with(key))
        grades = {pair: Standing(finding=self._of_check(pair)) for pair in discounted if pair not in known.of_vips}
        grades.update(zip(known.unadmitted, map(rule.UNADMITTED.__getitem__, known.unadmitted.values()), strict=True))
        for vip in troubled | suspects.backends:
            of_vip = suspects.grades.pop(vip, None)
            if of_vip is None or vip in uncached:
                keys = troubled.get(vip, set()) | suspects.backends.get(vip, set())
                keys.update(self._compared_with(vip, keys))
                dead.difference_update((vip, key) for key in keys)
                of_vip = yield from self._grade(self._table.vips[vip], keys, previous, now)
            if vip not in uncached:
                suspects.grades[vip] = of_vip
            grades.update(of_vip)
        for pair in dead:
            finding = rule.finding_of(self._probes.backends[pair[1]])
            grades[pair] = Standing(Trouble.EJECTED, is_excused=grades.get(pair, WELL).is_excused, finding=finding)
        return grades

    def _grade(self, vip: VIP, keys: Collection[BackendKey], previous: Decision, now: float) -> Pieces[Standings]:
        grades = {}
        of_siblings = self._follow_probes(vip, keys, now)
        for key in keys:
            yield
            standing = rule.grade(self._evidence(vip, key, of_siblings[key.family], previous))
            if standing != WELL:
                grades[vip.key, key] = standing
        return grades

    def _accepts_connections(self, pair: Pair) -> bool:
        probes = self._probes.backends.get(pair[1])
        if probes is not None and probes.fails:
            return False
        return pair[1] not in self._failing

    def _doubt_backends_on(self, returned: Iterable[str], now: float) -> None:
        for address in returned:  # it may have rebooted, and its servers may not have started
            for vip, backend in self._table.backends_on(address):
                if not self._table.takes_connections(vip.key, backend.key):
                    self._draft.doubt(vip, backend, now)

    def _follow_reports(self, now: float) -> Pieces[None]:
        before, self._reports = self._reports, {}
        for (only, key), check in self._known.reports.items():
            yield
            users = self._table.vips_with(key)
            for vip in users if only is None else (only,):  # each of a backend's many VIPs may have a report of its own
                if vip in users and (vip, key) not in self._known.of_vips:
                    self._reports[vip, key] = check
        # A report also ends when the backend's own host takes the check over, and that host has no result yet.
        ended, self._ended_reports = self._ended_reports, {}
        for pair in before:
            yield
            until = ended.get(pair, now + _ENDED_REPORT_SECONDS)
            if now < until and self._has_ended_untested(pair):
                self._ended_reports[pair] = until
                self._reports[pair] = ""  # a plain probe, because the check may answer only the backend's own host
                self._probes.ask(pair[1], now)
                self._again_at = min(self._again_at, until)

    def _has_ended_untested(self, pair: Pair) -> bool:
        """Whether a backend is out for a report that has ended before this host's first probe had a result."""
        vip, key = pair
        if pair in self._reports or pair in self._known.of_vips:
            return False
        probes = self._probes.backends.get(key)
        if probes is None or probes.reported is None:
            return False
        if probes.streak > 0:
            return False
        if vip.protocol is not Protocol.TCP:
            return False
        return vip in self._table.vips_with(key) and not self._table.takes_connections(vip, key)

    def _follow_checks(self, previous: Decision, now: float) -> Pieces[None]:
        """Ask the rule which failures of this node's default checks are proof, and have the others probed."""
        failing: set[BackendKey] = set()
        self._timing_out, self._discounted = set(), set()
        self._good_siblings = {}
        failed = [(key, health) for key, health in self._known.checks.items() if health.confirmed and not health.healthy]
        # A sibling that has answered since the last failure clears all earlier ones.
        failed.sort(key=lambda pair: -pair[1].since)
        for key, health in failed:
            yield
            if not self._is_about_the_backend(key, health, now):
                self._discounted.add(key)
                continue
            if rule.is_proof_by_itself(
                health.failure, only_connects=self._known.only_connects(key), was_proof=key in previous.failing
            ):
                failing.add(key)
                continue
            for vip in self._tcp_vips_with(key)[:1]:
                probes = self._draft.probes_of(vip, self._table.backend(vip.key, key))
                self._probes.note_timeouts(key, health.reason, health.since)
                if rule.confirms(probes):
                    failing.add(key)
                else:
                    self._timing_out.add(key)
        self._failing = frozenset(failing)

    def _is_about_the_backend(self, key: BackendKey, health: Health, now: float) -> bool:
        vips = self._tcp_vips_with(key)
        counts = partial(
            rule.is_about_the_backend,
            health.failure,
            has_answered=health.has_passed,
            is_routed=bool(vips) and all(map(is_routed, vips)),
        )
        if counts(sibling_answers=False):
            return True
        if self._known.has_verdict(key):  # it has answered before a restart. This is asked last, because it reads the store.
            return True
        self._again_at = min(self._again_at, now + DEAD_SECONDS)  # another kind of failure is no news to the monitor
        if not counts(sibling_answers=True):
            return False
        return any(self._has_good_sibling(vip, key, health.since, now) for vip in vips)

    def _has_good_sibling(self, vip: VIP, key: BackendKey, since: float, now: float) -> bool:
        service = vip.key, key.family
        if service not in self._good_siblings:
            self._good_siblings[service] = self._find_good_sibling(vip, key, since, now)
        return self._good_siblings[service]

    def _find_good_sibling(self, vip: VIP, key: BackendKey, since: float, now: float) -> bool:
        checks = self._known.checks
        if any(backend.key in checks and checks[backend.key].verdict is Verdict.GOOD for backend in vip.backends):
            return True
        unchecked = [backend for backend in self._draft.usable(vip, key.family) if backend.key not in checks]
        return self._draft.find_answering(vip, unchecked, since, now) is Verdict.GOOD

    def _watch(self, previous: Decision, now: float) -> Pieces[None]:
        """Probe the backends of which clients tell this host nothing, and those that a check accuses. Forget the idle ones."""
        watched: dict[BackendKey, str | None] = dict.fromkeys(self._timing_out)
        for vip, backend, check in self._to_watch():
            yield
            if backend.key not in self._known.checks and self._draft.is_up(backend):
                self._draft.probes_of(vip, backend)
                watched[backend.key] = check
        for key, probes in list(self._probes.backends.items()):
            yield
            if not self._table.vips_with(key) or (probes.is_idle(now) and key not in watched):
                self._probes.forget(key)
                continue
            self._probes.watch(key, now, is_watched=key in watched, reported=watched.get(key))
            if probes.fails and self._has_check_seen_return(key, probes, previous):
                self._probes.ask(key, now)

    def _to_watch(self) -> Iterable[tuple[VIP, Backend, str | None]]:
        if not self._routes.are_those_of_clients:
            return
        for vip_key, key in self._replicas:  # a replica that has stopped is a problem
            vip = self._table.vips[vip_key]
            yield vip, self._table.backend(vip.key, key), None
        for vip in map(self._table.vips.__getitem__, self._table.routed):  # their replies do not pass this host
            if vip.key.protocol is Protocol.TCP and vip.settings.second_chance:
                yield from ((vip, backend, None) for backend in vip.backends)
        for (vip_key, key), check in self._reports.items():
            if check is not None and vip_key.protocol is Protocol.TCP:
                vip = self._table.vips[vip_key]
                yield vip, self._table.backend(vip.key, key), check

    def _has_check_seen_return(self, key: BackendKey, probes: BackendProbes, previous: Decision) -> bool:
        health = self._known.checks.get(key)
        if health is not None and health.verdict is Verdict.GOOD and health.since > probes.checked_at:
            return True
        for vip in self._table.vips_with(key):
            found = self._known.of_vips.get((vip, key))
            if found is not None and found.verdict is not Verdict.BAD and previous.standing((vip, key)).is_unhealthy:
                return True
        return False

    def _dead_with_their_hosts(self, previous: Decision) -> set[Pair]:
        """The ejected backends that are as silent as their dead hosts. They stay ejected, whatever their siblings do."""
        if not self._hosts.dead or not previous.ejected():
            return set()
        on_dead_hosts = set(self._probes.backends) & set[BackendKey]().union(*self._hosts.dead.values())
        silent = [key for key in on_dead_hosts if self._probes.backends[key].is_dead]
        pairs = [(vip, key) for key in silent for vip in self._table.vips_with(key)]
        return {pair for pair in pairs if previous.trouble(pair) is Trouble.EJECTED}

    def _troubled(self, dead: Container[Pair]) -> dict[VIPKey, set[BackendKey]]:
        """The backends against which more than gossip speaks, by VIP. The probes of the ``dead`` ones are no reason."""
        probed = [key for key, probes in self._probes.backends.items() if rule.has_anything_to_grade(probes)]
        pairs = [(vip, key) for key in probed for vip in self._table.vips_with(key) if (vip, key) not in dead]
        keys = {*self._failing, *self._timing_out, *self._hosts.dead_without_daemon}
        pairs += ((vip, key) for key in keys for vip in self._table.vips_with(key))
        pairs += self._reports
        pairs += self._unlike_siblings
        pairs += (pair for pair in self._known.local.lagging if pair[0] in self._table.vips_with(pair[1]))
        pairs += (pair for pair, found in self._known.of_vips.items() if found.verdict is Verdict.BAD)
        troubled: dict[VIPKey, set[BackendKey]] = {}
        for vip, key in pairs:
            troubled.setdefault(vip, set()).add(key)
        return troubled

    def _compared_with(self, vip: VIPKey, keys: Iterable[BackendKey]) -> list[BackendKey]:
        """A UDP VIP that fails open compares its backends on unreachable hosts. So they are all graded if one of them is."""
        if vip.protocol is not Protocol.UDP:
            return []
        if all(self._draft.is_up(self._table.backend(vip, key)) for key in keys):
            return []
        return [backend.key for backend in self._table.vips[vip].backends if not self._draft.is_up(backend)]

    def _evidence(self, vip: VIP, key: BackendKey, of_siblings: rule.Siblings, previous: Decision) -> rule.Evidence:
        known, pair = self._known, (vip.key, key)
        check = known.of_vips.get(pair) or known.checks.get(key)
        host, before = self._table.backend(vip.key, key).agent, previous.standing(pair)
        return rule.Evidence(
            is_tcp=vip.key.protocol is Protocol.TCP,
            is_udp=vip.key.protocol is Protocol.UDP,
            is_routed=is_routed(vip),
            is_unlike_siblings=pair in self._unlike_siblings,
            is_interchangeable=are_interchangeable(vip.settings),
            check=Verdict.UNKNOWN if check is None else check.verdict,
            has_own_check=pair in known.of_vips,
            of_check=self._of_check(pair),
            default_failure=self._default_failure(key),
            is_timing_out=key in self._timing_out,
            is_reported=pair in self._reports,
            rise=self._probes.policy.rise,
            probes=self._probes.backends.get(key),
            siblings=of_siblings,
            lag=self._known.local.lagging.get(pair),
            is_host_silent=host in self._hosts.silent,
            is_host_away=host in self._hosts.away,
            is_host_dead=self._is_host_dead(vip.key, key),
            admission=known.unadmitted.get(pair, Trouble.NONE),
            is_in_use=self._table.takes_connections(vip.key, key),
            before=before.trouble,
            was_unhealthy=before.is_unhealthy,
        )

    def _of_check(self, pair: Pair) -> Finding:
        known = self._known
        health = known.own_checks.get(pair) if pair in known.of_vips else known.checks.get(pair[1])
        own = of_health(health)
        if health is None or own is None or not own.reason:
            return known.reported(pair)
        return Finding(Finder.CHECK, own.reason, is_refusal=bool(health.reason) and health.failure is Result.REFUSED)

    def _is_host_dead(self, vip: VIPKey, key: BackendKey) -> bool:
        if key not in self._hosts.dead_without_daemon:
            return False
        return (vip, key) in self._drained.dead or not self._table.is_stopped(vip, key)

    def _default_failure(self, key: BackendKey) -> Result | None:
        if key not in self._failing:
            return None
        health, probes = self._known.checks[key], self._probes.backends.get(key)
        if probes is not None and probes.result is Result.PASSED and probes.checked_at > health.since:
            return Result.FAILED  # it has yet to pass its check, but is better than those that still refuse
        return health.failure or Result.FAILED

    def _follow_probes(self, vip: VIP, keys: Collection[BackendKey], now: float) -> dict[int, rule.Siblings]:
        """Tell the probes of a VIP's troubled backends what the table knows. Return what their siblings do, by family."""
        is_tcp = vip.key.protocol is Protocol.TCP
        probed = {key: self._probes.backends[key] for key in keys if is_tcp and key in self._probes.backends}
        self._probes.share_strain(probed)
        for key, probes in probed.items():
            self._limit_own_path(self._table.backend(vip.key, key), now)
            if not probes.is_on_probation or key in self._dispensable:
                continue
            if all(self._table.takes_connections(other, key) for other in self._table.vips_with(key)):
                self._probes.forgive(key)  # it was needed
            else:
                self._dispensable.add(key)
        silent = {key: probes for key, probes in probed.items() if probes.result is Result.SILENT}
        found = {family: self._siblings(vip, silent, now, family=family) for family in (IPV4, IPV6)}
        if self._hosts.away and not are_interchangeable(vip.settings):  # otherwise the search would change no grade
            for family in {key.family for key in keys}:
                have_live_host = any(self._draft.may_use(vip, backend) for backend in vip.backends if backend.family == family)
                found[family] = found[family]._replace(have_live_host=have_live_host)
        return found

    def _siblings(self, vip: VIP, silent: Mapping[BackendKey, BackendProbes], now: float, *, family: int) -> rule.Siblings:
        """What the backends of this address family have done since these fell silent."""
        of_family = {key: probes for key, probes in silent.items() if key.family == family}
        if not of_family:
            return rule.Siblings()
        others = [backend for backend in self._draft.usable(vip, family) if backend.key not in silent]
        since = max(probes.since for probes in of_family.values())
        answer = self._draft.find_answering(vip, others, since, now)
        some = others[:_COMPARED_MAX]
        are_full = 0 < len(some) <= 2 * sum(self._known.local.is_full(vip, backend, now) for backend in some)
        if not any(probes.has_missed_for_long and not probes.has_lasting_silence for probes in of_family.values()):
            return rule.Siblings(answer, are_full=are_full)  # the second question would cost probes, and change no grade
        records = self._probes.backends
        calm = [backend for backend in others if backend.key not in records or not records[backend.key].hiccups]
        return rule.Siblings(answer, self._draft.find_answering(vip, calm, since, now) is Verdict.GOOD, are_full)

    def _limit_own_path(self, backend: Backend, now: float) -> None:
        """Our sources' HTTP path may be closed to other hosts. So it counts only until the backend's own daemon has checked."""
        news = self._known.hosts.get(backend.agent)
        if news is None or news.gossip is Gossip.ALIVE:
            self._probes.limit_own_path(backend.key, now + _DAEMON_CHECKS_SECONDS)

    def _tcp_vips_with(self, key: BackendKey) -> list[VIP]:
        return [self._table.vips[vip] for vip in self._table.vips_with(key) if vip.protocol is Protocol.TCP]
