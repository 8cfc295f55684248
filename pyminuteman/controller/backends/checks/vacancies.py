"""Finds the checks that no claimant makes, and says which nodes stand in for it. Pure.

1. A backend's check is *vacant* while all nodes that list the backend are away, or while only a hold keeps the backend.
2. If it is of a kind that nodes repeat, the backend's host stands in. The first other nodes do if it has no daemon, or if
   the last check did not reach the server. A node that has a result goes on, because the next may never see the check pass.
3. A stand-in's result goes before those of absent nodes. It counts from any member, but only while the check is vacant.
4. A claimant that starts still publishes the results of its last run. So the stand-ins that have a result go on until it has
   had the time to decide.
"""

from collections.abc import Container, Mapping
from math import inf
from typing import Final, NamedTuple

from pyminuteman._util.verdict import Verdict
from pyminuteman.addresses import NodeId
from pyminuteman.controller.backends.evidence.shared_results import NO_VERDICT, Nodes, Pair, Said, VIPVerdict
from pyminuteman.health.results import has_http_status, is_refusal
from pyminuteman.vips.health_check import HealthCheck
from pyminuteman.vips.model import VIPKey
from pyminuteman.vips.table.desired import DesiredTable

_STAND_INS: Final = 3
"""More would only add load on the backends."""
_STARTING_SECONDS: Final = 15.0
"""With the default times, a check has decided by then even if it gets no answer."""


class Vacancy(NamedTuple):
    """The vacant check of one backend.

    Attributes:
        check: What a stand-in runs; None if nodes do not repeat it.
        is_ending: Whether a claimant has just started (rule 4).
        is_held: Whether the backend has no claimant. The nodes that checked it then go on.
    """

    check: HealthCheck | None = None
    is_ending: bool = False
    is_held: bool = False

    @property
    def is_unchecked(self) -> bool:
        """Whether no node can make the check."""
        return self.check is None and not self.is_ending and not self.is_held


class Starts:
    """Notices the members that have started since this node did.

    Attributes:
        again_at: When the next of them has had its time.
    """

    def __init__(self) -> None:
        self.again_at = inf
        self._epochs: dict[NodeId, int] | None = None
        self._until: dict[NodeId, float] = {}

    def follow(self, epochs: Mapping[NodeId, int], members: Container[NodeId], now: float) -> frozenset[NodeId]:
        """Return them, given the ``epochs`` of the live members."""
        if self._epochs is None:
            self._epochs = dict(epochs)
        if changed := epochs.items() - self._epochs.items():
            self._until |= {node: now + _STARTING_SECONDS for node, _ in changed}
            self._epochs = {node: epoch for node, epoch in (self._epochs | dict(epochs)).items() if node in members}
        self._until = {node: until for node, until in self._until.items() if now < until}
        self.again_at = min(self._until.values(), default=inf)
        return frozenset(self._until.keys() & epochs.keys())


class Vacancies:
    """The rules for one table and one set of nodes. ``me`` is None without a cluster."""

    def __init__(self, table: DesiredTable, me: NodeId | None, nodes: Nodes) -> None:
        self._table, self._me, self._nodes = table, me, nodes
        self._starting = set(map(str, nodes.starting))
        self._settled = {str(node) for node in (*nodes.live, me)} - self._starting
        self._live_hosts = set[str]().union(*nodes.live.values())
        self._is_among_first = self._comes_early(nodes.live)

    def of(self, vip: VIPKey) -> dict[Pair, Vacancy]:
        """The vacant checks of a VIP."""
        claims = self._table.claims_on(vip)
        present = [claim for claim in claims if self._me is None or (not claim.is_orphan and claim.node in self._settled)]
        vacant = {key: Vacancy(is_held=True) for key in self._table.held_backends(vip)}
        for claim in reversed(claims) if len(present) < len(claims) else ():
            if not claim.check_kind:
                continue
            is_ending = not claim.is_orphan and claim.node in self._starting
            vacancy = Vacancy(claim.repeatable_check, is_ending)
            for backend in claim.vip.backends:
                if is_ending or not vacant.get(backend.key, vacancy).is_ending:
                    vacant[backend.key] = vacancy
        for claim in present if vacant else ():
            for backend in claim.vip.backends:
                vacant.pop(backend.key, None)
        return {(vip, key): vacancy for key, vacancy in vacant.items()}

    def counting(self, vacancy: Vacancy, said: Said, last: VIPVerdict) -> Said:
        """Those of the stand-ins' results that count. ``last`` is the verdict so far."""
        if vacancy.check is None and not vacancy.is_held:
            return {}
        return {node: reason for node, reason in said.items() if self._may_speak(node, vacancy, last)}

    def _may_speak(self, node: NodeId, vacancy: Vacancy, last: VIPVerdict) -> bool:
        if node == self._me or node in self._nodes.live:
            return True
        if vacancy.is_ending or node not in self._nodes.addresses:
            return False
        return last == NO_VERDICT or last.node == node  # otherwise a newer result has replaced this one

    def is_my_turn(self, pair: Pair, vacancy: Vacancy, said: Said, found: VIPVerdict) -> bool:
        """Whether this node stands in for a check that nodes repeat, given the stand-ins' results and the verdict."""
        if self._me in said and self._comes_early(said):
            return True
        if vacancy.is_ending:
            return False
        host = self._table.backend(*pair).agent or pair[1].address
        # A pass on its own host would bring a server back that a firewall hides from all others.
        needs_other_host = found.verdict is Verdict.BAD and not has_http_status(found.reason)
        if host in self._table.own_addresses:
            is_only_stopped = is_refusal(found.reason)  # firewalls mostly drop, and a cold standby must be found
            return not needs_other_host or (is_only_stopped and not self._nodes.live)
        return self._is_among_first and (needs_other_host or host not in self._live_hosts)

    def _comes_early(self, nodes: Mapping[NodeId, object]) -> bool:
        """Whether this node is among the first of itself and the live ones of these nodes."""
        me = self._me
        return me is not None and sum(node < me for node in nodes if node in self._nodes.live) < _STAND_INS
