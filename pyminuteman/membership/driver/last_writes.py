"""Keeps a member running until what it has sent has arrived, and logs what may not have.

A goodbye is a datagram. It would overtake a TCP transfer, and the receiver ignores a node that is no longer its neighbour.
"""

import logging
import math
from collections.abc import Callable
from typing import Final

import trio

from pyminuteman.membership.config import MembershipConfig
from pyminuteman.membership.driver.node_loop import NodeLoop
from pyminuteman.membership.effects import MemberStatus

_WAIT_SECONDS: Final = 3.0
"""A transfer takes three round trips. This allows for distant sites and a lost SYN, and holds a restart up only briefly."""
_POLL_SECONDS: Final = 0.01
_log = logging.getLogger("pyminuteman.membership")


class LastWrites:
    """What a member still owes the others. ``has_contacts()`` says whether it was told to join other nodes."""

    def __init__(self, loop: NodeLoop, config: MembershipConfig, has_contacts: Callable[[], bool]) -> None:
        self._loop, self._node = loop, loop.node
        self._has_contacts = has_contacts
        # Datagrams are not acknowledged. A neighbour that has missed one hears its announcement, and asks within this time.
        self._repair_seconds = config.multicast_announce_seconds + 2 * config.multicast_request_seconds
        self._offered_at = -math.inf
        self._sent_alone = 0

    def note_multicast(self) -> None:
        if self._node.active_view:
            self._offered_at = trio.current_time()
        else:
            self._sent_alone += 1

    def note_neighbour(self) -> None:
        if self._sent_alone:  # a new neighbour is offered the packets that are kept
            self._sent_alone = 0
            self._offered_at = trio.current_time()

    async def deliver(self, *, is_leaving: bool) -> None:
        """Wait for the transfers. A member that leaves gets no later chance, so it also waits to join and to repair losses."""
        if self._node.has_left:
            return
        self._loop.bulk.finish()
        try:
            with trio.move_on_after(_WAIT_SECONDS):
                while self._is_transferring() or (is_leaving and self._owes_multicasts()):  # noqa: ASYNC110 - several causes
                    await trio.sleep(_POLL_SECONDS)
        finally:
            self._report_transfers()
            if is_leaving and self._lacks_audience():
                _log.warning(
                    "this node leaves, and its last writes and messages have not arrived, because it reaches no other member "
                    "(packets: %d). Check that the others run, and that their ports are open for UDP",
                    self._sent_alone,
                )

    def _is_transferring(self) -> bool:
        pending = self._loop.bulk.pending()
        if not pending:
            return False
        members = [member for member in self._node.members().values() if member.record.endpoint in pending]
        if pending.keys() - {member.record.endpoint for member in members}:  # a new neighbour's record is still on its way
            return True
        present = (member for member in members if member.status not in {MemberStatus.DOWN, MemberStatus.LEFT})
        return any(not self._loop.bulk.is_blocked(member.record.endpoint, member.since) for member in present)

    def _owes_multicasts(self) -> bool:
        if self._lacks_audience():
            return True
        return trio.current_time() < max(self._offered_at, self._loop.own_multicast_at) + self._repair_seconds

    def _lacks_audience(self) -> bool:
        """Whether multicasts went to nobody, although this node is not the whole cluster."""
        if not self._sent_alone:
            return False
        if members := self._node.members():
            return any(member.status is not MemberStatus.LEFT for member in members.values())
        return self._has_contacts()

    def _report_transfers(self) -> None:
        for endpoint, count in self._loop.bulk.undelivered().items():
            there = {member.status for member in self._node.members().values() if member.record.endpoint == endpoint}
            if there != {MemberStatus.LEFT}:
                _log.warning(
                    "this node stops, and its last large writes and messages may not have arrived at %s (transfers: %d). "
                    "Check that a member runs there, and that its port is open for TCP",
                    endpoint,
                    count,
                )
