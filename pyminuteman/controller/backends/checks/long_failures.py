"""Marks the backends that have long failed their check while another passed. They are no last resort. Pure.

A VIP fails open because its check may be wrong. A check that tells its backends apart for a minute is not.

1. A node that runs the check counts the time, and publishes the mark beside the failure. So do the nodes that repeat that
   failure for an absent node. The mark therefore lasts as long as the result does, also across a restart.
2. A mark has a fingerprint of its check. A node that runs the same check takes the mark over, and one with another ignores it.
3. A node that does not run the check keeps a mark until a live node publishes the failure without one.
4. A pass ends the mark, and so does the end of the check.
5. Backups get no mark. Nor does a backend that is only down: it can take no client meanwhile, and may be the one that returns.
   So a check of its own TCP port must get a wrong answer, and the minute starts anew if it gets none.
6. Some marks have no effect (:mod:`~pyminuteman.controller.backends.checks.doubtful_marks`).
"""

import json
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import cache, partial
from hashlib import blake2b
from math import inf
from typing import Final, NamedTuple

from pyminuteman._util.pieces import Pieces
from pyminuteman._util.verdict import Verdict
from pyminuteman.addresses import NodeId
from pyminuteman.controller.backends.checks.doubtful_marks import DoubtfulMarks
from pyminuteman.controller.backends.decision import Decision
from pyminuteman.controller.backends.evidence.shared_results import (
    LONG_FAILURE,
    STAND_IN,
    Nodes,
    Pair,
    Said,
    key_of_result,
    keys_of_failure,
    parse_key,
)
from pyminuteman.health.results import Result
from pyminuteman.ipvs import Protocol
from pyminuteman.vips.check_document import plain_check
from pyminuteman.vips.choosing.standing import Trouble
from pyminuteman.vips.health_check import KINDS_WITH_STATUS, HealthCheck
from pyminuteman.vips.model import Backend, BackendKey, VIPKey
from pyminuteman.vips.table.desired import DesiredTable

LONG_SECONDS: Final = 60.0
"""Backends that fail for one cause, such as a mistake in a rollout, do so within this time of each other."""
_CLAIM_SECONDS: Final = 300.0
"""How long a mark of the last run waits for its VIP, which a program or a source may describe only after the start."""
_FINGERPRINT_BYTES: Final = 2
"""That is enough to notice a change, and too little to confirm a guess of the check's secrets."""


class _Count(NamedTuple):
    """For how long a backend has failed one check while another passed. ``is_running`` tells whether that goes on."""

    check: HealthCheck
    seconds: float = 0.0
    is_running: bool = False


