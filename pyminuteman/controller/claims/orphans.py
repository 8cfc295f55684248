"""Decides which claims of absent nodes stay in use. These are the *orphans*. Pure.

The store drops a node's entries a lease after its death. That says nothing about whether its VIPs are still wanted, so
:mod:`~pyminuteman.controller.claims.absences` keeps its claims until one of these rules ends them.

1. All go when the node has left, or is forgotten.
2. What an operator wrote is a *definition*. A live node's definition, or its claim from the same source, replaces it whole.
   :mod:`~pyminuteman.controller.claims.replacements` says when that happens before the lease is over.
3. A definition that lists only backends on its own host stays beside the live ones, because nobody else would list those. They
   get traffic while their host answers.
4. Any other orphan was read from a registry, and nobody follows that any more. A live claim replaces all but the backends on
   its own host. It ends when none of its backends has answered for :data:`SILENT_SECONDS`, or at once if none ever has.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Container, Mapping, Sequence
from dataclasses import replace
from functools import partial
from operator import attrgetter
from typing import Final

from pyminuteman._util.verdict import Verdict
from pyminuteman.addresses import NodeId
from pyminuteman.controller.claims.absences import Absence, Absences
from pyminuteman.controller.claims.entries import ClaimTable, head_of
from pyminuteman.controller.claims.reader import StoreReader
from pyminuteman.controller.claims.replacements import ClaimId, Replacements, is_definition
from pyminuteman.kv.store import Changes
from pyminuteman.membership.effects import MemberStatus
from pyminuteman.membership.members import Member
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend, VIPKey

SILENT_SECONDS: Final = 20.0
"""Long enough to restart a VIP's only backend."""
REVIEW_SECONDS: Final = 5.0

_Addresses = Mapping[NodeId, Collection[str]]


class Orphans:
    """Keeps the orphans in a claim table.

    Attributes:
        kept: The orphans that are in the table.
        copiers: By VIP, the nodes that publish an orphan of it. This node is among them if its entries have one.
        doubted_hosts: The addresses of absent nodes' own backends that stand beside others. Gossip may say nothing of them.
    """

    def __init__(self, store: StoreReader, claims: ClaimTable) -> None:
        self.absences = Absences(store)
        self.kept: dict[ClaimId, Claim] = {}
        self.copiers: dict[VIPKey, set[NodeId]] = {}
        self.doubted_hosts: set[str] = set()
        self._replacements = Replacements(store, claims, self.absences)
        self._store, self._claims = store, claims
        self._silent_since: dict[ClaimId, float | None] = {}
        """None while a backend answers."""

    @property
    def entries(self) -> dict[str, bytes]:
        """Those of this node, to be published."""
        tombstones = self._replacements.entries
        return self.absences.entries | tombstones if tombstones else self.absences.entries

    @property
    def again_at(self) -> float:
        """When to :meth:`review` again without any news."""
        return min(self.absences.again_at, self._replacements.again_at)

    def update(self, changes: Changes) -> None:
        """Read the entries that have changed."""
        self.absences.update(changes)
        self._replacements.update(changes)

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
        """Bring the table and :attr:`entries` up to date, and return the claims that have ended.

        ``addresses`` are those of all members and of this node, and ``live`` are the other live members.
        """
        kept: dict[ClaimId, Claim] = {}
        silent: set[ClaimId] = set()
        self._replacements.review(members, forgotten=forgotten, stays=partial(_stays, addresses=addresses), now=now)
        ended = self._claims.hide(self._replacements.tombstones)
        for owner, absence in self.absences.known.items():
            is_gone = owner in forgotten or _has_left(members.get(owner), absence)
            for head, whole in tuple(absence.claims.items()):
                if is_gone or (owner, head) in self._replacements.tombstones:
                    absence.remove(head, None)
                    ended.append(whole)
                    continue
                rivals = self._rivals(whole, absence)
                self._give_way(absence, head, [one for one in rivals if self._is_public(one, live)], addresses)
                is_written = whole.source in absence.notice.written
                if (claim := _beside(whole, rivals, addresses, is_written=is_written)) is None:
                    continue
                if rivals:  # nobody can edit the absent node's settings
                    settings = min(rivals, key=attrgetter("sort_key")).vip.settings
                    claim = replace(claim, vip=replace(claim.vip, settings=settings))
                # The question also probes the backends, which nobody else may be checking.
                is_answering = self._answers((owner, head), answers(claim.vip), now)
                if is_answering or is_written:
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
        self._find_doubted_hosts(addresses)
        return ended

    def _rivals(self, orphan: Claim, absence: Absence) -> list[Claim]:
        """The claims in the store, or of this node, that take an orphan's place."""
        rivals = [other for other in self._claims.claims(orphan.vip.key) if not other.is_orphan]
        if orphan.source not in absence.notice.written:
            return rivals
        return [other for other in rivals if other.source == orphan.source or is_definition(self._store, other)]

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
        others = [one for one in rivals if one.node != whole.node]
        rest = _beside(whole, others, addresses, is_written=whole.source in absence.notice.written)
        if rest != whole:
            absence.remove(head, rest)

    def _answers(self, identity: ClaimId, verdict: Verdict, now: float) -> bool:
        if verdict is Verdict.GOOD:
            self._silent_since[identity] = None
        elif verdict is Verdict.BAD and identity in self.kept:  # before that, the table does not have its backends
            if identity not in self._silent_since:
                self._silent_since[identity] = now - SILENT_SECONDS
            elif self._silent_since[identity] is None:
                self._silent_since[identity] = now
        since = self._silent_since.get(identity)
        return since is None or now - since < SILENT_SECONDS

    def _keep(self, kept: dict[ClaimId, Claim]) -> None:
        for identity in self.kept.keys() | kept.keys():
            if self.kept.get(identity) != kept.get(identity):
                self._claims.put_orphan(*identity, kept.get(identity))
        self.kept = kept
        self._silent_since = {identity: since for identity, since in self._silent_since.items() if identity in kept}

    def _find_copiers(self, silent: Container[ClaimId]) -> None:
        self.copiers = {}
        for (owner, head), claim in self.kept.items():
            copiers = self.copiers.setdefault(claim.vip.key, set())
            copiers.update(self.absences.copiers(owner, head))
            if owner in self.absences.published and (owner, head) not in silent:
                copiers.add(self._store.me)

    def _find_doubted_hosts(self, addresses: _Addresses) -> None:
        self.doubted_hosts = set()
        # A lone survivor's leases never end, so the definitions that will stay count before they are orphans.
        staying = [one for one in self._replacements.of_dead if len(_on_own_host(one, addresses)) == len(one.vip.backends)]
        for claim in (*self.kept.values(), *staying):
            if len(self._claims.claims(claim.vip.key)) == 1:
                continue  # a firewall may drop the probes, and the clients would have nowhere else to go
            self.doubted_hosts.update(backend.agent or backend.address for backend in _on_own_host(claim, addresses))


