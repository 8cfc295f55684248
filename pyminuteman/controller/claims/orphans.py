"""Claims of dead nodes, which are kept for as long as their backends answer. Pure.

The store drops a node's entries a lease after its death. That says nothing about whether its VIPs are still wanted.

1. If the entries of a member that is not heard all vanish, its claims become *orphans*. A node that leaves has none.
2. A live claim on the same VIP replaces an orphan. Only backends on the dead node's own host stay beside it, if it does not
   list them: with ``publish = "own"`` nobody else would.
3. An orphan ends when none of its backends has answered for :data:`SILENT_SECONDS`, or at once if none ever has. It also ends
   when its node is forgotten, has left, or has been back for long enough to have published its claims.
4. The first :data:`COPIES` live nodes publish it as ``orphan/NODE/KEY``, so that nodes that start later have it too.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Container, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Final

from pyminuteman._util.verdict import Verdict
from pyminuteman.addresses import NodeId
from pyminuteman.controller.claims.entries import ClaimTable, encode, head_of
from pyminuteman.controller.claims.reader import StoreReader
from pyminuteman.kv.store import Changes
from pyminuteman.membership.effects import MemberStatus
from pyminuteman.membership.members import Member
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, VIPKey

PREFIX: Final = "orphan/"
COPIES: Final = 3
SILENT_SECONDS: Final = 20.0
"""Long enough to restart a VIP's only backend."""
REVIEW_SECONDS: Final = 5.0
_BACK_SECONDS: Final = 15.0
"""A starting node waits up to 10 s for its sources."""

_Id = tuple[NodeId, str]
"""A dead node, and the key of its claim's head."""


class Orphans:
    """Keeps the orphans in a claim table.

    Attributes:
        kept: The orphans that are in the table.
        entries: Those of this node, to be published.
        copiers: By VIP, the nodes that publish an orphan of it. This node is among them if its entries have one.
    """

    def __init__(self, store: StoreReader, claims: ClaimTable) -> None:
        self.kept: dict[_Id, Claim] = {}
        self.entries: dict[str, bytes] = {}
        self.copiers: dict[VIPKey, set[NodeId]] = {}
        self._store, self._claims = store, claims
        self._adopted: dict[_Id, Claim] = {}
        self._copies = ClaimTable()
        self._copy_keys: set[str] = set()
        self._answered: set[_Id] = set()
        self._silent_since: dict[_Id, float] = {}
        self._published: dict[_Id, Claim] = {}

    def adopt(self, member: Member) -> None:
        """Keep the claims of a member that has lost entries, if that is because its lease has ended."""
        owner = member.record.id
        if member.status in {MemberStatus.ALIVE, MemberStatus.LEFT}:
            return
        claims = {(owner, head_of(claim)): claim for claim in self._claims.claims_by(owner)}
        if not any(owner in self._store.get_all(head) for _, head in claims):
            self._adopted |= claims

    def update(self, changes: Changes) -> None:
        """Read the published copies that have changed."""
        keys = {key for key in changes.own if key.startswith(PREFIX)}
        if changes.everything:
            keys = self._copy_keys | {entry.key for entry in self._store.entries(PREFIX)}
        for key in keys:
            owner, _, inner = key.removeprefix(PREFIX).partition("/")
            value = next(iter(self._store.get_all(key).values()), None)
            (self._copy_keys.discard if value is None else self._copy_keys.add)(key)
            with suppress(ValueError):  # the key names no node
                self._copies.update(NodeId.parse(owner), inner, value)

    def review(
        self, members: Mapping[NodeId, Member], forgotten: Container[NodeId], answers: Callable[[VIP], Verdict], now: float
    ) -> list[Claim]:
        """Bring the table and :attr:`entries` up to date. Return the orphans that have ended because nothing answers."""
        found = {(NodeId.parse(claim.node), head_of(claim)): claim for claim in self._copies.all()}
        copied = set(found)
        kept: dict[_Id, Claim] = {}
        serving: dict[_Id, Claim] = {}
        ended: list[Claim] = []
        for identity, whole in (found | self._adopted).items():
            owner, member = identity[0], members.get(identity[0])
            is_over = owner == self._store.me or owner in forgotten or (member is not None and _speaks_for_itself(member, now))
            if is_over or (claim := self._not_replaced(whole, member)) is None:
                continue
            if self._serves(identity, answers(claim.vip), now):
                kept[identity] = serving[identity] = claim
            elif identity in copied:  # until those who publish it give up too
                kept[identity] = claim
            else:
                ended.append(claim)
        ended += [claim for identity, claim in self.kept.items() if identity not in kept and identity in self._silent_since]
        self._adopted = {identity: claim for identity, claim in serving.items() if identity in self._adopted}
        self._answered &= kept.keys()
        self._silent_since = {identity: since for identity, since in self._silent_since.items() if identity in kept}
        for identity in self.kept.keys() | kept.keys():
            if self.kept.get(identity) != kept.get(identity):
                self._claims.put_orphan(*identity, kept.get(identity))
        self.kept = kept
        self._publish(serving, members.values())
        return ended

    def _not_replaced(self, claim: Claim, member: Member | None) -> Claim | None:
        live = [other for other in self._claims.claims(claim.vip.key) if not other.is_orphan]
        if not live:
            return claim
        if any(
            other.node == claim.node or (other.claimant, other.vip.settings) != (claim.claimant, claim.vip.settings)
            for other in live
        ):
            return None
        listed = {backend.key for other in live for backend in other.vip.backends}
        # A member that this node has never met has no known addresses. Whoever published the copy has applied this rule.
        host = None if member is None else {member.record.endpoint.address, *member.record.addresses}
        own = [one for one in claim.vip.backends if one.key not in listed and one.agent and (host is None or one.agent in host)]
        return replace(claim, vip=claim.vip.with_backends(own)) if own else None

    def _serves(self, identity: _Id, verdict: Verdict, now: float) -> bool:
        if verdict is Verdict.GOOD:
            self._answered.add(identity)
            self._silent_since.pop(identity, None)
        elif verdict is Verdict.BAD:
            is_stillborn = identity in self._adopted and identity not in self._answered
            self._silent_since.setdefault(identity, now - SILENT_SECONDS if is_stillborn else now)
        return now - self._silent_since.get(identity, now) < SILENT_SECONDS

    def _publish(self, serving: Container[_Id], members: Collection[Member]) -> None:
        me = self._store.me
        is_first = sum(member.status is MemberStatus.ALIVE and member.record.id < me for member in members) < COPIES
        published = {}
        self.copiers = {}
        for (owner, head), claim in self.kept.items():
            publishers = self._store.get_all(f"{PREFIX}{owner}/{head}")
            copiers = self.copiers.setdefault(claim.vip.key, set())
            copiers.update(publishers.keys() - {me})
            if (owner, head) not in serving:
                continue
            if is_first or (me in publishers and sum(node < me for node in publishers) < COPIES):
                published[owner, head] = claim
                copiers.add(me)
        if published != self._published:
            self._published = published
            self.entries = {
                f"{PREFIX}{owner}/{key}": value
                for (owner, _), claim in published.items()
                for key, value in encode([claim]).items()
            }


def _speaks_for_itself(member: Member, now: float) -> bool:
    return member.status is MemberStatus.LEFT or (member.status is MemberStatus.ALIVE and now - member.since >= _BACK_SECONDS)