class LongFailures:
    """The marks of one table.

    Args:
        table: It has the VIPs.
        me: This node; None without a cluster.
        published: Returns the values of a key of the store.
        own_check: Returns the check that this node runs on a backend behind a VIP, if any.
        has_default_check: Returns whether any node makes the default check of a backend.

    Attributes:
        again_at: When to decide again without any news.
        resumed: The keys of the last run's marks whose backends the last decision has found.
    """

    def __init__(
        self,
        table: DesiredTable,
        me: NodeId | None,
        *,
        published: Callable[[str], Said],
        own_check: Callable[[Pair], HealthCheck | None],
        has_default_check: Callable[[Backend], bool],
    ) -> None:
        self.again_at = inf
        self.resumed: Collection[str] = ()
        self._table, self._me = table, me
        self._published = published
        self._own_check = own_check
        self._has_default_check = has_default_check
        self._doubtful = DoubtfulMarks(table)
        self._stood_in: Collection[Pair] = ()
        self._marks: dict[Pair, bytes] = {}
        self._counts: dict[Pair, _Count] = {}
        self._counted_at = 0.0
        self._of_last_run: dict[str, bytes] = {}
        self._of_last_run_until = inf

    def resume(self, entries: Mapping[str, bytes], now: float) -> None:
        """Take the marks that the last run has left."""
        self._of_last_run, self._of_last_run_until = dict(entries), now + _CLAIM_SECONDS

    def deciding(
        self, decision: Decision, nodes: Nodes, failure_of: Callable[[Pair], Result | None], now: float
    ) -> Pieces[frozenset[Pair]]:
        """Return the backends that are no last resort, given the checks and the grades of a new decision."""
        claimed, self._stood_in = self._claimed(now), decision.checks.stood_in
        before = self._marks | {pair: self._of_last_run[key] for key, pair in claimed.items()}
        failing = self._failing(decision)
        has_pass = cache(partial(self._has_pass, decision))
        marks: dict[Pair, bytes] = {}
        counts: dict[Pair, _Count] = {}
        for pair in failing.union(before, self._counts):
            yield
            if not self._may_have_mark(decision, pair):
                continue
            check = self._own_check(pair)
            if check is None:
                if mark := self._heard(pair, nodes, before.get(pair)):
                    marks[pair] = mark
                continue
            if _only_connects(check, pair):
                continue
            is_down = _is_at_own_port(check, pair) and failure_of(pair) in {Result.REFUSED, Result.SILENT}
            # Another kind of failure causes no decision. So the count keeps running, and its end brings the next look.
            mark, count = _fingerprint(check), _Count(check) if is_down else self._count(pair, check, now)
            if count.seconds >= LONG_SECONDS or mark == before.get(pair) or mark in self._said(pair, nodes):
                marks[pair] = mark
            elif not self._table.backend(*pair).backup:
                counts[pair] = count._replace(is_running=pair in failing and has_pass(pair[0]))
        in_effect = self._doubtful.decide(marks, decision, has_pass, now)
        self._marks = {pair: mark for pair, mark in marks.items() if pair[0] not in self._doubtful.ended}
        self._counts, self._counted_at = counts, now
        self._of_last_run = {key: mark for key, mark in self._of_last_run.items() if key not in claimed}
        self.resumed = claimed.keys()
        ends = [now + LONG_SECONDS - count.seconds for count in counts.values() if count.is_running]
        self.again_at = min([self._doubtful.again_at, *ends])
        return frozenset(in_effect)

    def outline(self) -> object:
        """A value that changes with the marks, or with a reason that matters for them."""
        return self._marks, self._of_last_run, self._doubtful.turning_away

    def own_entries(self) -> dict[str, bytes]:
        """The marks of the checks that this node runs."""
        return self._entries(pair for pair in self._marks if self._own_check(pair) is not None)

    def entries_beside(self, results: Mapping[str, bytes]) -> dict[str, bytes]:
        """The marks to publish beside these results of this node."""
        repeated = (pair for pair in self._marks if any(map(results.get, keys_of_failure(pair))))
        return self._of_last_run | self.own_entries() | self._entries(repeated)

    def _entries(self, pairs: Iterable[Pair]) -> dict[str, bytes]:
        return {key_of_result(pair, LONG_FAILURE): self._marks[pair] for pair in pairs}

    def _claimed(self, now: float) -> dict[str, Pair]:
        """The keys of the last run's marks whose backends are in the table now."""
        if now >= self._of_last_run_until:
            self._of_last_run = {}
        keys: dict[str, Pair] = {}
        for backend in {backend for _, backend in map(parse_key, self._of_last_run) if backend is not None}:
            keys |= {key_of_result((vip, backend), LONG_FAILURE): (vip, backend) for vip in self._table.vips_with(backend)}
        return {key: keys[key] for key in self._of_last_run if key in keys}

    def _failing(self, decision: Decision) -> set[Pair]:
        """The backends that fail a check, without the many that a dead host's default checks only find closed."""
        known = decision.known
        failing = {(vip, key) for (vip, key), name in known.reports.items() if vip is not None and name != ""}
        for vip, key in (pair for pair, standing in decision.standings.items() if standing.is_unhealthy):
            if (vip, key) in known.of_vips or (key in known.checks and not known.only_connects(key)):
                failing.add((vip, key))
        return failing

    def _may_have_mark(self, decision: Decision, pair: Pair) -> bool:
        vip, key = pair
        if vip not in self._table.vips_with(key):
            return False
        if self._table.vips[vip].settings.refuses:
            return False  # it has no last resort
        found = decision.known.of_vips.get(pair)
        if found is not None:
            return found.verdict is not Verdict.GOOD and self._is_checked(pair, found.verdict)
        return self._default_verdict(decision, vip, key) is not Verdict.GOOD

    def _is_checked(self, pair: Pair, verdict: Verdict) -> bool:
        if verdict is Verdict.BAD or self._own_check(pair) is not None:
            return True
        return any(claim.check_kind for claim in self._table.claims_on(pair[0]))

    def _default_verdict(self, decision: Decision, vip: VIPKey, key: BackendKey) -> Verdict:
        health = decision.known.checks.get(key)
        if health is not None and vip.protocol is Protocol.TCP:
            return health.verdict
        if self._table.backend(vip, key).agent in decision.hosts.reach:
            return Verdict.UNKNOWN
        return Verdict.of(decision.trouble((vip, key)) < Trouble.ACCUSED)  # its own host publishes only failures

    def _has_pass(self, decision: Decision, vip: VIPKey) -> bool:
        return any(self._passes(decision, vip, backend) for backend in self._table.vips[vip].backends)

    def _passes(self, decision: Decision, vip: VIPKey, backend: Backend) -> bool:
        pair = vip, backend.key
        if decision.trouble(pair).is_proof or backend.agent in decision.hosts.reach:
            return False  # its pass is outdated
        found = decision.known.of_vips.get(pair)
        if found is not None:
            return found.verdict is Verdict.GOOD
        return self._default_verdict(decision, *pair) is Verdict.GOOD and self._has_default_check(backend)

    def _count(self, pair: Pair, check: HealthCheck, now: float) -> _Count:
        count = self._counts.get(pair)
        if count is None or count.check != check:
            return _Count(check)
        # A timer may end a rounding error early, and the rest would be too short to wait for.
        return _Count(check, round(count.seconds + (now - self._counted_at) * count.is_running, 6))

    def _heard(self, pair: Pair, nodes: Nodes, last: bytes | None) -> bytes | None:
        """The mark of a backend that this node does not check."""
        if said := self._said(pair, nodes):
            return min(said)
        return None if last is None or self._has_live_checker(pair, nodes) else last

    def _said(self, pair: Pair, nodes: Nodes) -> list[bytes]:
        """The published marks that count. As with results, those of dead nodes do only if no live node has another word."""
        said = {node: mark for node, mark in self._published(key_of_result(pair, LONG_FAILURE)).items() if mark}
        said = {node: mark[:_FINGERPRINT_BYTES] for node, mark in said.items() if self._may_speak(node, pair, nodes)}
        if said and self._has_live_checker(pair, nodes):
            return [mark for node, mark in said.items() if node in nodes.live]
        return list(said.values())

    def _has_live_checker(self, pair: Pair, nodes: Nodes) -> bool:
        """Whether another live node publishes a failure that it has found itself, or a stand-in has any result."""
        if pair in self._stood_in:
            return True
        for key in keys_of_failure(pair):
            for node, reason in self._published(key).items():
                is_copy = node in nodes.copiers.get(pair[0], ())
                if reason and node in nodes.live and not is_copy and self._may_speak(node, pair, nodes):
                    return True
        return False

    def _may_speak(self, node: NodeId, pair: Pair, nodes: Nodes) -> bool:
        """A faulty node must not take out the backends of others' VIPs."""
        vip, key = pair
        if node == self._me or node in nodes.copiers.get(vip, ()):
            return True
        if pair in self._stood_in and node in self._published(key_of_result(pair, STAND_IN)):
            return True
        if (self._table.backend(vip, key).agent or key.address) in nodes.addresses.get(node, ()):
            return True
        return any(claim.node == str(node) for claim in self._table.claims_on(vip))


def _is_at_own_port(check: HealthCheck, pair: Pair) -> bool:
    vip, backend = pair
    if vip.protocol is not Protocol.TCP or check.kind not in {"syn", "tcp", *KINDS_WITH_STATUS}:
        return False
    return not check.port or check.port == backend.port


def _only_connects(check: HealthCheck, pair: Pair) -> bool:
    if not _is_at_own_port(check, pair) or check.kind not in {"syn", "tcp"}:
        return False
    return not check.send and check.expect is None


def _fingerprint(check: HealthCheck) -> bytes:
    return blake2b(json.dumps(plain_check(check), sort_keys=True).encode(), digest_size=_FINGERPRINT_BYTES).digest()
