"""The verdicts of checks that belong to one VIP. Pure.

Such a check may hold a secret or name a program, so it never leaves the nodes whose sources describe it. They make it, and
publish ``verdict/VIP/BACKEND``: empty if it passes, and else the reason. VIP is a hash of its key.

1. Only the verdicts of a VIP's claimants count. One good verdict keeps a backend in.
2. This node's own check has the last word. Verdicts of live nodes come next, and then those of dead ones or of our last run.
   Among the latter, the node whose verdict counted last goes first, since that is the most recent.
3. When all verdicts have gone, the last one stays.
4. A backend that has never had one is *awaited*: see :mod:`~pyminuteman.controller.backends.admission`.
5. If the backend's own host publishes a verdict, the other claimants leave the checking to it.
6. While all claimants of a VIP are away, the nodes that publish its claims repeat its last verdicts, for nodes that start later.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Iterable, Iterator, Mapping
from functools import lru_cache
from hashlib import blake2b
from typing import Final, NamedTuple

from pyminuteman._util.strings import parse_digits
from pyminuteman._util.verdict import Verdict
from pyminuteman.addresses import NodeId
from pyminuteman.health.monitor import Health
from pyminuteman.vips.desired import DesiredTable
from pyminuteman.vips.model import Backend, BackendKey, VIPKey

PREFIX: Final = "verdict/"
REASON_MAX_BYTES: Final = 200

Pair = tuple[VIPKey, BackendKey]


class VIPVerdict(NamedTuple):
    """What is known of a backend behind one VIP.

    Attributes:
        node: The other node that says so, if any.
        own: This node's check, if it makes one. It is filled in only for the status.
    """

    verdict: Verdict = Verdict.UNKNOWN
    reason: str = ""
    node: NodeId | None = None
    own: Health | None = None


_NOTHING: Final = VIPVerdict()


class Verdicts:
    """The verdicts for one table. ``me`` is None without a cluster.

    Attributes:
        current: The result of the last :meth:`decide`. The default check does not count for a backend that is in it.
        awaited: Those of its backends that have a check, but no verdict yet.
        delegated: The backends that their own hosts check.
        repeated: The VIPs of absent nodes whose claims this node publishes.
    """

    def __init__(self, table: DesiredTable, me: NodeId | None = None) -> None:
        self.current: dict[Pair, VIPVerdict] = {}
        self.awaited: set[Pair] = set()
        self.delegated: frozenset[Pair] = frozenset()
        self.repeated: frozenset[VIPKey] = frozenset()
        self._table, self._me = table, me
        self._published: dict[tuple[str, BackendKey], dict[NodeId, bytes]] = {}

    def read(self, entries: Iterable[tuple[str, NodeId, bytes]]) -> None:
        """Take the entries of all nodes under :data:`PREFIX`. Malformed ones are skipped."""
        self._published = {}
        for key, owner, value in entries:
            vip = key.removeprefix(PREFIX).partition("/")[0]
            if (backend := backend_in_key(key, f"{PREFIX}{vip}/")) is not None:
                self._published.setdefault((vip, backend), {})[owner] = value[:REASON_MAX_BYTES]

    def decide(self, own: Mapping[Pair, Health], live: Mapping[NodeId, Collection[str]]) -> None:
        """Update the attributes.

        Args:
            own: The results of this node's checks.
            live: The addresses of the other members that are alive.
        """
        table, before = self._table, self.current
        kinds: dict[Pair, str] = {}
        agents: dict[Pair, str] = {}
        for key in table.checked:
            for claim in table.claims_on(key):
                if claim.check_kind is not None:
                    kinds.update(((key, backend.key), claim.check_kind) for backend in claim.vip.backends)
        published = dict(self._of_claimants())
        for key in {key for key, _ in published}:
            agents.update(((key, backend.key), backend.agent) for backend in table.vips[key].backends)
        self.current = {}
        self.awaited = set()
        for pair in {*kinds, *published, *(pair for pair in own if pair[0] in table.vips_with(pair[1]))}:
            last = before.get(pair, _NOTHING)
            found = _of_health(own.get(pair)) or _of_nodes(published.get(pair, {}), live, last.node or self._me, self._me)
            if found is None and kinds.get(pair):
                found = last
            self.current[pair] = found or _NOTHING
            has_check = pair in own or kinds.get(pair)
            if has_check and self.current[pair].verdict is Verdict.UNKNOWN:
                self.awaited.add(pair)
        self.delegated = frozenset(
            pair
            for pair, values in published.items()
            if agents[pair] not in table.own_addresses  # two nodes on one host would leave it to each other
            and any(agents[pair] in live.get(node, ()) for node in values)
        )

    def _of_claimants(self) -> Iterator[tuple[Pair, dict[NodeId, bytes]]]:
        claimants: dict[VIPKey, set[str]] = {}
        for (identity, backend), values in self._published.items():
            for vip in self._table.vips_with(backend):
                if _identity(vip) != identity:
                    continue
                if self._is_orphaned(vip):
                    yield (vip, backend), values
                    continue
                if vip not in claimants:
                    claimants[vip] = {claim.node for claim in self._table.claims_on(vip)}
                if counting := {node: value for node, value in values.items() if str(node) in claimants[vip]}:
                    yield (vip, backend), counting

    def _is_orphaned(self, vip: VIPKey) -> bool:
        return all(claim.is_orphan for claim in self._table.claims_on(vip))

    def entries(self, own: Mapping[Pair, Health], undescribed: Container[VIPKey]) -> dict[str, bytes]:
        """This node's entries. An old one stays until its check has decided, or while no source describes its VIP."""
        entries: dict[str, bytes] = {}
        for (vip, backend), last in self.current.items() if self.repeated else ():
            if vip in self.repeated and self._is_orphaned(vip) and last.verdict is not Verdict.UNKNOWN:
                entries[f"{PREFIX}{_identity(vip)}/{backend}"] = last.reason.encode()[:REASON_MAX_BYTES]
        for pair in {*own, *(pair for pair, _ in self._of_claimants() if pair[0] in undescribed)}:
            identity, found = _identity(pair[0]), _of_health(own.get(pair))
            if found is not None:
                entries[f"{PREFIX}{identity}/{pair[1]}"] = found.reason.encode()[:REASON_MAX_BYTES]
            elif self._me in (values := self._published.get((identity, pair[1]), {})):
                entries[f"{PREFIX}{identity}/{pair[1]}"] = values[self._me]
        return entries


