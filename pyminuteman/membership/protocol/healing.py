"""Partition healing. Pure.

When part of the cluster becomes unreachable, a few nodes try to link to it immediately (:meth:`Healing.knock`), within the
grace period before its members become suspect. Members that stay unreachable, and contacts never reached, are retried at a rate
that is bounded across the cluster (:meth:`Healing.due`). Contacts that a program adds are asked at once, and more often
for a minute (:meth:`Healing.ask`).
"""

from collections.abc import Sequence
from math import floor
from random import Random
from typing import Final

from pyminuteman.addresses import Endpoint, NodeId
from pyminuteman.membership.config import MembershipConfig
from pyminuteman.membership.messages import Peer
from pyminuteman.membership.protocol.census import Census
from pyminuteman.membership.protocol.hyparview import HyParView
from pyminuteman.membership.protocol.steps import AskDue, HealDue, SetTimer, Step

_PAUSE_MIN_SECONDS: Final = 1.0
_PAUSE_MAX_SECONDS: Final = 300.0
_IDLE_SECONDS: Final = 1.5
_KNOCKS: Final = 3
"""Roughly how many nodes of the cluster try to reconnect immediately."""
_ASKED_AT_ONCE: Final = 16
"""Each that accepts takes a place among the neighbours, and most of a long list are members of one cluster."""
_ASK_PAUSE_SECONDS: Final = 0.5
_ASKS: Final = 8
"""The pause doubles after each, so they take about a minute."""


class Healing:
    """The schedule of reconnection attempts."""

    def __init__(self, views: HyParView, census: Census, *, config: MembershipConfig, rng: Random) -> None:
        self._views = views
        self._census = census
        self._config = config
        self._rng = rng
        self._begun = False
        self._asks: dict[Endpoint, tuple[float, int]] = {}
        """For each contact, when it is asked next, and how often it has been."""

    def ask(self, contacts: Sequence[Endpoint], now: float) -> list[Step]:
        """Ask these contacts at once, and the earlier ones that are due, unless they are members."""
        for contact in contacts:
            at, _ = self._asks.get(contact, (now, 0))
            self._asks[contact] = min(at, now), 0  # one that still waits for its turn keeps its place
        strangers = set(self.strangers())
        self._asks = {contact: ask for contact, ask in self._asks.items() if contact in strangers and ask[1] < _ASKS}
        steps: list[Step] = []
        for (at, count), contact in sorted((ask, contact) for contact, ask in self._asks.items())[:_ASKED_AT_ONCE]:
            if at <= now:
                steps += self._views.knock(contact, now)
                self._asks[contact] = now + _ASK_PAUSE_SECONDS * 2**count, count + 1
        return [*steps, SetTimer(AskDue(), now + _ASK_PAUSE_SECONDS)] if self._asks else steps

    def strangers(self) -> list[Endpoint]:
        """The contacts at which there is no reachable member."""
        if not self._views.contacts:
            return []
        members = self._census.endpoints()
        return [contact for contact in self._views.contacts if contact not in members]

    def idle(self, now: float) -> list[Step]:
        """Schedule the next check for unreachable members."""
        self._begun = False
        due = now + _IDLE_SECONDS * (0.5 + self._rng.random())
        # On a full second, when other timers wake the process anyway.
        return [SetTimer(HealDue(), max(floor(due), floor(now) + 1))]

    def knock(self, node: NodeId, now: float) -> list[Step]:
        """Ask a newly unreachable node for a link, with a probability that selects a few nodes and favours those with room."""
        weight = _KNOCKS if self._views.active.is_full else 2 * _KNOCKS
        if self._rng.random() * (self._census.members.reachable_count + 1) >= weight:
            return []
        return self._try(node, now)

    def call(self, peer: Peer, now: float) -> list[Step]:
        """Try a member that was lost long ago, or before this process began."""
        if peer.id in self._census.members.unreachable:  # it is tried more often anyway
            return []
        if self._census.has_member_at(peer.endpoint):
            return []
        return self._views.call(peer, now)

    def due(self, now: float) -> list[Step]:
        members = self._census.members
        unreachable = self._census.missing()
        strangers = self.strangers()
        count = len(unreachable) + len(strangers)
        if not count:
            return self.idle(now)
        scale = self._config.heal_interval_seconds * (members.reachable_count + 1) / (count + 1)
        pause = min(_PAUSE_MAX_SECONDS, max(_PAUSE_MIN_SECONDS, scale))
        if not self._begun:  # all nodes notice at about the same time: spread the first attempts
            self._begun = True
            return [SetTimer(HealDue(), now + pause * self._rng.random())]
        tried = self._try_one(unreachable, strangers, now)
        return [*tried, SetTimer(HealDue(), now + pause * (0.5 + self._rng.random()))]

    def _try_one(self, unreachable: Sequence[NodeId], strangers: Sequence[Endpoint], now: float) -> list[Step]:
        chosen = self._rng.randrange(len(unreachable) + len(strangers))
        if chosen < len(unreachable):
            return self._try(unreachable[chosen], now)
        return self._views.knock(strangers[chosen - len(unreachable)], now)

    def _try(self, node: NodeId, now: float) -> list[Step]:
        return [step for peer in self._census.peers([node]) for step in self._views.heal(peer, now)]
