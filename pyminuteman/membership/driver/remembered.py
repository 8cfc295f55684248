"""The members that this node has lost, which it remembers across restarts. Pure.

The protocol knows only the members that this process has heard, and drops them after ``forget_after_seconds``. People need
their names for longer. Nothing here is told to other nodes.

1. A member is lost when it stops answering. At a start, all members of the last run are lost until they are heard.
2. It is remembered for ``forget_after_seconds``, and beyond that for as long as it is needed.
3. It may be on the far side of a split, so it is called now and then. The newest few are called even after they have expired.
"""

from binascii import crc32
from collections.abc import Collection, Container, Iterable
from itertools import islice
from math import inf
from typing import Final

from pyminuteman.addresses import Endpoint, NodeId
from pyminuteman.membership.effects import MemberDown, MemberLeft, MemberStatus, MemberUnheard, MemberUp, Notification
from pyminuteman.membership.protocol.members import Member
from pyminuteman.membership.records import Record

_STARTING_SECONDS: Final = 60.0
"""A starting node must read its store before it can tell which members it needs."""
EXPIRED_MAX: Final = 32
_CALLED_SECONDS: Final = 90 * 86_400.0
TURN_SECONDS: Final = 15.0
_TURNS_PER_NODE: Final = 5
"""The whole cluster then calls an address every 75 s, which raises no alert in another cluster that has it now."""
_CALLS_MAX: Final = 16
"""In one turn. The requests of a join need room too."""


class Remembered:
    """The lost members of one node.

    Attributes:
        lost: All are down, since the time when they were lost. Those stored by 0.3.0 have an empty name.
        needed: Set by the caller: the members that do not expire.
        expired: Those that are only called. An endpoint has the last member that was lost there.
        unwanted: Set by the caller: the members that are not called.
    """

    def __init__(self, kept_seconds: float) -> None:
        self.lost: dict[NodeId, Member] = {}
        self.needed: Container[NodeId] = ()
        self.expired: dict[Endpoint, Member] = {}
        self.unwanted: Container[NodeId] = ()
        self.kept_seconds = kept_seconds
        self._started_at = -inf
        self._has_dropped = False

    def restore(self, saved: Iterable[tuple[Record, int | None]], *, wall: float, now: float) -> None:
        """Take the members of the last run, each with the Unix time when it was lost, or None if it was alive."""
        self._started_at = now
        for record, lost_at in saved:
            age = 0.0 if lost_at is None else max(0.0, wall - lost_at)  # the clock may have been set back
            self.lost[record.id] = Member(record, MemberStatus.DOWN, now - age)

    def note(self, notification: Notification, now: float) -> None:
        match notification:
            case MemberDown(record) | MemberUnheard(record):
                self.lost[record.id] = Member(record, MemberStatus.DOWN, now)
            case MemberUp(record) | MemberLeft(record):
                self.drop({record.id})
            case _:
                pass

    def drop(self, nodes: Iterable[NodeId]) -> None:
        dropped = set(nodes)
        for node in self.lost.keys() & dropped:
            del self.lost[node]
            self._has_dropped = True
        for member in list(self.expired.values()):
            if member.record.id in dropped:
                del self.expired[member.record.endpoint]
                self._has_dropped = True

    def expire(self, nodes: Collection[NodeId]) -> None:
        """From now on, these lost members are only called."""
        members = [self.lost.pop(node) for node in nodes]
        self._has_dropped |= bool(members)
        self.expired = dict(islice(self._by_endpoint(members).items(), EXPIRED_MAX))

    def prune(self, now: float) -> bool:
        """Let the old members expire. Return whether any member has expired or was dropped since the last call."""
        if now >= self._started_at + _STARTING_SECONDS:
            for member in list(self.expired.values()):
                if member.record.id in self.unwanted or now >= member.since + _CALLED_SECONDS:
                    self.drop({member.record.id})
            old = (node for node, member in self.lost.items() if now >= member.since + self.kept_seconds)
            self.expire([node for node in old if node not in self.needed])
        has_dropped, self._has_dropped = self._has_dropped, False
        return has_dropped

    def due(self, me: NodeId, turn: int, cluster_size: int) -> list[Record]:
        """The members that this node calls in a turn. The nodes share that work, each at turns of its own."""
        turns = _TURNS_PER_NODE * cluster_size
        records = (member.record for member in self._by_endpoint(self.lost.values()).values())
        return [record for record in records if crc32(me + record.id) % turns == turn % turns][:_CALLS_MAX]

    def _by_endpoint(self, members: Iterable[Member]) -> dict[Endpoint, Member]:
        """The wanted ones among these and the expired members, newest first."""
        found: dict[Endpoint, Member] = {}
        for member in sorted((*members, *self.expired.values()), key=lambda member: -member.since):
            if member.record.id not in self.unwanted:
                found.setdefault(member.record.endpoint, member)
        return found
