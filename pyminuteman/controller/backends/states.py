"""Gathers what is known of each backend, applies :mod:`~pyminuteman.controller.backends.rule`, and asks for probes. Pure.

The work grows with the backends that are in trouble, not with those that are well. Times are seconds of a monotonic clock.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from heapq import nsmallest
from math import inf
from operator import attrgetter
from typing import Final

from pyminuteman.controller.backends import rule
from pyminuteman.controller.backends.probes import BackendProbes, Probes
from pyminuteman.controller.backends.rule import Evidence, Gossip, HostNews, State
from pyminuteman.controller.backends.verdicts import Pair, VIPVerdict
from pyminuteman.health.monitor import Health
from pyminuteman.health.results import Result
from pyminuteman.ipvs import ForwardingMethod, Protocol
from pyminuteman.verdict import Verdict
from pyminuteman.vips.desired import DesiredTable
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPKey
from pyminuteman.vips.resolution import Adjustments, Reach, Target, place_of_backend

_FRESH_SECONDS: Final = 1.0
"""An answer this old still shows that a sibling works."""
_ORPHAN_SECONDS: Final = 8.0
_SIBLINGS_TRIED, _SIBLINGS_AT_ONCE = 8, 2
_SUSPECTS_MAX: Final = 64
_REFUSED_PAUSE_SECONDS, _SILENT_PAUSE_SECONDS = 0.1, 1.0
"""The least time between two probes that clients' connections cause."""
_DAEMON_CHECKS_SECONDS: Final = 15.0
"""By this long after its return, a daemon has checked its own backends, and reported them."""
_KEY: Final = attrgetter("key")


@dataclass(frozen=True, slots=True, kw_only=True)
class Knowledge:
    """The inputs of a decision, besides this host's probes.

    Attributes:
        hosts: What the membership says, by address.
        checks: The results of this node's own checks.
        has_verdict: Whether this node has published a verdict on a backend, perhaps before a restart.
        reports: The backends that nodes report, each with the check that could refute it: see ``BackendProbes.reported``.
        path_of: The path of the HTTP check that this node's sources give a backend; empty for none.
        operator: Drains and weights.
        of_vips: The verdicts of checks that belong to one VIP. For these backends, ``checks`` and ``reports`` do not count.
    """

    hosts: Mapping[str, HostNews] = field(default_factory=dict)
    checks: Mapping[BackendKey, Health] = field(default_factory=dict)
    has_verdict: Callable[[BackendKey], bool] = lambda _backend: False
    reports: Mapping[Target, str | None] = field(default_factory=dict)
    path_of: Callable[[Backend], str] = lambda _backend: ""
    operator: Adjustments = field(default_factory=Adjustments)
    of_vips: Mapping[Pair, VIPVerdict] = field(default_factory=dict)


