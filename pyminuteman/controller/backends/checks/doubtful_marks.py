"""Decides which marks of :mod:`~pyminuteman.controller.backends.checks.long_failures` have no effect. Pure.

1. A mark has none while its backend is the primary of another VIP. So the primary takes the reads if all replicas fail.
2. None has while all of a VIP's listed backends turn its check away, because the check is wrong then. If that lasts, the marks
   end. They do not at once, because a primary may answer like its replicas just before it stops.
3. A mark that nobody checks cannot end, so it has no effect while no unmarked backend is alive.
"""

from collections.abc import Callable, Collection
from math import inf
from typing import Final

from pyminuteman._util.verdict import Verdict
from pyminuteman.controller.backends.checks import roles
from pyminuteman.controller.backends.decision import Decision
from pyminuteman.controller.backends.evidence.shared_results import Pair
from pyminuteman.health.results import blames_the_check
from pyminuteman.vips.choosing.standing import Trouble
from pyminuteman.vips.model import Backend, BackendKey, VIPKey
from pyminuteman.vips.resolution import Reach
from pyminuteman.vips.table.desired import DesiredTable

WRONG_SECONDS: Final = 60.0
UNCHECKED_SECONDS: Final = 10.0
"""A daemon that only restarts is back by then, and a host that has died is known to be dead."""
_REVIEW_SECONDS: Final = 2.0
"""A check that fails in another way than before is no news, so nothing else would cause the next decision."""


class DoubtfulMarks:
    """Those of one table, as of the last :meth:`decide`.

    Attributes:
        ended: The VIPs whose marks end.
        turning_away: The backends that turn their check away, behind the VIPs at which none passes. Other nodes must hear that.
        again_at: When to decide again without any news.
    """

    def __init__(self, table: DesiredTable) -> None:
        self.ended: set[VIPKey] = set()
        self.turning_away: set[Pair] = set()
        self.again_at = inf
        self._table = table
        self._wrong_since: dict[VIPKey, float] = {}
        self._unchecked_since: dict[Pair, float] = {}

    def decide(self, marks: Collection[Pair], decision: Decision, has_pass: Callable[[VIPKey], bool], now: float) -> set[Pair]:
        """Return the marks that have an effect."""
        failing = {vip for vip in {vip for vip, _ in marks} if not has_pass(vip)}
        self.again_at = now + _REVIEW_SECONDS if failing else inf
        self._follow_answers(failing, decision, now)
        unchecked = (pair for pair in marks if _is_unchecked(pair, decision))
        self._unchecked_since = {pair: self._unchecked_since.get(pair, now) for pair in unchecked}
        outdated = [pair for pair, since in self._unchecked_since.items() if now - since >= UNCHECKED_SECONDS]
        lifeless = {vip for vip in failing if not self._has_unmarked_alive(vip, marks, decision)} if outdated else set()
        primaries = {key for key in {key for _, key in marks} if roles.is_primary(key, decision.known.of_vips, self._table)}
        in_effect = {(vip, key) for vip, key in marks if key not in primaries and vip not in self._wrong_since}
        return in_effect.difference(pair for pair in outdated if pair[0] in lifeless)

    def _follow_answers(self, vips: Collection[VIPKey], decision: Decision, now: float) -> None:
        before, self._wrong_since, self.turning_away = self._wrong_since, {}, set()
        for vip in vips:
            listed = {backend.key for backend in self._table.vips[vip].backends} - self._table.held_backends(vip)
            turning_away = [(vip, key) for key in listed if blames_the_check(_failure(vip, key, decision))]
            self.turning_away.update(turning_away)
            if listed and len(turning_away) == len(listed):
                self._wrong_since[vip] = before.get(vip, now)
        self.ended = {vip for vip, since in self._wrong_since.items() if now - since >= WRONG_SECONDS}

    def _has_unmarked_alive(self, vip: VIPKey, marks: Collection[Pair], decision: Decision) -> bool:
        unmarked = (backend for backend in self._table.vips[vip].backends if (vip, backend.key) not in marks)
        return any(_is_alive(vip, backend, decision) for backend in unmarked)


def _failure(vip: VIPKey, key: BackendKey, decision: Decision) -> str:
    """Why the check that counts for a backend fails, on whichever node."""
    known = decision.known
    health = None if (vip, key) in known.of_vips else known.checks.get(key)
    if health is None or health.verdict is Verdict.UNKNOWN:
        return known.reported((vip, key)).words
    return "" if health.healthy else health.reason


def _is_unchecked(pair: Pair, decision: Decision) -> bool:
    known = decision.known
    if pair in known.of_vips:
        return pair in decision.checks.unchecked
    if pair[1] in known.checks or known.reports.get(pair) is not None:
        return False  # this node makes the default check, or repeats it
    return decision.checks.kept_until.get(pair) == inf


def _is_alive(vip: VIPKey, backend: Backend, decision: Decision) -> bool:
    if decision.hosts.reach.get(backend.agent) is Reach.DOWN:
        return False
    return decision.trouble((vip, backend.key)) < Trouble.EJECTED
