"""Ends the pass of a VIP's own check when the backend's host boots anew. Pure.

Each node's entry ``boot/host`` has its epoch and a name of its host's boot.

1. A node that learns of a new boot starts its checks of that host's backends anew, and withdraws their passes. A check that
   does not run keeps its pass.
2. All nodes let those backends wait until a live node has a result, or none is left that could check them.
3. When a host returns from silence, its backends wait until its daemon has said which boot this is, or seems to stay away.
   A check that is failing by then has no old pass, so its next one counts whatever the daemon says.
4. Only a backend that takes no connections begins to wait, and it is used all the same if its VIP has no better one.
"""

from collections.abc import Callable, Collection, Mapping
from hashlib import blake2b
from math import inf
from typing import Final, NamedTuple

from pyminuteman._util.verdict import Verdict
from pyminuteman.addresses import NodeId
from pyminuteman.controller.backends.decision import Decision
from pyminuteman.controller.backends.evidence.shared_results import NO_VERDICT, Nodes, Pair, Said, key_of_result
from pyminuteman.health.monitor import Health
from pyminuteman.vips.table.desired import DesiredTable

BOOT: Final = "boot/host"
DAEMON_SECONDS: Final = 30.0
"""How long a host may answer before its daemon does."""
WITHDRAWAL_SECONDS: Final = 1.0
"""By then the other nodes have withdrawn their passes."""
RESULT_SECONDS: Final = 300.0
"""A check that has no result by then may never have one."""


def boot_entry(epoch: int, boot_id: str) -> bytes:
    """The value of the entry ``boot/host``."""
    return b"%d %s" % (epoch, blake2b(boot_id.encode(), digest_size=8).hexdigest().encode())


class _Wait(NamedTuple):
    node: NodeId
    since: float
    is_booted: bool
    """Whether the new boot is known. Otherwise the host has only returned."""


class Reboots:
    """The boots of one table's hosts. ``published`` returns the values of a key of the store.

    Attributes:
        to_restart: The checks to leave out once, so that they begin anew.
        again_at: When to decide again without any news.
    """

    def __init__(self, table: DesiredTable, published: Callable[[str], Said]) -> None:
        self.to_restart: frozenset[Pair] = frozenset()
        self.again_at = inf
        self._table, self._published = table, published
        self._seen: Said = {}
        self._boots: dict[NodeId, bytes] = {}
        """They outlast the entries, which end with a lease."""
        self._waits: dict[Pair, _Wait] = {}
        self._ended: set[Pair] = set()
        self._failed: dict[NodeId, set[Pair]] = {}
        """The checks that were failing when a host returned, until its daemon has said which boot this is."""

    def follow(self, entries: Said, nodes: Nodes, previous: Decision, now: float) -> None:
        """Take in the entries ``boot/host``, and the hosts that the last decision has seen return."""
        for node, addresses in nodes.addresses.items() if previous.hosts.returned else ():
            if node in self._boots and not previous.hosts.returned.isdisjoint(addresses):
                pairs = self._pairs_on(addresses, previous)
                self._failed[node] = {pair for pair in pairs if previous.checks.of_vips[pair].verdict is Verdict.BAD}
                self._wait([pair for pair in pairs if pair not in self._failed[node]], _Wait(node, now, is_booted=False))
        if entries == self._seen:
            return
        spoken = {node for node, value in entries.items() if value != self._seen.get(node)}
        failed, self._seen = self._failed, entries
        self._failed = {node: pairs for node, pairs in failed.items() if node in nodes.addresses and node not in spoken}
        self._boots = {node: boot for node, boot in self._boots.items() if node in nodes.addresses}
        for node, value in entries.items():
            boot = value.partition(b" ")[2]
            before, self._boots[node] = self._boots.get(node, boot), boot
            if boot != before:
                pairs = self._pairs_on(nodes.addresses.get(node, ()), previous)
                self._wait(pairs, _Wait(node, now, is_booted=True))
                passed = [pair for pair in pairs if previous.checks.of_vips[pair].verdict is Verdict.GOOD]
                passed = [pair for pair in passed if pair not in failed.get(node, ())]
                self._ended.update(passed)
                self.to_restart = self.to_restart.union(pair for pair in passed if pair in previous.known.own_checks)

    def _pairs_on(self, addresses: Collection[str], decision: Decision) -> list[Pair]:
        pairs = ((vip.key, backend.key) for address in addresses for vip, backend in self._table.backends_on(address))
        return [pair for pair in pairs if decision.checks.of_vips.get(pair, NO_VERDICT).verdict is not Verdict.UNKNOWN]

    def _wait(self, pairs: Collection[Pair], wait: _Wait) -> None:
        for pair in pairs:
            is_known = pair in self._waits and self._waits[pair].is_booted
            if not self._table.takes_connections(*pair) and (wait.is_booted or not is_known):
                self._waits[pair] = wait

    def waiting(self, own: Mapping[Pair, Health], live: Mapping[NodeId, int], now: float) -> list[Pair]:
        """The backends that still wait. ``own`` has this node's checks, and ``live`` the epochs of the live members."""
        self._waits = {pair: wait for pair, wait in self._waits.items() if self._goes_on(pair, wait, own, live, now)}
        self.again_at = now + WITHDRAWAL_SECONDS if self._waits else inf
        return list(self._waits)

    def _goes_on(self, pair: Pair, wait: _Wait, own: Mapping[Pair, Health], live: Mapping[NodeId, int], now: float) -> bool:
        if pair[0] not in self._table.vips_with(pair[1]):
            return False
        if not wait.is_booted:
            has_spoken = self._seen.get(wait.node, b"").startswith(b"%d " % live.get(wait.node, -1))
            return not has_spoken and now < wait.since + DAEMON_SECONDS
        if now < wait.since + WITHDRAWAL_SECONDS:
            return True
        return now < wait.since + RESULT_SECONDS and self._is_result_due(pair, own, live)

    def _is_result_due(self, pair: Pair, own: Mapping[Pair, Health], live: Mapping[NodeId, int]) -> bool:
        if pair in own:
            return not own[pair].confirmed
        if any(node in live for node in self._published(key_of_result(pair))):
            return False
        checkers = {claim.node for claim in self._table.claims_on(pair[0]) if claim.check_kind and not claim.is_orphan}
        return any(str(node) in checkers for node in live)

    def withdrawn(self, own: Mapping[Pair, Health]) -> list[str]:
        """The keys of the passes that this node must not publish."""
        if not self._ended:
            return []
        listed = {pair for pair in self._ended if pair[0] in self._table.vips_with(pair[1])}
        self._ended = {pair for pair in listed if pair not in own or not own[pair].confirmed or pair in self.to_restart}
        return [key_of_result(pair) for pair in self._ended if pair in own]
