"""Builds the desired state from claims, policy, overrides, health and the reachability of hosts. Pure."""

from collections.abc import Callable, Iterable, Mapping
from itertools import chain
from operator import attrgetter
from typing import Final

from pyminuteman._util.pieces import Pieces
from pyminuteman.controller.claims.entries import ClaimTable
from pyminuteman.controller.kernel.intentions import Author
from pyminuteman.ipvs import ServiceKey
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIPKey
from pyminuteman.vips.policy import Judgement, Policy, Refusal, place_of
from pyminuteman.vips.resolution import Reach
from pyminuteman.vips.table.desired import DesiredState, DesiredTable
from pyminuteman.vips.table.sorted_map import SortedMap

_NOTHING: Final = Judgement()


class DesiredStateBuilder:
    """An incremental builder: it recomputes only what a change affects, and the order of changes does not matter.

    The caller fills ``claims``. ``state`` and ``authors`` are the results of the last :meth:`refreshing`, and ``policy`` and
    ``hosts`` are as last set.
    """

    def __init__(self, claims: ClaimTable, table: DesiredTable, policy: Policy) -> None:
        self.claims = claims
        self.state = DesiredState()
        self.authors = SortedMap[VIPKey, Author](attrgetter("sort_key"))
        self.changed_verdicts = 0
        """Grows when a refusal begins or ends, or a claimant loses its place."""
        self.table = table
        self.policy = policy
        self.hosts: frozenset[str] = frozenset()
        self._moved: set[str] = set()
        """Host addresses added or removed since claims were last judged."""
        self._places: set[str] = set()
        self._judgements: dict[str, Judgement] = {}
        self._accepted: dict[str, dict[VIPKey, list[Claim]]] = {}
        self._fresh_refusals: list[Refusal] = []
        self._whole: Judgement | None = _NOTHING
        self._new_authors: dict[VIPKey, Author | None] = {}
        self._with_refusals: set[str] = set()
        self._refused: frozenset[tuple[Author, ServiceKey | None]] | None = None

    # Inputs

    def set_policy(self, policy: Policy) -> None:
        if policy != self.policy:
            self.policy = policy
            self._places.update(self.claims.places())

    def set_hosts(self, hosts: Iterable[str]) -> None:
        """Set the addresses of this host and all members. No VIP may use one, so affected claims are judged again."""
        now = frozenset(hosts)
        self._moved |= now ^ self.hosts
        self.hosts = now

    def judge_changes(self) -> Pieces[None]:
        """Apply the policy to changed claims. :meth:`refreshing` does so too; call this if ``table`` is needed earlier."""
        moved, self._moved = self._moved, set()
        for place in self.claims.places() if moved else ():
            if any(self.policy.depends_on_hosts(claim, moved) for claim in self.claims.claims_at(place)):
                self._places.add(place)
            yield
        self._places |= self.claims.take_touched()
        for place in sorted(self._places):
            self._places.discard(place)
            self._judge(place)
            yield

    # Results

    @property
    def judgement(self) -> Judgement:
        if self._whole is None:
            ordered = [self._judgements[place] for place in sorted(self._judgements)]
            accepted = chain.from_iterable(part.accepted for part in ordered)
            self._whole = Judgement(tuple(accepted), tuple(chain.from_iterable(part.refusals for part in ordered)))
        return self._whole

    def would_accept(self, claim: Claim) -> Claim | None:
        """What the policy would leave of a claim that is not in the table yet."""
        rivals = [
            other
            for other in self.claims.rivals_at(place_of(claim.vip.key), claim.claimant)
            if (other.node, other.source) != (claim.node, claim.source)  # the new state of its source replaces that one
        ]
        accepted = self.policy.judge([claim, *rivals], self.hosts).accepted
        return next((other for other in accepted if other.claimant == claim.claimant), None)

    def refusals_at(self, place: str) -> tuple[Refusal, ...]:
        return self._judgements.get(place, _NOTHING).refusals

    def refused_services(self) -> frozenset[tuple[Author, ServiceKey | None]]:
        """The services of which the policy refuses a claim or a backend, each with the author of that claim."""
        if self._refused is None:
            refusals = chain.from_iterable(self._judgements[place].refusals for place in self._with_refusals)
            vips = {(Author(refusal.node, refusal.claimant[0]), refusal.vip) for refusal in refusals}
            # A refused name has lost its address, so it may have been any of its author's services.
            self._refused = frozenset((author, key) for author, vip in vips for key in self.table.service_keys(vip) or (None,))
        return self._refused

    def take_refusals(self) -> list[Refusal]:
        """The refusals that are new since the last call."""
        fresh, self._fresh_refusals = self._fresh_refusals, []
        return fresh

    def refreshing(self, reach: Mapping[str, Reach], settle_names: Callable[[], object] = tuple) -> Pieces[DesiredState]:
        """Compute the desired state; the same object as last time if nothing changed.

        ``reach`` is keyed by host address. Hosts not in it are not members, and count as reachable. ``settle_names`` is
        called when the table has all its VIPs.
        """
        yield from self.judge_changes()
        settle_names()
        self.state = yield from self.table.refreshing_with(reach)
        new, self._new_authors = self._new_authors, {}
        if changed := {key: author for key, author in new.items() if self.authors.get(key) != author}:
            self.authors = self.authors.with_changes(changed)
        return self.state

    def _judge(self, place: str) -> None:
        claims = self.claims.claims_at(place)
        before = self._judgements.get(place, _NOTHING)
        after = self.policy.judge(claims, self.hosts) if claims else _NOTHING
        if after == before:
            return
        self._whole = None
        if _claimants(before) - _claimants(after):
            self.changed_verdicts += 1
        if before.refusals != after.refusals:
            self.changed_verdicts += 1
            self._refused = None
            (self._with_refusals.add if after.refusals else self._with_refusals.discard)(place)
        self._fresh_refusals += after.new_since(before)
        if claims:
            self._judgements[place] = after
        else:
            self._judgements.pop(place, None)
        by_key: dict[VIPKey, list[Claim]] = {}
        for claim in after.accepted:
            by_key.setdefault(claim.vip.key, []).append(claim)
        for key in self._accepted.pop(place, {}).keys() - by_key.keys():
            self.table.put(key, ())
            self._new_authors[key] = None
        for key, stated in by_key.items():
            self.table.put(key, stated)
            first = min(stated, key=attrgetter("is_orphan", "node"))  # the policy gives a VIP to one source only
            self._new_authors[key] = Author(first.node, first.source)
        if by_key:
            self._accepted[place] = by_key


def _claimants(judgement: Judgement) -> set[tuple[str, str]]:
    return {claim.claimant for claim in judgement.accepted}