def _of_health(health: Health | None) -> VIPVerdict | None:
    if health is None or not health.confirmed:
        return None
    return VIPVerdict(health.verdict, "" if health.healthy else health.reason or "it has not passed enough checks in a row")


def _of_nodes(
    values: Mapping[NodeId, bytes], live: Container[NodeId], last: NodeId | None, me: NodeId | None
) -> VIPVerdict | None:
    if not values:
        return None
    node = min(values, key=lambda node: (node not in live, node not in live and node != last, bool(values[node]), node))
    return VIPVerdict(Verdict.of(not values[node]), values[node].decode(errors="replace"), None if node == me else node)


@lru_cache(maxsize=1 << 14)
def _identity(vip: VIPKey) -> str:
    return blake2b(str(vip).encode(), digest_size=8).hexdigest()


@lru_cache(maxsize=1 << 14)  # every refresh parses all keys
def backend_in_key(key: str, prefix: str) -> BackendKey | None:
    """The backend in the key of an entry with this prefix; None if the key is malformed."""
    address, _, digits = key.removeprefix(prefix).rpartition(":")
    port = parse_digits(digits)
    if port is None:
        return None
    try:
        backend = Backend(address.strip("[]"), port).key
    except ValueError:
        return None
    return backend if f"{prefix}{backend}" == key else None  # canonical form only, so that a backend has one key
