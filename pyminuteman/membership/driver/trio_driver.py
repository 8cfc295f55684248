"""The trio driver: sockets, clock and disk around :class:`pyminuteman.membership.protocol.node.MembershipNode`.

Its tasks (the node loop, TCP transfers, saving state) all run within the block of
:func:`~pyminuteman.membership.open_membership`.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Iterable, Mapping, Sequence
from itertools import count
from typing import TYPE_CHECKING, Final

import trio

from pyminuteman._system.wall_clock import WallOffset
from pyminuteman._util.arguments import check_kind
from pyminuteman._util.home_process import HomeProcess
from pyminuteman._util.portal.handles import Handle, defers_ctrl_c
from pyminuteman._util.ticks import wait_for_tick
from pyminuteman.addresses import Address, Contact, Endpoint, HostPort, NodeId
from pyminuteman.membership.config import MembershipConfig
from pyminuteman.membership.driver.contacts import Contacts, parse_contacts
from pyminuteman.membership.driver.last_writes import LastWrites
from pyminuteman.membership.driver.loss_log import LossLog
from pyminuteman.membership.driver.node_loop import NodeLoop
from pyminuteman.membership.driver.priority import Priority
from pyminuteman.membership.driver.remembered import TURN_SECONDS, Remembered
from pyminuteman.membership.driver.state_directory import Identity, SavedMember, StateDirectory
from pyminuteman.membership.driver.subscriptions import Inbox, NotificationInbox, PacketInbox
from pyminuteman.membership.driver.transport import NetworkTransport, Transport
from pyminuteman.membership.effects import (
    Delivered,
    EpochTaken,
    MemberDown,
    MemberLeft,
    MemberStatus,
    MemberUnheard,
    MemberUp,
    MemberUpdated,
    Notification,
    ViewChanged,
)
from pyminuteman.membership.errors import KeyringError, LocalProtocolError, NoContactAnswered
from pyminuteman.membership.messages import Peer
from pyminuteman.membership.own_record import checked_addresses, checked_tags
from pyminuteman.membership.protocol.members import Member
from pyminuteman.membership.protocol.node import MembershipNode
from pyminuteman.membership.records import Record
from pyminuteman.membership.security.keyring import Key, Keyring, Ring

if TYPE_CHECKING:
    from pyminuteman.membership.driver.pulse import Pulse

_BYTES: Final = (bytes, bytearray, memoryview)
_GOODBYES: Final = 3
"""A leave is not acknowledged, so it is repeated: even at 10 % loss, one of seven neighbours gets it."""
_GOODBYE_PAUSE_SECONDS: Final = 0.04
_PRUNE_SECONDS: Final = 30.0
_STORE_PAUSE_SECONDS: Final = 1.0
"""Members are saved as soon as they change, since the power may fail. The pause makes one write of a burst of changes."""
_LOOK_UP_SECONDS: Final = 30.0
_ALONE_SECONDS: Final = 10.0
"""Members that are started together have found each other by then."""
_log = logging.getLogger("pyminuteman.membership")


def other_contacts(membership: Membership) -> list[Contact]:
    """A member's contacts, without itself."""
    return [contact for contact in membership.contacts if not _is_itself(membership, contact)]


def _is_itself(membership: Membership, contact: Contact) -> bool:
    """All hosts often have one list of contacts, which need not name this one by the address that it announces."""
    transport = membership._transport  # noqa: SLF001 - of this module
    if isinstance(contact, Endpoint) and isinstance(transport, NetworkTransport) and transport.listens_at(contact):
        return True
    return contact == membership.me.endpoint


def _unmet_endpoints(membership: Membership) -> list[Endpoint]:
    unmet = membership._node.unmet_contacts  # noqa: SLF001 - of this module
    return [contact for contact in unmet if not _is_itself(membership, contact)]


