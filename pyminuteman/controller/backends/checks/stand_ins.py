"""The checks that this node makes although none of its sources lists the backend. Pure.

1. It stands in for absent claimants, as :mod:`~pyminuteman.controller.backends.checks.vacancies` decides. A firewall or an
   allow list may keep it out, so a failure counts only once it has seen that backend pass. A published result shows that.
2. It goes on checking a backend whose removal is held back, if it has seen that backend pass. The check may hold a secret, so
   it runs as this node's source last gave it, and on no other backend. Its last result outlasts this node's hold for a moment,
   or a node that still holds the backend would take it back.

Until such a check counts, the backend is treated as if this node did not make it.
"""

from collections.abc import Callable, Container, Mapping
from math import inf
from typing import Final

from pyminuteman.controller.backends.decision import Decision
from pyminuteman.controller.backends.evidence.shared_results import STAND_IN, Pair, encode, key_of_result, of_health
from pyminuteman.health.hysteresis import CheckPolicy
from pyminuteman.health.monitor import Health, Target
from pyminuteman.health.targets import target_of
from pyminuteman.vips.health_check import HealthCheck
from pyminuteman.vips.resolution import Reach
from pyminuteman.vips.table.desired import DesiredTable

_HOLD_SECONDS: Final = 30.0
"""A backend leaves the table, and returns only when a sync has held its removal back. That takes far less time."""


class StandIns:
    """Those of one table. ``stored`` returns what this node has published under a key, perhaps before a restart.

    Attributes:
        targets: The checks to run, as of the last :meth:`plan`.
        repeated: The settings of those of rule 1.
        lingering: The backends that are no longer held here, and whose results are still published.
        again_at: When the next of those ends.
    """

    def __init__(self, table: DesiredTable, stored: Callable[[str], bytes | None]) -> None:
        self.targets: dict[Pair, Target] = {}
        self.repeated: dict[Pair, HealthCheck] = {}
        self.lingering: frozenset[Pair] = frozenset()
        self.again_at = inf
        self._table, self._stored = table, stored
        self._policy = CheckPolicy()
        self._unlisted: dict[Pair, Target] = {}
        self._gone_since: dict[Pair, float] = {}

    def note_unlisted(self, targets: Mapping[Pair, Target]) -> None:
        """Take the checks that have passed, and whose backends this node's sources no longer list."""
        self._unlisted |= targets

    def forget_gone(self, listed: Container[Pair], now: float) -> None:
        """Forget those of them whose removal was not held back, or that are ``listed`` again."""
        gone = (pair for pair in self._unlisted if pair[0] not in self._table.vips_with(pair[1]))
        self._gone_since = {pair: self._gone_since.get(pair, now) for pair in gone}
        for pair in list(self._unlisted):
            if pair in listed or now >= self._gone_since.get(pair, inf) + _HOLD_SECONDS:
                del self._unlisted[pair]
        gone_lately = (pair for pair in self._gone_since if pair in self._unlisted)
        self.lingering = frozenset(pair for pair in gone_lately if pair in self.targets or pair in self.lingering)
        self.again_at = min((self._gone_since[pair] for pair in self.lingering), default=inf) + _HOLD_SECONDS

    def wanted(self, decision: Decision) -> tuple[dict[Pair, HealthCheck], dict[Pair, Target]]:
        """The checks of rule 1, and those of rule 2."""
        checks = decision.checks
        repeated = {pair: check for pair, check in checks.standing_in.items() if self._is_worth_checking(pair, decision)}
        return repeated, {pair: self._unlisted[pair] for pair in self._unlisted.keys() & checks.held}

    def _is_worth_checking(self, pair: Pair, decision: Decision) -> bool:
        if pair[0] not in self._table.vips_with(pair[1]):
            return False  # it has gone since the decision
        if decision.hosts.reach.get(self._table.backend(*pair).agent) is not Reach.DOWN:
            return True
        return self._stored_result(pair) is not None  # otherwise an older result would count when its host returns

    def plan(self, decision: Decision, policy: CheckPolicy, of_sources: Container[Pair]) -> None:
        """Update :attr:`targets`. ``policy`` has this node's times, and ``of_sources`` the checks that it makes anyway."""
        repeated, held = self.wanted(decision)
        before = self.repeated if policy == self._policy else {}
        self.repeated = {pair: check for pair, check in repeated.items() if pair not in of_sources}
        targets = {pair: target for pair, target in held.items() if pair not in of_sources}
        for pair, check in self.repeated.items():
            if before.get(pair) == check:
                targets[pair] = self.targets[pair]
            else:
                targets[pair] = target_of(check, policy, self._table.backend(*pair), pair[0].protocol)
        self.targets, self._policy = targets, policy

    def counting(self, results: Mapping[Pair, Health]) -> dict[Pair, Health]:
        """The results of this node's checks, without those that do not count yet."""
        counting = dict(results)
        for pair in self.targets.keys() & results.keys():
            if not self._counts(pair, results[pair]):
                del counting[pair]
        return counting

    def _counts(self, pair: Pair, health: Health) -> bool:
        if not health.confirmed:
            return False
        if health.has_passed or pair not in self.repeated:
            return True
        return self._stored_result(pair) is not None

    def entries(self, results: Mapping[Pair, Health], told: Container[object]) -> dict[str, bytes]:
        """The entries that share their results. As for a claimant, a failure must be ``told``, and passes beside it wait."""
        counting = self.counting({pair: results[pair] for pair in self.targets.keys() & results.keys()})
        untold = {pair for pair, health in counting.items() if not health.healthy and pair not in told}
        waiting = {vip for vip, _ in untold}
        entries: dict[str, bytes] = {}
        for pair in (*self.targets, *self.lingering):
            found = None if pair in untold else of_health(counting.get(pair))
            if found is not None and (found.reason or pair[0] not in waiting):
                entries[key_of_result(pair, STAND_IN)] = encode(found.reason)
            elif (stored := self._stored_result(pair)) is not None:
                entries[key_of_result(pair, STAND_IN)] = stored
        return entries

    def _stored_result(self, pair: Pair) -> bytes | None:
        return self._stored(key_of_result(pair, STAND_IN))
