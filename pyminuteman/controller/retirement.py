"""Decides when a dead host stops mattering. Pure.

1. No drain waits for a host that has been dead for ``forget_after_seconds``.
2. If no VIP or backend is left of it either, it is *retired*: it is no longer probed, listed or reported.
3. Its drain stays in the store, and applies again when it returns.
"""

from collections.abc import Callable, Container, Iterable, Mapping

from pyminuteman.addresses import NodeId
from pyminuteman.controller.backends.reachability import addresses_of
from pyminuteman.controller.controller import Controller
from pyminuteman.membership.effects import MemberStatus
from pyminuteman.membership.protocol.members import Member


class Retirement:
    """One node's view of the dead hosts.

    Attributes:
        long_dead: The result of the last :meth:`follow`; likewise ``retired``.
    """

    def __init__(self, me: NodeId, controller: Controller, has_entries: Callable[[NodeId], bool]) -> None:
        self.long_dead: set[NodeId] = set()
        self.retired: set[NodeId] = set()
        self._me = me
        self._controller = controller
        self._orphans = controller.orphans
        self._has_entries = has_entries
        self._lost: dict[NodeId, Member] = {}
        self._announced: set[NodeId] = set()

    def follow(self, known: Mapping[NodeId, Member], dead: Iterable[NodeId], running: Container[NodeId], now: float) -> bool:
        """Take all members, and those whose hosts are dead or run without them. Return whether there is news to publish."""
        orphans = self._orphans
        alive = {node for node, member in known.items() if member.status is MemberStatus.ALIVE}
        away = {*known, *orphans.absences.known, *self._controller.drained_nodes()} - alive - {self._me}
        # This node may never have met an absent one, and then knows its host only by its backends.
        silent = orphans.doubted_hosts.keys() & self._controller.steering.decision.cuts.believed
        strangers = {node for address in silent for node in orphans.doubted_hosts[address] if node not in known}
        has_news = orphans.deaths.follow(orphans.absences, alive=alive, away=away, dead=strangers.union(dead), running=running)
        self.long_dead = {node for node in away if self._is_long_dead(node, known.get(node), now)}
        self.retired = self._without_remains(known)
        return has_news

    def _is_long_dead(self, node: NodeId, member: Member | None, now: float) -> bool:
        deaths = self._orphans.deaths
        if deaths.is_old(node):
            return True
        if node in self._orphans.absences.known or self._has_entries(node):
            return False
        # So many hosts have ended since that its absence is no longer kept.
        if member is not None:
            return self._is_overdue(member, now)
        return deaths.wall_clock() - self._controller.overrides.node_drains[node].at >= deaths.forget_after_seconds

    def _is_overdue(self, member: Member, now: float) -> bool:
        return now - member.since >= self._orphans.deaths.forget_after_seconds

    def _without_remains(self, known: Mapping[NodeId, Member]) -> set[NodeId]:
        controller = self._controller
        nodes = {node for node in self.long_dead if not self._has_entries(node)}
        if not nodes:
            return nodes
        nodes -= {owner for owner, _ in self._orphans.kept}
        for node in (nodes & controller.drained_nodes()) - controller.displaced:
            addresses = addresses_of(known[node].record) if node in known else ()
            if controller.owners.in_use(node) or not controller.states.table.agents.isdisjoint(addresses):
                nodes.remove(node)  # its drain still covers a backend that another node lists
        return nodes

    def take_ended(self, listed: Mapping[NodeId, Member], now: float) -> list[Member]:
        """The members that have just lost their backends or their place in the list by age. Each is returned once."""
        before = self._lost
        self._lost = {node: member for node, member in listed.items() if member.status is MemberStatus.DOWN}
        ended = {node for node in before.keys() - listed.keys() if self._is_overdue(before[node], now)}
        ended |= self._orphans.expired & before.keys()
        self._orphans.expired.clear()
        ended -= self._announced | self._controller.forgotten
        self._announced = (self._announced | ended) & self._lost.keys()
        return [before[node] for node in sorted(ended)]
