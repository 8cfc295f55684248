"""The members that this node has lost, which it remembers across restarts. Pure.

The protocol knows only the members that this process has heard, and drops them after ``forget_after_seconds``. People need
their names for longer. Nothing here is told to other nodes.

1. A member is lost when it stops answering. At a start, all members of the last run are lost until they are heard.
2. It is remembered for ``forget_after_seconds``, and beyond that for as long as it is needed.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from math import inf
from typing import Final

from pyminuteman.addresses import NodeId
from pyminuteman.membership.effects import MemberDown, MemberLeft, MemberStatus, MemberUnheard, MemberUp, Notification
from pyminuteman.membership.members import Member
from pyminuteman.membership.records import Record

_STARTING_SECONDS: Final = 60.0
"""A starting node must read its store before it can tell which members it needs."""


class Remembered:
    """The lost members of one node.

    Attributes:
        lost: All are down, since the time when they were lost. Those that 0.3.0 has saved have an empty name.
        needed: Set by the caller: the members that do not expire.
    """

    def __init__(self, kept_seconds: float) -> None:
        self.lost: dict[NodeId, Member] = {}
        self.needed: Container[NodeId] = ()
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
                self.lost.pop(record.id, None)
            case _:
                pass

    def drop(self, nodes: Iterable[NodeId]) -> None:
        for node in self.lost.keys() & set(nodes):
            del self.lost[node]
            self._has_dropped = True

    def prune(self, now: float) -> bool:
        """Drop the members that have expired. Return whether any member was dropped since the last call."""
        if now >= self._started_at + _STARTING_SECONDS:
            old = (node for node, member in self.lost.items() if now >= member.since + self.kept_seconds)
            self.drop(node for node in old if node not in self.needed)
        has_dropped, self._has_dropped = self._has_dropped, False
        return has_dropped
