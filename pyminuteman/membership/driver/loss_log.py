"""Logs lost messages with their remedy, at most once a minute for each cause."""

import logging
from collections.abc import Callable, Mapping
from typing import Final

import trio

from pyminuteman.addresses import Endpoint, NodeId
from pyminuteman.membership.config import MembershipConfig
from pyminuteman.membership.effects import MemberStatus
from pyminuteman.membership.protocol.members import Member

_PAUSE_SECONDS: Final = 60.0
_log = logging.getLogger("pyminuteman.membership")


class LossLog:
    """The warnings of one member."""

    def __init__(self, members: Callable[[], Mapping[NodeId, Member]], config: MembershipConfig) -> None:
        self._members = members
        # A member whose death has broken a transfer is suspect well within this time.
        self._proof_seconds = 2 * (config.heartbeat_interval_seconds + config.timeout_max_seconds + config.orphan_grace_seconds)
        self._quiet_until: dict[str, float] = {}
        self._doubted: set[Endpoint | str] = set()

    def subscription_is_full(self, topic: str) -> None:
        self._warn(
            "messages on the topic %r are lost, because a subscription is full. "
            "Read it faster, close it, or pass a larger size= to subscribe()",
            topic,
        )

    def socket_is_full(self) -> None:
        self._warn("messages are dropped, because they are sent faster than the network takes them. Send them more slowly")

    async def queue_is_full(self, to: Endpoint, since: float) -> None:
        if member := await self._survivor(to, since):
            self._warn(
                "large messages to %s at %s are lost, because too many wait for TCP. "
                "Send more slowly, and check that this port is open for TCP",
                member.record.name,
                to,
            )

    async def transfer_failed(self, peer: Endpoint | str, since: float) -> None:
        """Report a transfer to an endpoint, or from an address, that was under way at ``since``."""
        if member := await self._survivor(peer, since):
            self._warn(
                "messages above about 1,000 bytes are lost, because TCP between this member and %s at %s does not get through. "
                "Open the members' port for TCP in both directions, and check the MTU of the path",
                member.record.name,
                member.record.endpoint,
            )

    async def _survivor(self, peer: Endpoint | str, since: float) -> Member | None:
        """The member there, unless its death, pause or restart explains the loss."""
        if peer in self._doubted:
            return None
        self._doubted.add(peer)
        before = self._members_at(peer)
        await trio.sleep(self._proof_seconds)
        self._doubted.remove(peer)
        survivor = None
        for node, member in self._members_at(peer).items():
            if member.since > since:
                return None
            if member.record.epoch != before.get(node, member).record.epoch:
                return None
            if member.status is MemberStatus.ALIVE:
                survivor = member
        return survivor

    def _members_at(self, peer: Endpoint | str) -> dict[NodeId, Member]:
        members = self._members().items()
        return {node: member for node, member in members if peer in (member.record.endpoint, member.record.endpoint.address)}

    def _warn(self, text: str, *values: object) -> None:
        now = trio.current_time()
        if now >= self._quiet_until.get(text, now):
            self._quiet_until[text] = now + _PAUSE_SECONDS
            _log.warning(text, *values)
