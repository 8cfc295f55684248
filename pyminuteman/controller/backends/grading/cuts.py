"""Finds the failures that would cost open connections, and the backends that keep them while those are not believed. Pure.

:mod:`~pyminuteman.controller.backends.grading.isolation_check` decides what is believed. Connections are at stake in three
cases:

1. A host is dead.
2. A backend is out, and its VIP then removes it: see :meth:`Cuts._is_removed`.
3. A VIP's own check fails. Other nodes act on that result without a test of their own.

A failover needs no witness: behind a VIP that cuts or refuses, another backend has begun to pass the check since the failed one
last did.
"""

from collections.abc import Collection, Iterable
from dataclasses import replace

from pyminuteman._util.verdict import Verdict
from pyminuteman.controller.backends.decision import CutDecision, HostDecision, Subject
from pyminuteman.controller.backends.evidence.shared_results import Pair
from pyminuteman.controller.backends.grading.isolation_check import Failure, IsolationCheck
from pyminuteman.controller.backends.knowledge import Knowledge
from pyminuteman.controller.backends.probes.schedule import Probes
from pyminuteman.controller.backends.probes.witnesses import Witnesses
from pyminuteman.controller.backends.rule import Gossip
from pyminuteman.health.monitor import Health
from pyminuteman.health.results import Result, is_answer
from pyminuteman.ipvs import Protocol
from pyminuteman.vips.choosing.standing import Standing, Standings, Trouble
from pyminuteman.vips.model import BackendKey, VIPKey
from pyminuteman.vips.table.desired import DesiredTable


