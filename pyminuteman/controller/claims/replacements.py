"""Notices when an operator writes, changes or deletes a VIP that an absent node defines too. Pure.

Such an edit replaces the absent node's definition without waiting for its lease, which never ends on a node that is alone.

1. Only an edit counts, so a node that is merely cut off ends nothing.
2. It takes effect when the other node has been away for :data:`AWAY_SECONDS`, so a daemon that merely restarts loses nothing.
3. A definition of only its own host's backends is no copy of the others. It ends when the last live one is deleted.
4. The result is a *tombstone*, ``absent/replaced/NODE/HEAD``. It holds for one version of the node's entries, while it is away.
   Older nodes skip that key, and learn of the removal from the node's absence when its lease is over.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from math import inf
from typing import Final, TypeAlias

from pyminuteman.addresses import NodeId
from pyminuteman.controller.claims.absences import ABSENT, Absences
from pyminuteman.controller.claims.entries import WRITTEN, ClaimTable, head_of
from pyminuteman.controller.claims.reader import StoreReader
from pyminuteman.kv.store import Changes
from pyminuteman.membership.effects import MemberStatus
from pyminuteman.membership.members import Member
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.policy import place_of

REPLACED: Final = f"{ABSENT}replaced/"
AWAY_SECONDS: Final = 10.0
"""As long as a host must be silent to count as dead."""
_DEFINED: Final = b" defined"
"""Ends a tombstone whose VIP is not deleted. A node that lacks the new definition is better off with the old one."""
_PUBLISHERS: Final = 8
"""In a small cluster each node has the tombstones on its disk. In a large one, that would fill the store."""

ClaimId: TypeAlias = tuple[NodeId, str]
"""An absent node, and the key of its claim's head."""
_Stays: TypeAlias = Callable[[Claim, Sequence[Claim]], bool]


@dataclass(slots=True)
class _Watch:
    """A definition of an absent node, and the other definitions of its VIP when they were last compared."""

    claim: Claim
    standing: tuple[Claim, ...]
    """All claims on its place. While this is the same object, nothing has changed."""
    others: dict[tuple[str, str], Claim]
    has_had_rival: bool = False
    """Whether a live node has certainly defined the VIP during the absence."""
    is_replaced: bool = False

    @property
    def is_defined(self) -> bool:
        """Whether this node has another node's claim on the VIP."""
        return any(other.vip.key == self.claim.vip.key and other.node != self.claim.node for other in self.standing)