def missing_contacts(membership: Membership) -> list[str]:
    """Describe the other contacts at which there is no reachable member."""
    contacts = membership._contacts  # noqa: SLF001 - of this module
    return contacts.missing(set(_unmet_endpoints(membership)), prefers_ipv6=":" in membership.me.endpoint.address)


def ask_unmet_contacts(membership: Membership) -> None:
    """Find out at once whether they belong to another group, and whether their names have new addresses."""
    membership._ask(_unmet_endpoints(membership))  # noqa: SLF001 - of this module
    membership._look_up_now.set()  # noqa: SLF001 - of this module


def config_of(membership: Membership) -> MembershipConfig:
    """A member's protocol settings."""
    return membership._config  # noqa: SLF001 - of this module


def knows_of_others(membership: Membership) -> bool:
    """Whether a member has a contact besides itself, or has met or remembers another member."""
    remembered = membership.remembered
    return bool(other_contacts(membership) or membership.members() or remembered.lost or remembered.expired)


def has_run_before(membership: Membership) -> bool:
    """Whether a member has found its state. One that has not may have lost it, with all that it knew of others."""
    state = membership._state  # noqa: SLF001 - of this module
    return state is not None and state.had_identity


def mute_join_warning(membership: Membership) -> None:
    """For an owner that says in its own way that no contact answers."""
    membership._join_warning.cancel()  # noqa: SLF001 - of this module


def allow_stalls(membership: Membership, seconds: float) -> None:
    """For an owner with so much work that one step may hold the event loop this long. Heartbeats go on meanwhile."""
    pulse = membership._pulse  # noqa: SLF001 - of this module
    if pulse is not None:
        pulse.allow_stalls(seconds, trio.current_time())


async def stop(membership: Membership) -> None:
    """Deliver what a member has sent, and leave unless it will be back."""
    if membership.leave_at_end:
        await membership.leave()
    else:
        await membership._last_writes.deliver(is_leaving=False)  # noqa: SLF001 - of this module


