"""The results of health checks in a cluster: whose count, and when they end. Pure.

:mod:`~pyminuteman.controller.backends.evidence.shared_results` describes their entries in the store.

1. A result counts only from a claimant of the VIP, or for a default check from the backend's host. So a faulty or lying node
   can take out no other backends. A result for a backend of no VIP is not a fault: the claim may still be on its way.
2. This node's own check has the last word. Live nodes come next, and one pass among them keeps a backend in. Among dead nodes,
   the one that counted last goes first, since its result is the most recent.
3. A pass does not bring a backend *back* while a live node objects, because its own check of that VIP still has the backend out
   (:mod:`~pyminuteman.controller.backends.checks.objections`). An objection takes nothing out.
4. A node's result stays published until its next one, also across a restart, and while its source cannot be read. A pass
   that its check cannot confirm is withdrawn if another node objects, unless only the daemon has restarted and the
   check has a long rise. A new boot of the backend's host ends it too (:mod:`~pyminuteman.controller.backends.checks.reboots`).
5. A node that heard no member does not publish a failure that its own network can explain, until it has found it again
   (:mod:`~pyminuteman.controller.backends.grading.isolation_check`). New passes behind that VIP wait too, so a failover
   arrives in one piece.
6. When a result goes with its node, it stays in effect until there is a new one, or the check has ended.
7. The nodes that publish the claims of an absent node repeat these results for later nodes. Only their copies count.
8. If the backend's own host makes a VIP's check, the other claimants leave the checking to it, unless they object to its pass.
9. While no claimant makes a VIP's check, other nodes may stand in (:mod:`~pyminuteman.controller.backends.checks.vacancies`).

A backend is in use unless its default check fails. So passes of that check are looked up only beside a failure.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Container, Iterable, Mapping
from dataclasses import replace
from functools import cache
from itertools import chain, islice
from math import inf
from typing import TYPE_CHECKING, Final

from pyminuteman._util.pieces import Pieces
from pyminuteman._util.verdict import Verdict
from pyminuteman.addresses import NodeId
from pyminuteman.controller.backends.checks.vip_verdicts import VIPVerdicts
from pyminuteman.controller.backends.decision import CheckDecision, Decision, Fault
from pyminuteman.controller.backends.evidence.shared_results import (
    BAD,
    COPY,
    GOOD,
    LONG_FAILURE,
    NO_VERDICT,
    OBJECTION,
    OF_VIP,
    OFF,
    REASON_MAX_BYTES,
    UNHEALTHY,
    Nodes,
    Pair,
    Said,
    VIPVerdict,
    encode,
    key_of_result,
    of_health,
    parse_key,
    prefix_of,
    weigh,
)
from pyminuteman.health.checks import HTTPCheck, TCPCheck
from pyminuteman.health.monitor import Health, Target
from pyminuteman.health.results import is_refusal
from pyminuteman.vips.choosing.standing import Finder, Finding
from pyminuteman.vips.model import BackendKey, VIPKey
from pyminuteman.vips.resolution import BackendTarget
from pyminuteman.vips.table.desired import DesiredTable

if TYPE_CHECKING:  # `vips apply --watch` has no store, and need not load one
    from pyminuteman.controller.claims.reader import StoreReader
    from pyminuteman.kv.store import Changes

HANDOVER_SECONDS: Final = 15.0
"""How long a default check's last failure waits for a node that takes the checking over. That node may have no check to run."""

_OF_DEFAULT: Final = (UNHEALTHY, GOOD, BAD)
_FAILURES: Final = (UNHEALTHY, BAD)
_INDEXED: Final = (UNHEALTHY, BAD, OF_VIP)
_DISPENSABLE: Final = (GOOD, OFF)
_PATH_MAX: Final = 100
_NAMED: Final = re.compile(rf"^\[(?:tcp|http:(/[!-~]{{0,{_PATH_MAX}}}))\] ")