class Replacements:
    """Follows the edits of VIPs that absent nodes define.

    Attributes:
        tombstones: The definitions that are replaced, each with the version of its node's entries.
        entries: Those of this node, to be published.
        of_dead: The other definitions of the nodes that have been away for long enough.
        again_at: When the next node will have been.
    """

    def __init__(self, store: StoreReader, claims: ClaimTable, absences: Absences) -> None:
        self.tombstones: dict[ClaimId, bytes] = {}
        self.entries: dict[str, bytes] = {}
        self.of_dead: list[Claim] = []
        self.again_at = inf
        self._store, self._claims, self._absences = store, claims, absences
        self._published: set[tuple[ClaimId, bytes]] = set()
        self._watches: dict[ClaimId, _Watch] = {}
        self._away_since: dict[NodeId, float] = {}

    def update(self, changes: Changes) -> None:
        """Read the tombstones of all nodes, if any has changed."""
        if not changes.everything and not any(key.startswith(REPLACED) for key in changes.own):
            return
        self._published = set()
        for entry in self._store.entries(REPLACED):
            owner, _, head = entry.key.removeprefix(REPLACED).partition("/")
            with suppress(ValueError):  # the key names no node
                self._published.add(((NodeId.parse(owner), head), entry.value))

    def review(self, members: Mapping[NodeId, Member], *, forgotten: Container[NodeId], stays: _Stays, now: float) -> None:
        """Update the attributes. ``stays`` tells whether anything of a definition stays beside some others."""
        owners = self._store.get_all(WRITTEN).keys() | self._absences.known.keys()
        away = [owner for owner in owners if self._is_away(owner, members) and owner not in forgotten]
        self._away_since = {owner: self._away_since.get(owner, now) for owner in away}
        self.tombstones = {
            (owner, head): version
            for (owner, head), version in (*self.tombstones.items(), *self._published)
            if owner in self._away_since
            if version == self._version_of(owner)
        }
        self.again_at = inf
        self.of_dead = []
        self._follow_edits(members, stays)
        for (owner, head), watch in self._watches.items():
            version = self._version_of(owner)
            if ((owner, head), version + _DEFINED) in self._published and watch.is_defined:
                self.tombstones[owner, head] = version
            due = self._away_since[owner] + AWAY_SECONDS
            if now < due and owner not in self._absences.known:
                self.again_at = min(self.again_at, due)
            elif watch.is_replaced:
                self.tombstones[owner, head] = version
            elif (owner, head) not in self.tombstones:
                self.of_dead.append(watch.claim)
        self._publish(members)

    def _is_away(self, node: NodeId, members: Mapping[NodeId, Member]) -> bool:
        if node == self._store.me:
            return False
        return node not in members or members[node].status not in {MemberStatus.ALIVE, MemberStatus.SUSPECT}

    def _version_of(self, owner: NodeId) -> bytes:
        absence = self._absences.known.get(owner)
        version = self._store.lapses.version_of(owner) if absence is None else absence.notice.rank.version
        return b"%d %d" % (version or (0, 0))

    def _definitions_of(self, owner: NodeId) -> Iterable[Claim]:
        if (absence := self._absences.known.get(owner)) is not None:
            return (claim for claim in absence.claims.values() if claim.source in absence.notice.written)
        written = written_by(self._store, owner)
        return (claim for claim in self._claims.claims_by(owner) if claim.source in written)

    def _follow_edits(self, members: Mapping[NodeId, Member], stays: _Stays) -> None:
        before, self._watches = self._watches, {}
        for owner in self._away_since:
            for claim in self._definitions_of(owner):
                identity, standing = (owner, head_of(claim)), self._claims.claims_at(place_of(claim.vip.key))
                watch = before.get(identity)
                if watch is None or _differ(watch.claim, claim):
                    watch = _Watch(claim, standing, self._others(claim))
                elif watch.standing is not standing:
                    watch.is_replaced |= self._compare(watch, members, stays)
                watch.claim, watch.standing = claim, standing
                self._watches[identity] = watch

    def _others(self, claim: Claim) -> dict[tuple[str, str], Claim]:
        """The definitions of the same VIP that other nodes publish, by node and source."""
        return {
            (other.node, other.source): other
            for other in self._claims.claims(claim.vip.key)
            if other.node != claim.node
            if other.source == claim.source or is_definition(self._store, other)
            if NodeId.parse(other.node) in self._store.get_all(head_of(other))
        }

    def _compare(self, watch: _Watch, members: Mapping[NodeId, Member], stays: _Stays) -> bool:
        """Whether an edit since the last comparison replaces the definition."""
        last, watch.others = watch.others, self._others(watch.claim)
        before, live = (
            {key: claim for key, claim in claims.items() if not self._is_away(NodeId.parse(claim.node), members)}
            for claims in (last, watch.others)
        )
        is_written = any(key not in before or _differ(before[key], claim) for key, claim in live.items())
        # A node that leaves withdraws its sources along with its claims, and that is no deletion.
        is_deleted = any(key not in live and is_definition(self._store, claim) for key, claim in before.items())
        if is_written or any(claim.node == str(self._store.me) for claim in before.values()):
            watch.has_had_rival = True
        if not is_written and not is_deleted:
            return False
        if not watch.has_had_rival:
            return False  # this may be late news of a deletion from before the absence, as when a file was moved
        if not live:
            return True
        return not stays(watch.claim, [*before.values(), *live.values()])

    def _publish(self, members: Mapping[NodeId, Member]) -> None:
        me = self._store.me
        position = sum(node < me and not self._is_away(node, members) for node in members) if self.tombstones else 0
        self.entries = {}
        for (owner, head), version in sorted(self.tombstones.items()):
            key = f"{REPLACED}{owner}/{head}"
            publishers = self._store.get_all(key)
            if position < _PUBLISHERS or not any(node < me for node in publishers):
                watch = self._watches.get((owner, head))
                self.entries[key] = version + _DEFINED if watch is not None and watch.is_defined else version
        if any(owner == me for (owner, _), _ in self._published):
            self.entries[REPLACED] = b""  # any write raises this node's version, which voids the tombstones on its definitions


def written_by(store: StoreReader, node: NodeId) -> list[str]:
    """The names of a node's sources that operators write."""
    return store.get_all(WRITTEN).get(node, b"").decode(errors="replace").splitlines()


def is_definition(store: StoreReader, claim: Claim) -> bool:
    """Whether an operator wrote a claim, according to its node's entries in the store."""
    return claim.source in written_by(store, NodeId.parse(claim.node))


def _differ(one: Claim, other: Claim) -> bool:
    return one is not other and _as_written(one) != _as_written(other)


def _as_written(claim: Claim) -> object:
    """The hosts of the backends are left out, because they change with the members. So are names, which an upgrade adds."""
    return claim.vip.settings, claim.check_text, {replace(backend, agent="", name="") for backend in claim.vip.backends}