class BackendStates:
    """The states of a table's backends. The attributes are the results of the last :meth:`decide`.

    Attributes:
        reach: The hosts that are not reachable.
        dead: The backends that dead hosts have, or had when they fell silent.
        unattended: Hosts that have long answered without their daemon, so that nobody there checks their backends.
        failing: The backends whose failure of this node's check counts.
        ejections: How often each backend has been ejected from each VIP.
        retried: The connections to each backend that got a second chance.
        again_at: When to decide again without any news.
    """

    def __init__(self, table: DesiredTable, probes: Probes) -> None:
        self.table, self.probes = table, probes
        self.reach: dict[str, Reach] = {}
        self.dead: frozenset[BackendKey] = frozenset()
        self.unattended: frozenset[str] = frozenset()
        self.failing: frozenset[BackendKey] = frozenset()
        self.ejections: Counter[Target] = Counter()
        self.retried: Counter[BackendKey] = Counter()
        self.ejections_total = 0
        self.again_at = inf
        self._known = Knowledge()
        self._last = Adjustments()
        self._silent_hosts: set[str] = set()
        self._probed_hosts: set[str] = set()

    # Deciding

    def decide(self, known: Knowledge, now: float) -> Adjustments:
        """Return the operator's adjustments with the backends that are out, and schedule the probes that are needed."""
        self._known, self._probed_hosts, self.again_at = known, set(), inf
        out: dict[State, set[Target]] = {State.EJECTED: set(), State.UNHEALTHY: set(), State.WAITING: self._decide_hosts(now)}
        reports = {
            (vip, key): check
            for (only, key), check in known.reports.items()
            for vip in self.table.vips_with(key)
            if only in {None, vip} and (vip, key) not in known.of_vips
        }
        self._watch(reports, now)
        self.failing = frozenset(
            key for key, health in known.checks.items() if health.verdict is Verdict.BAD and self._counts(key, health, now)
        )
        troubled: dict[VIPKey, set[BackendKey]] = {}
        probed = (key for key, one in self.probes.backends.items() if one.fails or one.must_prove or one.is_on_probation)
        for key in {*probed, *self.failing, *(key for _, key in reports)}:
            for vip in self.table.vips_with(key):
                troubled.setdefault(vip, set()).add(key)
        for (vip, key), found in known.of_vips.items():
            if found.verdict is Verdict.BAD:
                troubled.setdefault(vip, set()).add(key)
            elif (vip, key) in self._last.unhealthy and key in self.probes.backends and self.probes.backends[key].fails:
                self.probes.ask(key, now)  # its check has seen it return
        for vip, keys in troubled.items():
            for key, state in self._decide_vip(self.table.vips[vip], keys, reports, now).items():
                for flag in state:
                    out[flag].add((vip, key))
        for address in self.probes.hosts.keys() - self._probed_hosts:
            del self.probes.hosts[address]
        ejected, unhealthy, waiting = (frozenset(targets) for targets in out.values())
        self._count(ejected - unhealthy - self._last.ejected - self._last.unhealthy - self._last.waiting)
        self._last = replace(
            known.operator, ejected=ejected, unhealthy=unhealthy, waiting=waiting, other_roles=self._other_roles()
        )
        return self._last

    def _other_roles(self) -> frozenset[Target]:
        """The backends that fail one VIP's check and pass another's, where one of the two says that the wrong backend matters."""
        verdicts, vips = self._known.of_vips, self.table.vips
        return frozenset(
            (vip, key)
            for (vip, key), found in verdicts.items()
            if found.verdict is Verdict.BAD
            for other in self.table.vips_with(key)
            if (other, key) in verdicts and verdicts[other, key].verdict is Verdict.GOOD
            if vips[vip].settings.refuses or vips[other].settings.refuses
        )

    def _decide_hosts(self, now: float) -> set[Target]:
        """Decide on all hosts. Return the UDP backends of those that this host has seen to be silent."""
        reach: dict[str, Reach] = {}
        dead: set[BackendKey] = set()
        silent: set[str] = set()
        unattended: set[str] = set()
        flows: set[Target] = set()
        for address, (gossip, port) in self._known.hosts.items():
            if gossip is Gossip.ALIVE or address in self.table.own_addresses:
                continue
            verdict, has_lasted = Verdict.UNKNOWN, False
            if gossip is not Gossip.LEFT and self._has_or_had_backends(address, now):
                placed = list(self.table.backends_on(address))
                probes = self.probes.host(BackendKey(address, port), _probeable(placed), now)
                probes.seen.update(backend.key for _, backend in placed)
                self._probed_hosts.add(address)
                verdict, has_lasted = probes.verdict, probes.has_lasted
                if verdict is Verdict.BAD:
                    silent.add(address)
                    flows.update((vip.key, backend.key) for vip, backend in placed if vip.key.protocol is Protocol.UDP)
                    dead.update(probes.seen if has_lasted else ())
                elif has_lasted:
                    unattended.add(address)
            if (decided := rule.host_reach(gossip, verdict, has_lasted=has_lasted)) is not Reach.UP:
                reach[address] = decided
        for address in self._silent_hosts - reach.keys():
            self.doubt(self.table.backends_on(address), now)
        self._silent_hosts = silent | (self._silent_hosts & reach.keys())
        self.reach, self.dead, self.unattended = reach, frozenset(dead), frozenset(unattended)
        return flows

    def _has_or_had_backends(self, address: str, now: float) -> bool:
        """A source may drop the backends of a silent host. They are draining then, and their clients hang all the same."""
        probes = self.probes.hosts.get(address)
        is_dying = probes is not None and probes.verdict is Verdict.BAD and now - probes.since < 2 * rule.DEAD_SECONDS
        if is_dying and address not in self.table.agents:
            self.again_at = min(self.again_at, now + rule.DEAD_SECONDS)
        return is_dying or address in self.table.agents

    def _watch(self, reports: Mapping[tuple[VIPKey, BackendKey], str | None], now: float) -> None:
        """Probe routed backends, whose replies this host cannot see, and those that others report. Forget the rest."""
        checks, table, known = self._known.checks, self.table, self.probes.backends
        routed = [table.vips[key] for key in table.routed if key.protocol is Protocol.TCP]
        wanted: dict[BackendKey, tuple[VIP, Backend, str | None]] = {
            backend.key: (vip, backend, None) for vip in routed if vip.settings.second_chance for backend in vip.backends
        }
        for (vip_key, key), check in reports.items():
            if check is not None and vip_key.protocol is Protocol.TCP:
                wanted[key] = (vip := table.vips[vip_key]), _backend(vip, key), check
        watched = {key: check for key, (_, backend, check) in wanted.items() if key not in checks and self._is_up(backend)}
        for key in watched:
            self._probes_of(*wanted[key][:2])
        for key, probes in list(known.items()):
            if not table.vips_with(key) or (probes.is_idle(now) and key not in watched):
                del known[key]
                continue
            self.probes.watch(key, now, is_watched=key in watched, reported=watched.get(key))
            health = checks.get(key)
            if probes.fails and health is not None and health.verdict is Verdict.GOOD and health.since > probes.checked_at:
                self.probes.ask(key, now)  # our check has seen it return

    def _counts(self, key: BackendKey, health: Health, now: float) -> bool:
        """Whether the failure of this node's check is knowledge."""
        has_answered = health.has_passed or self._known.has_verdict(key)
        vips = [self.table.vips[vip] for vip in self.table.vips_with(key) if vip.protocol is Protocol.TCP]
        is_routed = bool(vips) and all(map(_is_routed, vips))

        def knows(*, sibling_answers: bool) -> bool:
            return rule.is_knowledge(
                health.failure, has_answered=has_answered, is_routed=is_routed, sibling_answers=sibling_answers
            )

        if knows(sibling_answers=False):
            return True
        self.again_at = min(self.again_at, now + rule.DEAD_SECONDS)  # another kind of failure is no news to the monitor
        return knows(sibling_answers=True) and any(self._has_good_sibling(vip, key, health.since, now) for vip in vips)

    def _has_good_sibling(self, vip: VIP, key: BackendKey, since: float, now: float) -> bool:
        checks = self._known.checks
        if any(backend.key in checks and checks[backend.key].verdict is Verdict.GOOD for backend in vip.backends):
            return True
        unchecked = [backend for backend in self.usable(vip, key.address) if backend.key not in checks]
        return self.find_answering(vip, unchecked, since, now) is Verdict.GOOD

    def _decide_vip(
        self, vip: VIP, keys: Iterable[BackendKey], reports: Container[Target], now: float
    ) -> dict[BackendKey, State]:
        is_tcp, is_routed, rise = vip.key.protocol is Protocol.TCP, _is_routed(vip), self.probes.policy.rise
        evidence: dict[BackendKey, Evidence] = {}
        silent: dict[bool, list[Backend]] = {}
        for key in keys:
            backend, health = _backend(vip, key), self._known.checks.get(key)
            is_good = health is not None and health.verdict is Verdict.GOOD
            check = Verdict.BAD if is_tcp and key in self.failing else Verdict.GOOD if is_good else Verdict.UNKNOWN
            if (found := self._known.of_vips.get((vip.key, key))) is not None:
                check, health = found.verdict, None
            seen = Evidence(check, is_reported=(vip.key, key) in reports)
            if (probes := self.probes.backends.get(key)) is not None:
                seen = seen._replace(is_refuted=probes.reported is not None and not probes.fails and probes.streak >= rise)
                if is_tcp:
                    seen = self._with_probes(seen, backend, probes, now, is_routed=is_routed)
                if seen.probe is Result.SILENT and not (seen.must_prove or rule.backend_state(seen) & State.UNHEALTHY):
                    silent.setdefault(":" in key.address, []).append(backend)
            if health is not None and check is Verdict.BAD:
                # Else it would rank above backends that fail our probes in the same way, and get all clients if all are bad.
                seen = seen._replace(probe=seen.probe or health.failure)
            evidence[key] = seen
        for backends in silent.values():
            for key in self._spared(vip, backends, now):
                evidence[key] = evidence[key]._replace(probe=None)
        return {key: rule.backend_state(seen) for key, seen in evidence.items()}

    def _with_probes(self, seen: Evidence, backend: Backend, probes: BackendProbes, now: float, *, is_routed: bool) -> Evidence:
        if self._known.hosts.get(backend.agent, (Gossip.ALIVE,))[0] is Gossip.ALIVE:
            probes.own_path_until = min(probes.own_path_until, now + _DAEMON_CHECKS_SECONDS)
        if not probes.fails:
            return seen._replace(must_prove=probes.must_prove or probes.is_on_probation)
        # Siblings are asked later, by _spared.
        counts = rule.is_knowledge(probes.result, has_answered=probes.has_answered, is_routed=is_routed, sibling_answers=True)
        return seen._replace(probe=probes.result, must_prove=probes.must_prove) if counts else seen

    def _spared(self, vip: VIP, silent: Sequence[Backend], now: float) -> set[BackendKey]:
        """The silent backends of one address family that stay in use."""
        usable, probes, keys = self.usable(vip, silent[0].address), self.probes.backends, set(map(_KEY, silent))
        silent = [backend for backend in usable if backend.key in keys]
        if len(silent) > len(usable) // 2:  # if the whole host is silent, it is the path and not the load
            silent = [backend for backend in silent if not self._is_cut_off(backend, now)]
        was_out = {backend.key for backend in silent if (vip.key, backend.key) in self._last.ejected}
        ordered = sorted(map(_KEY, silent), key=lambda key: (key not in was_out, probes[key].since))
        since = max((probes[key].since for key in ordered), default=now)
        siblings = [backend for backend in usable if backend.key not in keys]
        verdict = self.find_answering(vip, siblings, since, now) if ordered else Verdict.UNKNOWN
        return set(ordered) - set(rule.silent_to_eject(ordered, ejected=len(was_out), backends=len(usable), siblings=verdict))

    def _is_cut_off(self, backend: Backend, now: float) -> bool:
        news = self._known.hosts.get(backend.agent)
        if news is None or news.gossip is not Gossip.ALIVE:
            return False
        self._probed_hosts.add(backend.agent)
        return self.probes.host(BackendKey(backend.agent, news.port), (), now).verdict is Verdict.BAD

    def _count(self, ejected: frozenset[Target]) -> None:
        self.ejections.update(ejected)
        self.ejections_total += len(ejected)
        for target in [(vip, key) for vip, key in self.ejections if vip not in self.table.vips_with(key)]:
            del self.ejections[target]
        for key in [key for key in self.retried if not self.table.vips_with(key)]:
            del self.retried[key]

    # Reasons to probe

    def doubt(self, placed: Iterable[tuple[VIP, Backend]], now: float) -> None:
        """Keep these backends out until they pass a probe. Those of UDP and SCTP cannot be probed, and follow their host."""
        for vip, backend in placed:
            if vip.key.protocol is Protocol.TCP:
                probes = self._probes_of(vip, backend)
                probes.own_path, probes.own_path_until = (
                    "" if vip.key in self.table.checked else self._known.path_of(backend),
                    inf,
                )
                self.probes.doubt(backend.key, now)

    def suspect(self, vip: VIP, backends: Sequence[Backend], failure: Result, now: float) -> None:
        """Probe because a client's connection to one of these backends fails."""
        pause = _REFUSED_PAUSE_SECONDS if failure is Result.REFUSED else _SILENT_PAUSE_SECONDS
        for backend in nsmallest(_SUSPECTS_MAX, filter(self._is_up, backends), key=self._checked_at):
            earliest = self._probes_of(vip, backend).checked_at + pause
            self.probes.ask(backend.key, max(now, earliest), is_urgent=True)

    def usable(self, vip: VIP, like: str) -> list[Backend]:
        """The backends that could take a connection, in the family of the address ``like``."""
        weigh, refused = self._known.operator.weigh, self._last.unhealthy if vip.settings.refuses else ()
        return [
            backend
            for backend in vip.backends
            if (":" in backend.address) == (":" in like) and self._is_up(backend) and weigh(vip.key, backend)[0]
            if (vip.key, backend.key) not in refused
        ]

    def find_answering(self, vip: VIP, backends: Sequence[Backend], since: float, now: float) -> Verdict:
        """Whether one of these backends has answered since about then. While that is unknown, a few of them are probed."""
        known, since = self.probes.backends, since - _FRESH_SECONDS
        probed = [known[backend.key] for backend in backends if backend.key in known]
        if any(probes.result is Result.PASSED and probes.checked_at >= since for probes in probed):
            return Verdict.GOOD
        if sum(probes.checked_at >= since for probes in probed) >= _SIBLINGS_TRIED:
            return Verdict.BAD

        def unlikeliness(backend: Backend) -> tuple[bool, bool, float]:
            probes = known.get(backend.key)
            return (
                probes is not None and probes.fails,
                (vip.key, backend.key) in self._last.unhealthy,
                -self._checked_at(backend),
            )

        untried = sorted((backend for backend in backends if self._checked_at(backend) < since), key=unlikeliness)
        for backend in untried[:_SIBLINGS_AT_ONCE]:
            self._probes_of(vip, backend)
            self.probes.ask(backend.key, now)
        return Verdict.UNKNOWN if untried else Verdict.BAD

    def answers(self, claimed: VIP, now: float) -> Verdict:
        """Whether any backend of a claim works. Where probes cannot tell, it is enough that its host is not dead."""
        vip = self.table.vips.get(claimed.key)
        backends = [
            backend
            for backend in claimed.backends
            if claimed.key in self.table.vips_with(backend.key) and self.reach.get(backend.agent) is not Reach.DOWN
        ]
        if vip is None or not backends:
            return Verdict.BAD
        if vip.key.protocol is not Protocol.TCP or _is_routed(vip):
            return Verdict.of(any((vip.key, backend.key) not in self._last.ejected for backend in backends))
        return self.find_answering(vip, backends, now - _ORPHAN_SECONDS, now)

    def placed_at(self, place: BackendKey) -> list[tuple[VIP, Backend]]:
        """The backends that this host's kernel reaches at a place, each with its VIP."""
        table = self.table
        placed = [(table.vips[key], _backend(table.vips[key], place)) for key in table.vips_with(place)]
        here = (pair for address in table.own_addresses for pair in table.backends_on(address))
        return placed or [(vip, backend) for vip, backend in here if backend.local == place]

    def _probes_of(self, vip: VIP, backend: Backend) -> BackendProbes:
        return self.probes.backend(backend.key, place_of_backend(vip, backend, self.table.own_addresses))

    def _checked_at(self, backend: Backend) -> float:
        probes = self.probes.backends.get(backend.key)
        return -inf if probes is None or probes.result is None else probes.checked_at

    def _is_up(self, backend: Backend) -> bool:
        return backend.agent not in self.reach


def _is_routed(vip: VIP) -> bool:
    return vip.settings.forward is not ForwardingMethod.MASQUERADE


def _probeable(placed: Iterable[tuple[VIP, Backend]]) -> list[BackendKey]:
    """The TCP backends, each once and in order. Plain tuples are hashed and compared several times faster than keys."""
    keys = {(backend.address, backend.port): backend.key for vip, backend in placed if vip.key.protocol is Protocol.TCP}
    return [keys[place] for place in sorted(keys)]


def _backend(vip: VIP, key: BackendKey) -> Backend:
    return vip.backends[bisect_left(vip.backends, key, key=_KEY)]