class Verdicts:
    """Decides on the verdicts for one table. ``store`` is None without a cluster.

    ``fall_seconds`` gives the longest time that one of this node's checks takes to find a failure.
    """

    def __init__(
        self, table: DesiredTable, store: StoreReader | None = None, fall_seconds: Callable[[Pair], float] = lambda _pair: 0.0
    ) -> None:
        self._table, self._store = table, store
        self._me = None if store is None else store.me
        self._nodes = Nodes()
        self._copies: dict[str, bytes] = {}
        self._faults: list[Fault] = []
        """Both are of the decision that is being made."""
        self._claimants = table.claimants
        self._vips_by_prefix = self._index_vips
        self._published: dict[str, tuple[str, BackendKey | None, Said]] = {}
        """The results of default checks, by key: the part before the backend, the backend, and the values."""
        self._own_checks = VIPVerdicts(table, self._me, fall_seconds)

    # Reading

    def update(self, changes: Changes) -> None:
        """Read the entries that have changed."""
        assert self._store is not None, "without a cluster nothing is published"
        keys = {key for key in changes.own if key.startswith(_INDEXED)}
        if changes.everything:
            keys = {entry.key for prefix in _INDEXED for entry in self._store.entries(prefix)}
            keys.update(self._published, self._own_checks.published_keys())
        for key in keys:
            if LONG_FAILURE in key:
                continue  # these are looked up beside a failure
            said = {node: value[:REASON_MAX_BYTES] for node, value in self._store.get_all(key).items()}
            prefix, backend = parse_key(key)
            if prefix.startswith(OF_VIP) and not prefix.endswith(COPY):
                self._own_checks.hear(prefix, backend, said)
            elif said:
                self._published[key] = prefix, backend, said
            else:
                self._published.pop(key, None)

    def values(self, key: str) -> Said:
        """What each node has published under a key."""
        return {} if self._store is None else self._store.get_all(key)

    def own_value(self, key: str) -> bytes | None:
        """What this node has published under a key, perhaps before a restart."""
        return None if self._store is None else self._store.get(self._store.me, key)

    def _stored(self, keys: Iterable[str]) -> dict[str, bytes]:
        return {key: value for key in keys if (value := self.own_value(key)) is not None}

    def own_entries(self, backend: BackendKey) -> dict[str, bytes]:
        """What this node has published of a backend's default check."""
        text = str(backend)
        return self._stored([prefix + text for prefix in _OF_DEFAULT])

    def has_published_pass(self, backend: BackendKey) -> bool:
        """Whether a node says that a backend passes its default check. One that has just died still counts."""
        return bool(self.values(f"{GOOD}{backend}"))

    def is_checked_elsewhere(self, backend: BackendKey, *, has_daemon: bool) -> bool:
        """Whether another node makes the default check of a backend. ``has_daemon`` is about the backend's host."""
        if has_daemon:
            return not self.values(f"{OFF}{backend}")  # it does not publish that a check passes
        return any(self.values(f"{prefix}{backend}") for prefix in _OF_DEFAULT)

    # Deciding

    def deciding(self, own: Mapping[Pair, Health], nodes: Nodes, previous: Decision, now: float) -> Pieces[CheckDecision]:
        """``own`` has the results of this node's checks that belong to one VIP."""
        self._nodes, self._faults, self._copies = nodes, [], {}
        self._claimants = cache(self._table.claimants)  # a backend may serve thousands of VIPs
        self._vips_by_prefix = cache(self._index_vips)
        of_defaults = yield from self._accepted()
        # Cuts are decided after the checks, so only the previous ones can say which failures this host's link may have caused.
        checks = yield from self._own_checks.deciding(own, nodes, previous.cuts.unfounded, now)
        checks = yield from self._add_default_checks(checks, of_defaults, previous.checks, now)
        return replace(checks, faults=tuple(self._faults), copies={**checks.copies, **self._copies})

    def _accepted(self) -> Pieces[dict[Pair, Said]]:
        """The failures of default checks that count."""
        accepted: dict[Pair, Said] = {}
        for key, (prefix, backend, said) in self._published.copy().items():  # it may be updated during a pause
            yield
            if backend is None:
                self._faults += ((node, key, "it names no backend") for node in said if prefix == UNHEALTHY)
                continue
            for vip, node in self._accusers(key, prefix, backend, said):
                accepted.setdefault((vip, backend), {})[node] = said[node] or b"it fails"
        return accepted

    def _accusers(self, key: str, prefix: str, backend: BackendKey, nodes: Collection[NodeId]) -> list[tuple[VIPKey, NodeId]]:
        """Those of the nodes whose failure of a default check counts, each with the VIPs that it counts for."""
        if prefix == BAD:
            claimants = self._claimants(backend)
            return [(vip, node) for vip in claimants for node in nodes if str(node) in claimants[vip]]
        if prefix == UNHEALTHY:
            return [(vip, node) for node in nodes for vip in self._vips_on_host(key, backend, node)]
        vip = self._vips_by_prefix(backend).get(prefix)
        if vip is None or self._has_checker(vip, backend):
            return []
        return [(vip, node) for node in nodes if node in self._nodes.copiers.get(vip, ())]

    def _index_vips(self, backend: BackendKey) -> dict[str, VIPKey]:
        """The VIPs of a backend, by how the keys of their copied results begin."""
        return {prefix_of(vip, COPY): vip for vip in self._table.vips_with(backend)}

    def _vips_on_host(self, key: str, backend: BackendKey, node: NodeId) -> list[VIPKey]:
        """The VIPs that have this backend on a node's host. Containers' addresses repeat across hosts."""
        addresses, hosts = self._nodes.addresses.get(node, ()), self._table.placed(backend)
        vips = [vip for vip, host in hosts.items() if host in addresses or backend.address in addresses]
        if hosts and not vips:
            self._faults.append((node, key, "it is not on a host of that node"))
        return vips

    def _add_default_checks(
        self, checks: CheckDecision, published: Mapping[Pair, Said], previous: CheckDecision, now: float
    ) -> Pieces[CheckDecision]:
        live = {*self._nodes.live, self._me}  # this node's own results arrive through the store too
        failures: dict[Pair, VIPVerdict] = {}
        kept_until: dict[Pair, float] = {}
        for pair in dict.fromkeys(chain(published, previous.failures)):
            yield
            if pair[0] not in self._table.vips_with(pair[1]):
                continue
            last = previous.failures.get(pair, NO_VERDICT)
            found = weigh(self._with_passes(pair, published.get(pair, {}), live), last, live, self._me)
            if found is not None and found.verdict is Verdict.GOOD:
                continue
            if not self._has_checker(*pair):
                kept_until[pair] = inf
                if self._me in self._nodes.copiers.get(pair[0], ()):
                    self._copies[key_of_result(pair, COPY)] = encode((found or last).reason)
            elif found is None:
                until = min(previous.kept_until.get(pair, now), now + HANDOVER_SECONDS)
                if until <= now:
                    continue
                kept_until[pair] = until
            elif (found.node or self._me) not in live:
                kept_until[pair] = inf
            failures[pair] = found or last
        return replace(checks, failures=failures, kept_until=kept_until, again_at=min((checks.again_at, *kept_until.values())))

    def _with_passes(self, pair: Pair, failures: Said, live: Container[NodeId | None]) -> Said:
        """The failures of a default check, with the passes that may outweigh them."""
        for node in failures:
            if node in live and node in self._published.get(f"{UNHEALTHY}{pair[1]}", ("", None, {}))[2]:
                return {node: failures[node]}  # the backend's own host knows best
        passing = self.values(f"{GOOD}{pair[1]}")
        claimants = self._claimants(pair[1])[pair[0]] if passing else frozenset()
        return failures | {node: b"" for node in passing if str(node) in claimants}

    def _has_checker(self, vip: VIPKey, backend: BackendKey) -> bool:
        """Whether a node could make the default check of a backend: a claimant, or the daemon on its host."""
        absent = {claim.node for claim in self._table.claims_on(vip) if claim.is_orphan}
        if not absent:
            return True
        if not self._claimants(backend)[vip] <= absent:
            return True
        host = self._table.backend(vip, backend).agent
        return any(host in addresses for addresses in (self._table.own_addresses, *self._nodes.live.values()))

    # Publishing

    def entries_of_vips(
        self,
        decision: Decision,
        own: Mapping[Pair, Health],
        undescribed: Collection[VIPKey],
        keeps_pass: Callable[[Pair], bool],
    ) -> dict[str, bytes]:
        """This node's entries for its ``own`` checks that belong to one VIP, and for the VIPs that no source describes.

        ``keeps_pass`` says whether a stored pass stays published against an objection.
        """
        entries: dict[str, bytes] = {}
        kept = [pair for pair in decision.checks.of_vips if pair[0] in undescribed] if undescribed else []
        for pair in {*own, *kept}:
            if (found := of_health(own.get(pair))) is not None:
                entries[key_of_result(pair)] = encode(found.reason)
            elif pair in decision.checks.objected_elsewhere and not keeps_pass(pair):  # a pass must be earned again
                entries |= {key: reason for key, reason in self.stored_results([pair]).items() if reason}
            else:
                entries |= self.stored_results([pair])
        found_alone = decision.cuts.believed - decision.cuts.told  # by rule 5, the node objects to these for itself only
        published = (pair for pair in decision.checks.objecting if pair in own and pair not in found_alone)
        return entries | {key_of_result(pair, OBJECTION): b"" for pair in published}

    def stored_results(self, pairs: Iterable[Pair]) -> dict[str, bytes]:
        """What this node has published of these checks, which belong to one VIP."""
        return self._stored(map(key_of_result, pairs))

    def stored_long_failures(self) -> dict[str, bytes]:
        """The marks that this node has published before its start."""
        own = {} if self._store is None else self._store.own()
        return {key: own[key] for key in own if LONG_FAILURE in key and key.startswith(OF_VIP)}

    def stored_defaults(self, passes: Iterable[str]) -> dict[str, bytes]:
        """What this node has published of some default checks. Each is given by the key that its pass has."""
        backends = [key.removeprefix(GOOD) for key in passes]
        if self._store is None or not backends:
            return {}
        own = self._store.own()
        keys = (prefix + backend for prefix in (*_FAILURES, GOOD) for backend in backends)
        return {key: own[key] for key in keys if key in own}