def _has_left(member: Member | None, absence: Absence) -> bool:
    if member is None or member.status is not MemberStatus.LEFT:
        return False
    return member.record.epoch >= absence.notice.rank.version[0]  # or it has joined again since


def _stays(definition: Claim, rivals: Sequence[Claim], *, addresses: _Addresses) -> bool:
    return _beside(definition, rivals, addresses, is_written=True) is not None


def _beside(orphan: Claim, rivals: Sequence[Claim], addresses: _Addresses, *, is_written: bool) -> Claim | None:
    """What stays of an orphan beside other claims on its VIP."""
    if not rivals:
        return orphan
    own = _on_own_host(orphan, addresses)
    if is_written and len(own) < len(orphan.vip.backends):
        return None
    for other in rivals:
        if other.node == orphan.node:
            return None
        if other.claimant != orphan.claimant:
            return None  # the policy gives a VIP to one claimant
        if not is_written and other.vip.settings != orphan.vip.settings:
            return None
    listed = {backend.key for other in rivals for backend in other.vip.backends}
    # A host that was reinstalled speaks for its own backends again, as another node.
    hosts = {address for other in rivals for address in addresses.get(NodeId.parse(other.node), ())}
    rest = [one for one in own if one.key not in listed and (one.agent or one.address) not in hosts]
    return replace(orphan, vip=orphan.vip.with_backends(rest)) if rest else None


def _on_own_host(claim: Claim, addresses: _Addresses) -> list[Backend]:
    """The backends of a claim that are on its node's host."""
    if (host := addresses.get(NodeId.parse(claim.node))) is not None:
        return [one for one in claim.vip.backends if (one.agent or one.address) in host]
    # This node has never met it, so any host that is no member may be its own.
    hosted = [one for one in claim.vip.backends if one.agent]
    return [one for one in hosted if not any(one.agent in known for known in addresses.values())]