class Cuts:
    """Decides on the cuts of one table. By the last decision, the backends in ``uncut`` keep their connections."""

    def __init__(self, table: DesiredTable, probes: Probes, witnesses: Witnesses) -> None:
        self.uncut: Collection[Pair] = ()
        self._isolation_check = IsolationCheck(witnesses)
        self._table = table
        self._probes = probes
        self._were_out: set[Pair] = set()
        """The backends that have been out. One that was promoted while no daemon ran has never failed a check here."""
        self._were_told: set[Pair] = set()
        """The backends whose latest failure was told, so that this host's own link does not explain it."""
        self._cached_for: object = None
        """The probed hosts of the last decision, if it had no failure in doubt. Each decision on hosts makes a new object."""

    def decide(
        self, known: Knowledge, hosts: HostDecision, grades: Standings, previous: CutDecision, now: float
    ) -> CutDecision:
        grades = {pair: standing for pair, standing in grades.items() if standing.trouble}
        self._note_standbys(known, grades)
        removed = [pair for pair, standing in grades.items() if self._is_removed(pair[0], standing)]
        # This node shares the failures of its own checks, so other hosts may cut these backends' connections.
        shared = {pair for pair, standing in grades.items() if standing.is_unhealthy and pair in known.own_checks}
        concerns_only_hosts = not removed and not shared
        if concerns_only_hosts and hosts.probed is self._cached_for:
            return previous  # hundreds of dead hosts must not slow every decision down

        failures = self._of_hosts(known, hosts)
        were_all_told = previous.told.issuperset(failures)  # no review changes such a failure
        self._cached_for = hosts.probed if concerns_only_hosts and were_all_told else None
        replaced = self._replaced(shared, known)
        for pair in shared.union(removed):
            if pair in replaced:
                failures[pair] = Failure(pair[1].address, is_certain=True)  # its clients must move to its successor
            else:
                failures[pair] = self._of_backend(pair, known, grades[pair].trouble)

        cuts = self._isolation_check.review(failures, known, grades, previous, now)
        self._note_told(shared, known, cuts)
        unsure = [pair for pair in removed if pair not in cuts.believed]
        return self._with_dead(cuts, hosts, unsure)

    def _is_removed(self, key: VIPKey, standing: Standing) -> bool:
        """Whether :mod:`pyminuteman.vips.resolution` removes a backend, instead of giving it weight 0."""
        if standing.trouble < Trouble.UNPROVEN:
            return False  # a doubt cuts no connection
        vip = self._table.vips[key]
        if vip.settings.cut_connections and standing.is_unhealthy:
            return True  # the VIP asks for that
        if vip.key.protocol is Protocol.SCTP:
            return True  # weight 0 would not move its flows
        return vip.settings.scheduler == "dh"  # with weight 0 it would refuse the clients, instead of choosing another

    def _replaced(self, failing: Collection[Pair], known: Knowledge) -> set[Pair]:
        """The backends whose failure is a failover."""
        promotions = {vip: self._promotions(vip, known) for vip in {pair[0] for pair in failing}}
        return {pair for pair in failing if _is_replaced(known.own_checks[pair], promotions[pair[0]])}

    def _note_told(self, failing: Iterable[Pair], known: Knowledge, cuts: CutDecision) -> None:
        # A backend that passes again keeps its mark, because that makes its return count as a promotion.
        self._were_told = {pair for pair in self._were_told if pair in known.own_checks}
        for pair in failing:
            if pair in cuts.told:
                self._were_told.add(pair)
            else:
                self._were_told.discard(pair)

    def _of_hosts(self, known: Knowledge, hosts: HostDecision) -> dict[Subject, Failure]:
        failures: dict[Subject, Failure] = {}
        for address, probes in hosts.probed.items():
            if probes.verdict is not Verdict.BAD:
                continue
            if address in known.hosts and known.hosts[address].gossip is Gossip.SHUT_DOWN:
                failures[address] = Failure(address, is_certain=True, is_of_host=True)  # it has announced this silence
            elif probes.is_dead:
                failures[address] = Failure(address, probes.checked_at, is_of_host=True)
            else:
                failures[address] = Failure(address, is_of_host=True)  # too short for a cut, but witnesses are asked already
        return failures

    def _of_backend(self, pair: Pair, known: Knowledge, trouble: Trouble) -> Failure:
        address = pair[1].address
        if self._is_here(pair):
            return Failure(address, is_certain=True)  # no network lies between
        if not trouble.is_proof:
            return Failure(address)  # it is out only as a precaution
        seen = []
        health = known.own_checks.get(pair) if pair in known.of_vips else known.checks.get(pair[1])
        if health is not None and health.verdict is Verdict.BAD:
            seen.append(_of_check(address, health, is_command=known.runs_command(pair)))
        elif pair in known.of_vips and known.of_vips[pair].verdict is Verdict.BAD:
            return Failure(address, is_certain=True)  # it comes from the store, so a node has believed it
        probes = self._probes.backends.get(pair[1])
        if probes is not None and probes.fails:
            seen.append(Failure(address, probes.checked_at, is_answer(probes.result, probes.obstacle)))
        if seen:
            times = [failure.tried_at for failure in seen if failure.tried_at is not None]
            return Failure(address, max(times, default=None), any(failure.is_certain for failure in seen))
        if trouble is Trouble.DOWN:
            return Failure(address)  # its host is judged by itself
        return Failure(address, is_certain=True)  # another node reports it

    def _is_here(self, pair: Pair) -> bool:
        backend = self._table.backend(*pair)
        return not self._table.own_addresses.isdisjoint((backend.address, backend.agent))

    def _note_standbys(self, known: Knowledge, troubled: Iterable[Pair]) -> None:
        self._were_out = {pair for pair in self._were_out if pair in known.of_vips}
        self._were_out.update(pair for pair in troubled if self._table.vips[pair[0]].settings.cut_connections)

    def _promotions(self, key: VIPKey, known: Knowledge) -> list[float]:
        """When backends began to pass a VIP's check, unless the return of this host's link can explain that."""
        vip = self._table.vips[key]
        if not vip.settings.cut_connections and not vip.settings.refuses:
            return []
        times = []
        for pair in ((key, backend.key) for backend in vip.backends):
            health = known.own_checks.get(pair)
            if health is None or health.reason or not self._had_another_role(pair, health, known):
                continue
            if health.verdict is Verdict.GOOD:
                times.append(health.since)
            elif health.passed_at is not None:  # its rise may take minutes
                times.append(health.passed_at)
        return times

    def _had_another_role(self, pair: Pair, health: Health, known: Knowledge) -> bool:
        if self._is_here(pair):
            return health.failure is not None or pair in self._were_out
        if pair in self._were_told:
            return True
        return health.failure is Result.FAILED and not known.runs_command(pair)

    def _with_dead(self, cuts: CutDecision, hosts: HostDecision, unsure: Collection[Pair]) -> CutDecision:
        dead: set[BackendKey] = set()
        uncut = set(unsure)
        for address, keys in hosts.dead.items():
            if address in cuts.believed:
                dead.update(keys)
            else:
                uncut.update(self._pairs_of(keys))
        self.uncut = [pair for pair in uncut if pair[1] not in dead and self._may_have_connections(pair)]
        return replace(cuts, dead=frozenset(dead))

    def _pairs_of(self, keys: Iterable[BackendKey]) -> list[Pair]:
        return [(vip, key) for key in keys for vip in self._table.vips_with(key)]

    def _may_have_connections(self, pair: Pair) -> bool:
        if pair[0].protocol is Protocol.UDP:
            return False  # its flows are not cut, but go on with another backend
        return self._table.has_row(*pair)


def _is_replaced(health: Health, promotions: Iterable[float]) -> bool:
    has_successor = any(health.passed_at is None or health.passed_at < at for at in promotions)
    return has_successor and health.verdict is Verdict.BAD


def _of_check(address: str, health: Health, *, is_command: bool) -> Failure:
    if not health.reason:
        return Failure(address)  # its last run has passed
    tried_at = (health.checked_at or health.since) - health.took_seconds
    if is_command or not is_answer(health.failure, health.obstacle):  # a command does not tell why it has failed
        return Failure(address, tried_at)
    if health.failure is Result.REFUSED:
        return Failure(address, tried_at, is_certain=True)  # a firewall that cuts this host off may refuse it too
    return Failure(address, is_certain=True)