def entry_of_failure(backend: BackendKey, target: Target, health: Health, *, is_here: bool) -> tuple[str, bytes]:
    """The entry which says that a default check fails. ``is_here``: whether the backend is on this node's host."""
    return f"{UNHEALTHY if is_here else BAD}{backend}", encode(_name(target) + health.reason)


def reports(checks: CheckDecision) -> dict[BackendTarget, str | None]:
    """The failing default checks: "" for TCP, a path for HTTP, and None for one that this node cannot repeat."""
    named = {pair: _NAMED.match(found.reason) for pair, found in checks.failures.items()}
    return {pair: None if name is None else name[1] or "" for pair, name in named.items()}


def finding_of(checks: CheckDecision, pair: Pair) -> Finding:
    """Why the check that counts for a backend of one VIP fails, and on which node."""
    found = checks.of_vips.get(pair) or checks.failures.get(pair, NO_VERDICT)
    words = _NAMED.sub("", found.reason)
    return Finding(Finder.CHECK, words, found.node, is_refusal=is_refusal(words))  # an entry has only the words


def fitting(results: dict[str, bytes], room: int) -> tuple[Mapping[str, bytes], int]:
    """As many results as there is room for, failures first, and the number of the others that nodes will miss.

    They do not miss that a default check passes, because they use a backend unless they hear that it fails.
    """
    if len(results) <= room:
        return results, 0
    # Each search begins at the end, where the passes are, and stops as soon as it has made enough room.
    dispensable = (key for key in reversed(results) if key.startswith(_DISPENSABLE))
    marks = (key for key in reversed(results) if LONG_FAILURE in key)  # they matter only once all backends fail
    passes = (key for key in reversed(results) if not results[key] and not key.startswith(_DISPENSABLE))
    failures = (key for key in reversed(results) if results[key] and LONG_FAILURE not in key)
    kept, missed = results.copy(), 0
    for key in islice(chain(dispensable, marks, passes, failures), len(results) - room):
        del kept[key]
        missed += not key.startswith(_DISPENSABLE)
    return kept, missed


def path_of(target: Target | None) -> str:
    """The path of an HTTP check that a probe can repeat; empty for any other."""
    check = None if target is None else target.check
    if isinstance(check, HTTPCheck) and check == HTTPCheck(address=check.address, port=check.port, path=check.path):
        return check.path
    return ""


def _name(target: Target) -> str:
    if isinstance(target.check, TCPCheck):
        return "[tcp] "
    path = path_of(target)
    if "?" in path:
        return ""  # a query may hold a secret, so other nodes cannot repeat this check
    return f"[http:{path}] " if 0 < len(path) <= _PATH_MAX else ""