@defers_ctrl_c
class Membership(Handle):
    """A running cluster member, returned by :func:`~pyminuteman.membership.open_membership`. Use it from one event loop."""

    def __init__(
        self,
        node: MembershipNode,
        *,
        transport: Transport,
        ring: Ring,
        config: MembershipConfig,
        state: StateDirectory | None = None,
        pulse: Pulse | None = None,
    ) -> None:
        self._home = HomeProcess()
        self._config = config
        self._state = state
        self._ring = ring
        self._transport = transport
        self._pulse = pulse
        self._loss_log = LossLog(node.members, config)
        if pulse is not None:
            pulse.on_full = self._loss_log.socket_is_full
        self._loop = NodeLoop(
            node,
            transport=transport,
            ring=ring,
            datagram_max_bytes=config.datagram_max_bytes,
            notify=self._notify,
            pulse=pulse,
            loss_log=self._loss_log,
        )
        self._contacts = Contacts(())
        self._has_names = trio.Event()
        self._look_up_now = trio.Event()
        self._last_writes = LastWrites(self._loop, config, lambda: bool(other_contacts(self)))
        self._join_warning = trio.CancelScope()
        self._listeners: list[NotificationInbox] = []
        self._topics: dict[str, list[PacketInbox]] = {}
        self._epoch_taken = trio.Event()
        self._members_changed = False
        self._unsaved = trio.Event()
        self.remembered = Remembered(config.forget_after_seconds)
        self.leave_at_end = True
        """Whether the node leaves at the end of the block; may be changed until then. If False, the others mark it down instead
        of left, and keep its entries for a lease (:class:`~pyminuteman.kv.store.StoreLimits`)."""
        self._left = False
        self._ended = False
        self._packets_dropped = 0

    @property
    def _node(self) -> MembershipNode:
        self._home.check(LocalProtocolError)
        return self._loop.node

    # Queries

    @property
    def me(self) -> Record:
        """This node's own record, as the others have it or soon will."""
        return self._node.me

    @property
    def reachable(self) -> frozenset[NodeId]:
        """The live members, including this node."""
        return self._node.reachable

    @property
    def active_view(self) -> tuple[Peer, ...]:
        """The neighbours."""
        return self._node.active_view

    @property
    def passive_view(self) -> tuple[Peer, ...]:
        """Spare contacts."""
        return self._node.passive_view

    @property
    def contacts(self) -> tuple[Contact, ...]:
        """The endpoints to join through, and the contact names that have not resolved yet."""
        return (*self._node.contacts, *self._contacts.lost)

    @property
    def priority(self) -> Priority:
        """Whether the failure detector's thread was granted real-time priority, and if not, why.

        It stays granted while the thread runs at normal priority during a flood; ``pulse_demotions_total`` counts those times.
        """
        return (
            self._pulse.priority
            if self._pulse
            else Priority(granted=False, reason="not requested: a custom transport is in use")
        )

    def members(self) -> dict[NodeId, Member]:
        """Every other member that has been seen alive, by id; ``since`` is in seconds of :func:`trio.current_time`."""
        return self._node.members()

    def route_to(self, node: NodeId) -> tuple[NodeId, ...] | None:
        """The nodes on the shortest path to a member, or None when there is no path."""
        return self._node.route_to(node)

    def unreachable_by_tcp(self) -> list[Member]:
        """The members that are alive, and to which this node's TCP connections keep failing."""
        alive = (member for member in self.members().values() if member.status is MemberStatus.ALIVE)
        return [member for member in alive if self._loop.bulk.is_blocked(member.record.endpoint, member.since)]

    def metrics(self) -> dict[str, int | float]:
        """Plain numbers by name; counters end in ``_total`` and begin at zero with this block."""
        self._home.check(LocalProtocolError)
        metrics = self._loop.metrics()
        for name, value in self._pulse.metrics().items() if self._pulse else ():
            metrics[name] = metrics.get(name, 0) + value
        return {
            **metrics,
            "multicast_unread_total": self._packets_dropped,
            "notifications_waiting": max(map(len, self._listeners), default=0),
            "state_write_failures_total": self._state.write_failures if self._state else 0,
        }

    # Subscriptions

    def notifications(self) -> NotificationInbox:
        """Subscribe to membership changes.

        Use :meth:`members` for the initial state::

            async with membership.notifications() as notifications:
                known = membership.members()  # no await in between: nothing is missed, nothing comes twice

        A reader that falls behind gets only the latest state of each member.
        """
        self._home.check(LocalProtocolError)
        inbox = NotificationInbox(self._listeners.remove)  # type: ignore[arg-type]
        self._listeners.append(inbox)
        if self._ended:
            inbox.end()
        return inbox

    def subscribe(self, topic: str, *, size: int | None = None) -> PacketInbox:
        """Subscribe to a topic: other nodes' multicasts, and unicasts to this node.

        Up to ``size`` packets are queued, by default 4,096 with at most 256 MiB. Beyond that, the oldest are dropped and
        counted, and a warning is logged.
        """
        self._home.check(LocalProtocolError)
        if size is not None and size < 1:
            raise ValueError(f"size: expected 1 or more, not {size}")
        inboxes = self._topics.setdefault(topic, [])

        def forget(closed: Inbox[Delivered]) -> None:
            inboxes.remove(closed)  # type: ignore[arg-type]
            if not inboxes and self._topics.get(topic) is inboxes:
                del self._topics[topic]

        inbox = PacketInbox(forget, size)
        inboxes.append(inbox)
        if self._ended:
            inbox.end()
        return inbox

    async def join(self, contacts: Sequence[Contact | Address]) -> None:
        """Add contacts, given as for :func:`~pyminuteman.membership.open_membership`, and ask them at once.

        If they belong to another group with the same key, the two become one cluster. This waits up to 3 s for DNS, but not
        for an answer: the node keeps trying. It keeps the last 1,024 contacts that were added.

        Raises:
            ConfigurationError: A contact is invalid. Nothing was changed.
            LocalProtocolError: This node has left.
        """
        self._must_be_running()
        added = parse_contacts(contacts)
        self._contacts.add(added)
        self._ask(self._contacts.endpoints_of(added))
        if any(isinstance(contact, HostPort) for contact in added):
            self._has_names.set()
            await self._contacts.look_up()
            self._ask(self._contacts.endpoints_of(added))
        await trio.lowlevel.checkpoint()

    def _ask(self, endpoints: Sequence[Endpoint]) -> None:
        now = trio.current_time()
        self._loop.perform([*self._node.meet(self._contacts.endpoints, now), *self._node.ask(endpoints, now)])

    async def wait_joined(self, seconds: float = math.inf) -> None:
        """Return as soon as another member is alive.

        Raises:
            NoContactAnswered: No other member is alive after ``seconds``. The node keeps trying.
            LocalProtocolError: The membership was closed meanwhile.
        """
        with self.notifications() as notifications, trio.move_on_after(seconds):
            while len(self.reachable) < 2:  # noqa: PLR2004 - it and another
                if await anext(notifications, None) is None:
                    self._must_be_running()
            return
        raise NoContactAnswered(self._why_alone(seconds))

    def _why_alone(self, seconds: float) -> str:
        advice = (
            "that the ports are open for UDP and TCP in both directions, and that all have the same key and cluster name. "
            f"This member announces {self.me.endpoint}. If the others cannot reach that, pass advertise="
        )
        if contacts := ", ".join(map(str, other_contacts(self))):
            return f"none of the contacts has answered within {seconds:g} s. Check that a member runs at {contacts}, {advice}"
        return (
            f"no member has joined within {seconds:g} s, and this node has no other contacts. "
            f"Pass contacts=, or check that the others have {self.me.endpoint} among theirs, {advice}"
        )

    # Sending

    async def multicast(self, topic: str, payload: bytes, *, record_route: bool = False) -> None:
        """Send a packet to every member. It has been sent when this returns; delivery is likely, but not guaranteed.

        If packets come faster than the network takes them, some are dropped so that heartbeats still get through.
        ``datagrams_unsent_enobufs_total`` counts them.

        Args:
            topic: 1 to 64 bytes of UTF-8; those who subscribed to it get the packet.
            payload: Up to ``payload_max_bytes`` of the config.
            record_route: Record the nodes that forward it, for diagnosis.

        Raises:
            LocalProtocolError: Too large, or this node has left. Nothing was sent.
        """
        check_kind("payload", payload, _BYTES, "bytes")
        await trio.lowlevel.checkpoint()  # a busy sender must not starve other tasks, including our heartbeats
        self._must_be_running()
        self._loop.perform(self._node.multicast(topic, payload, trio.current_time(), record_route=record_route))
        self._last_writes.note_multicast()

    async def unicast(self, to: NodeId, topic: str, payload: bytes) -> None:
        """Send a packet to one member's subscribers of ``topic``, once and without acknowledgement.

        The limits are those of :meth:`multicast`. A payload too large for a datagram goes over TCP. Nothing is sent to a
        member that is unknown, is down or has left; ``unicast_dropped_total`` counts those packets.

        Raises:
            LocalProtocolError: Too large, or this node has left. Nothing was sent.
        """
        check_kind("to", to, bytes, "a NodeId, as membership.members() has them")
        check_kind("payload", payload, _BYTES, "bytes")
        await trio.lowlevel.checkpoint()
        self._must_be_running()
        self._loop.perform(self._node.unicast(to, topic, payload))

    def update(
        self,
        *,
        tags: Mapping[str, str] | None = None,
        addresses: Iterable[Address] | None = None,
        keys: Iterable[bytes] | None = None,
    ) -> None:
        """Update this node's record; None leaves a field unchanged.

        Raises:
            ConfigurationError: A value is invalid. Nothing was changed.
            LocalProtocolError: This node has left.
        """
        self._must_be_running()
        effects = self._node.update(
            trio.current_time(),
            tags=None if tags is None else dict(checked_tags(tags, self._config.tags_max_bytes)),
            addresses=None if addresses is None else checked_addresses(addresses),
            keys=None if keys is None else tuple(keys),
        )
        self._loop.perform(effects)

    def change_keys(self, keys: Sequence[Key], *, revoked: Iterable[bytes] = ()) -> tuple[bytes, ...]:
        """Replace the keys, primary first, and publish their ids. Call it when the key file changes.

        A key that is not among ``keys`` is retained while a live member seals with it, unless its id is in ``revoked``. Revoke
        a key that was stolen: its thief is a live member.

        Returns:
            Ids of the keys retained because live members still seal with them: call again once they have stopped.

        Raises:
            KeyringError: The node was opened without a keyring, or the keys are rejected. Nothing was changed.
            LocalProtocolError: This node has left.
        """
        self._must_be_running()
        if not isinstance(self._ring, Keyring):
            raise KeyringError("this node was started without keys, and has none to change")
        trio.current_time()  # it raises in another thread, where the keys must not change without the record
        alive = (member.record for member in self.members().values() if member.status is MemberStatus.ALIVE)
        in_use = {key for record in alive for key in record.keys[:1]}
        kept = self._ring.replace(keys, used_elsewhere=in_use.difference(revoked))
        self.update(keys=self._ring.key_ids)
        return kept

    async def leave(self) -> None:
        """Leave the cluster, so that this node is not marked down. This usually takes a few tenths of a second.

        It first waits up to three seconds for what this node has sent, and logs a warning if something may not have arrived.
        The end of the block does this too. A second call only repeats the announcement.
        """
        node = self._node
        self._left = True
        try:
            await self._last_writes.deliver(is_leaving=True)
        finally:
            with trio.CancelScope(shield=True):  # it takes a tenth of a second, and needs no other task
                for _ in range(_GOODBYES):
                    self._loop.perform(node.leave(trio.current_time()))
                    await trio.sleep(_GOODBYE_PAUSE_SECONDS)

    def _must_be_running(self) -> None:
        self._home.check(LocalProtocolError)
        if self._left or self._ended:
            raise LocalProtocolError("this node has left the cluster")

    # Lifecycle, called by open_membership

    def start(self, nursery: trio.Nursery, contacts: Contacts, known: Sequence[Peer]) -> None:
        self._contacts = contacts
        self._loop.perform(self._node.start(trio.current_time(), contacts=contacts.endpoints, known=known))
        nursery.start_soon(self._loop.run)
        if isinstance(self._transport, NetworkTransport):
            nursery.start_soon(self._follow_host, self._transport)
        if contacts.names:
            self._has_names.set()
        nursery.start_soon(self._follow_names)
        nursery.start_soon(self._keep_state)
        nursery.start_soon(self._warn_if_alone)
        nursery.start_soon(self._call_remembered)

    async def _call_remembered(self) -> None:
        """Heal a split that has outlasted the protocol's memory, which ends after a day, and at a restart."""
        for turn in count():
            await trio.sleep(TURN_SECONDS)
            for record in self.remembered.due(self.me.id, turn, len(self._node.reachable)):
                self._loop.perform(self._node.call(Peer(record.id, record.epoch, record.endpoint), trio.current_time()))

    async def _warn_if_alone(self) -> None:
        with self._join_warning:
            await trio.sleep(_ALONE_SECONDS)
            if self._left or self.members():
                return
            if other_contacts(self):
                _log.warning("%s", self._why_alone(_ALONE_SECONDS))

    async def _follow_host(self, transport: NetworkTransport) -> None:
        """Follow the host's clock and routes: NTP may set the one, and a VPN may come up, after the start."""
        clock = WallOffset()
        while True:
            await wait_for_tick()
            now, contacts = trio.current_time(), self._contacts.endpoints
            effects = self._node.set_wall_offset(clock.read(), now)
            if not self.active_view:
                transport.follow_routes(contacts)
            elif first := self._contacts.first_endpoints:
                # Neither a new default route nor a further contact is a reason to leave an address that works.
                transport.follow_routes(first)
            if transport.advertised != self.me.endpoint:
                effects += self._node.move(transport.advertised, now)
            if effects:
                self._loop.perform([*effects, *self._node.meet(contacts, now)])

    async def _follow_names(self) -> None:
        await self._has_names.wait()
        while True:
            with trio.move_on_after(_LOOK_UP_SECONDS if self.active_view else _LOOK_UP_SECONDS / 5):
                await self._look_up_now.wait()
            self._look_up_now = trio.Event()
            before = self._contacts.endpoints
            await self._contacts.look_up()
            if self._contacts.endpoints != before:
                self._loop.perform(self._node.meet(self._contacts.endpoints, trio.current_time()))

    def end(self) -> None:
        self._ended = True
        for inbox in [*self._listeners, *(inbox for inboxes in self._topics.values() for inbox in inboxes)]:
            inbox.end()

    def _notify(self, notification: Notification) -> None:
        match notification:
            case Delivered():
                for inbox in tuple(self._topics.get(notification.topic, ())):
                    self._deliver(notification, inbox)
                return
            case ViewChanged(active) if active:
                self._last_writes.note_neighbour()
            case EpochTaken():
                self._epoch_taken.set()
                self._unsaved.set()
            case MemberUp() | MemberDown() | MemberUnheard() | MemberLeft() | MemberUpdated():
                self.remembered.note(notification, trio.current_time())
                self._members_changed = True
                self._unsaved.set()
            case _:
                pass
        for listener in tuple(self._listeners):  # another thread may open and close one meanwhile
            listener.put(notification)

    def _deliver(self, packet: Delivered, inbox: PacketInbox) -> None:
        before = inbox.dropped
        if not inbox.put(packet):
            self._packets_dropped += inbox.dropped - before
            self._loss_log.subscription_is_full(packet.topic)

    # The state directory

    async def _keep_state(self) -> None:
        while True:
            with trio.move_on_after(_PRUNE_SECONDS):
                await self._unsaved.wait()
            self._unsaved = trio.Event()
            self._members_changed |= self.remembered.prune(trio.current_time())
            await self.store()
            with trio.move_on_after(_STORE_PAUSE_SECONDS):
                await self._epoch_taken.wait()

    async def store(self) -> None:
        """Save changed state in a worker thread, shielded from cancellation."""
        state = self._state
        if state is None:
            return
        with trio.CancelScope(shield=True):
            if self._epoch_taken.is_set():
                self._epoch_taken = trio.Event()
                await trio.to_thread.run_sync(state.store_identity, Identity(self.me.id, self.me.epoch))
            if self._members_changed:
                self._members_changed = False
                await trio.to_thread.run_sync(state.save_members, self._members_to_save())
        await trio.lowlevel.checkpoint()

    def _members_to_save(self) -> list[SavedMember]:
        """The members to try after a restart: neighbours, then live members, then the others that have not left."""
        offset = WallOffset().read()
        # The record of a new neighbour may still be on its way.
        saved = {peer.id: SavedMember.of_peer(peer) for peer in self.active_view}
        members = (self.remembered.lost | self.members()).values()
        for member in sorted(members, key=lambda member: (member.status is not MemberStatus.ALIVE, -member.since)):
            if member.status is MemberStatus.ALIVE:
                saved[member.record.id] = SavedMember(member.record)
            elif member.status is not MemberStatus.LEFT:
                saved[member.record.id] = SavedMember(member.record, max(1, int(member.since + offset)))
        for member in self.remembered.expired.values():
            saved.setdefault(member.record.id, SavedMember(member.record, max(1, int(member.since + offset)), is_expired=True))
        return list(saved.values())
