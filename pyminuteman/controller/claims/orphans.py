"""Decides which claims of absent nodes stay in use. These are the *orphans*. Pure.

The store drops a node's entries a lease after its death. That says nothing about whether its VIPs are still wanted, so
:mod:`~pyminuteman.controller.claims.absences` keeps its claims until one of these rules ends them.

1. All go when the node has left, or is forgotten.
2. A claim that a live node publishes replaces an orphan on the same VIP. Only backends on the absent node's own host stay
   beside it, if it does not list them: with ``publish = "own"`` nobody else would.
3. What an operator wrote is a *definition*. Only another definition, or a claim from the same source, replaces it.
4. Any other orphan was read from a registry, and nobody follows that any more. It ends when none of its backends has answered
   for :data:`SILENT_SECONDS`, or at once if none ever has. So do the backends that stay beside a live claim.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Container, Mapping, Sequence
from dataclasses import replace
from typing import Final

from pyminuteman._util.verdict import Verdict
from pyminuteman.addresses import NodeId
from pyminuteman.controller.claims.absences import Absence, Absences
from pyminuteman.controller.claims.entries import WRITTEN, ClaimTable, head_of
from pyminuteman.controller.claims.reader import StoreReader
from pyminuteman.membership.effects import MemberStatus
from pyminuteman.membership.members import Member
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, VIPKey

SILENT_SECONDS: Final = 20.0
"""Long enough to restart a VIP's only backend."""
REVIEW_SECONDS: Final = 5.0

_Id = tuple[NodeId, str]
"""An absent node, and the key of its claim's head."""
_Addresses = Mapping[NodeId, Collection[str]]


class Orphans:
    """Keeps the orphans in a claim table.

    Attributes:
        kept: The orphans that are in the table.
        copiers: By VIP, the nodes that publish an orphan of it. This node is among them if its entries have one.
    """

    def __init__(self, store: StoreReader, claims: ClaimTable) -> None:
        self.absences = Absences(store)
        self.kept: dict[_Id, Claim] = {}
        self.copiers: dict[VIPKey, set[NodeId]] = {}
        self._store, self._claims = store, claims
        self._silent_since: dict[_Id, float | None] = {}
        """None while a backend answers."""

    @property
    def entries(self) -> dict[str, bytes]:
        """Those of this node, to be published."""
        return self.absences.entries

    def review(
        self,
        members: Mapping[NodeId, Member],
        *,
        addresses: _Addresses,
        live: Collection[NodeId],
        forgotten: Container[NodeId],
        answers: Callable[[VIP], Verdict],
        now: float,
    ) -> list[Claim]:
        """Bring the table and :attr:`entries` up to date, and return the orphans that have ended.

        ``addresses`` are those of all members and of this node, and ``live`` are the other live members.
        """
        kept: dict[_Id, Claim] = {}
        silent: set[_Id] = set()
        ended: list[Claim] = []
        for owner, absence in self.absences.known.items():
            is_gone = owner in forgotten or _has_left(members.get(owner), absence)
            for head, whole in tuple(absence.claims.items()):
                if is_gone:
                    absence.remove(head, None)
                    ended.append(whole)
                    continue
                rivals = self._rivals(whole, absence)
                self._give_way(absence, head, [one for one in rivals if self._is_public(one, live)], addresses)
                if (claim := _beside(whole, rivals, addresses)) is None:
                    continue
                # The question also probes the backends, which nobody else may be checking.
                is_answering = self._answers((owner, head), answers(claim.vip), now)
                is_definition = claim.source in absence.notice.written and not rivals
                if is_answering or is_definition:
                    kept[owner, head] = claim
                elif self.absences.is_copied(owner, head):  # until those who publish it give up too
                    kept[owner, head] = claim
                    silent.add((owner, head))
                else:
                    del absence.claims[head]  # not for good: a node that reaches the backends may know better
                    ended.append(claim)
        self._keep(kept)
        self.absences.publish(live, silent, now)
        self._find_copiers(silent)
        return ended

    def _rivals(self, orphan: Claim, absence: Absence) -> list[Claim]:
        """The claims in the store, or of this node, that take an orphan's place."""
        rivals = [other for other in self._claims.claims(orphan.vip.key) if not other.is_orphan]
        if orphan.source not in absence.notice.written:
            return rivals
        return [other for other in rivals if other.source == orphan.source or self._is_definition(other)]

    def _is_definition(self, claim: Claim) -> bool:
        names = self._store.get_all(WRITTEN).get(NodeId.parse(claim.node), b"")
        return claim.source.encode() in names.splitlines()

    def _is_public(self, claim: Claim, live: Container[NodeId]) -> bool:
        """Whether a live node publishes a claim. Two dead nodes must not end each other's claims."""
        node = NodeId.parse(claim.node)
        if node not in live and node != self._store.me:
            return False
        return node in self._store.get_all(head_of(claim))

    @staticmethod
    def _give_way(absence: Absence, head: str, rivals: Sequence[Claim], addresses: _Addresses) -> None:
        """Remove what is replaced, so that it does not return when its replacement is deleted."""
        whole = absence.claims[head]
        # A node that is back does not replace its own claims for good: its version would not show that.
        rest = _beside(whole, [one for one in rivals if one.node != whole.node], addresses)
        if rest != whole:
            absence.remove(head, rest)

    def _answers(self, identity: _Id, verdict: Verdict, now: float) -> bool:
        if verdict is Verdict.GOOD:
            self._silent_since[identity] = None
        elif verdict is Verdict.BAD and identity in self.kept:  # before that, the table does not have its backends
            if identity not in self._silent_since:
                self._silent_since[identity] = now - SILENT_SECONDS
            elif self._silent_since[identity] is None:
                self._silent_since[identity] = now
        since = self._silent_since.get(identity)
        return since is None or now - since < SILENT_SECONDS

    def _keep(self, kept: dict[_Id, Claim]) -> None:
        for identity in self.kept.keys() | kept.keys():
            if self.kept.get(identity) != kept.get(identity):
                self._claims.put_orphan(*identity, kept.get(identity))
        self.kept = kept
        self._silent_since = {identity: since for identity, since in self._silent_since.items() if identity in kept}

    def _find_copiers(self, silent: Container[_Id]) -> None:
        self.copiers = {}
        for (owner, head), claim in self.kept.items():
            copiers = self.copiers.setdefault(claim.vip.key, set())
            copiers.update(self.absences.copiers(owner, head))
            if owner in self.absences.published and (owner, head) not in silent:
                copiers.add(self._store.me)


def _has_left(member: Member | None, absence: Absence) -> bool:
    if member is None or member.status is not MemberStatus.LEFT:
        return False
    return member.record.epoch >= absence.notice.rank.version[0]  # or it has joined again since


def _beside(orphan: Claim, rivals: Sequence[Claim], addresses: _Addresses) -> Claim | None:
    """What stays of an orphan beside other claims on its VIP."""
    if not rivals:
        return orphan
    for other in rivals:
        if other.node == orphan.node:
            return None
        if (other.claimant, other.vip.settings) != (orphan.claimant, orphan.vip.settings):
            return None
    listed = {backend.key for other in rivals for backend in other.vip.backends}
    unlisted = [one for one in orphan.vip.backends if one.agent and one.key not in listed]
    if (host := addresses.get(NodeId.parse(orphan.node))) is not None:
        own = [one for one in unlisted if one.agent in host]
    else:  # this node has never met it, so any host that is no member may be its own
        own = [one for one in unlisted if not any(one.agent in known for known in addresses.values())]
    return replace(orphan, vip=orphan.vip.with_backends(own)) if own else None
