"""Builds the desired state from claims, policy, overrides, health and the reachability of hosts. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import chain
from typing import Final

from pyminuteman.controller.claims.entries import ClaimTable
from pyminuteman.pieces import Pieces, at_once
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.desired import DesiredState, DesiredTable
from pyminuteman.vips.model import VIPKey
from pyminuteman.vips.policy import Judgement, Policy, Refusal
from pyminuteman.vips.resolution import Reach

_NOTHING: Final = Judgement()


class DesiredStateBuilder:
    """An incremental builder: it recomputes only what a change affects, and the order of changes does not matter.

    The caller fills ``claims``. ``state`` is the result of the last :meth:`refresh`, and ``policy`` and ``hosts`` are as last set.
    """

    def __init__(self, claims: ClaimTable, table: DesiredTable, policy: Policy) -> None:
        self.claims = claims
        self.state = DesiredState()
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
        """Apply the policy to changed claims. :meth:`refresh` does so too; call this if ``table`` is needed earlier."""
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

    def take_refusals(self) -> list[Refusal]:
        """The refusals that are new since the last call."""
        fresh, self._fresh_refusals = self._fresh_refusals, []
        return fresh

    def refresh(self, reach: Mapping[str, Reach]) -> DesiredState:
        return at_once(self.refreshing(reach))

    def refreshing(self, reach: Mapping[str, Reach]) -> Pieces[DesiredState]:
        """Compute the desired state; the same object as last time if nothing changed.

        ``reach`` is keyed by host address. Hosts not in it are not members, and count as reachable.
        """
        yield from self.judge_changes()
        self.state = yield from self.table.refreshing(lambda agent: reach.get(agent, Reach.UP))
        return self.state

    def _judge(self, place: str) -> None:
        claims = self.claims.claims_at(place)
        before = self._judgements.get(place, _NOTHING)
        after = self.policy.judge(claims, self.hosts) if claims else _NOTHING
        if after == before:
            return
        self._whole = None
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
        for key, stated in by_key.items():
            self.table.put(key, stated)
        if by_key:
            self._accepted[place] = by_key
