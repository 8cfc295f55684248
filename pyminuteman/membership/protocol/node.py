"""The sans-I/O core of a node: views, failure detector, census and multicast.

Pure, and deterministic: the same inputs at the same times give the same effects. Each component returns steps
(:mod:`pyminuteman.membership.protocol.steps`), which ``MembershipNode._run`` routes to the others.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from math import inf
from random import Random
from typing import Final, assert_never

from pyminuteman.addresses import Endpoint, NodeId
from pyminuteman.membership.config import MembershipConfig, repeat_seconds
from pyminuteman.membership.effects import Delivered, Effect, LocalStall, MemberUp, Notify, Received, Send, ViewChanged
from pyminuteman.membership.errors import LocalProtocolError
from pyminuteman.membership.messages import (
    Disconnect,
    DisconnectReason,
    ForwardJoin,
    Heartbeat,
    IndirectProbe,
    IndirectReply,
    Join,
    JoinDenied,
    Message,
    Multicast,
    MulticastAnnounce,
    MulticastRequest,
    Neighbor,
    NeighborReply,
    PacketId,
    Peer,
    Probe,
    ProbeReply,
    RecordRequest,
    Records,
    Shuffle,
    ShuffleReply,
    TableDigest,
    TableSummary,
    Unicast,
)
from pyminuteman.membership.protocol.admission import Admission
from pyminuteman.membership.protocol.census import REFRESH_BATCH_SECONDS, Census
from pyminuteman.membership.protocol.detector import Detector
from pyminuteman.membership.protocol.failure_detector import FailureDetector
from pyminuteman.membership.protocol.gossip import Gossip
from pyminuteman.membership.protocol.healing import Healing
from pyminuteman.membership.protocol.hyparview import HyParView
from pyminuteman.membership.protocol.members import Member
from pyminuteman.membership.protocol.metrics import gather
from pyminuteman.membership.protocol.multicast import MulticastOverlay
from pyminuteman.membership.protocol.relays import Relays
from pyminuteman.membership.protocol.steps import (
    Accused,
    AnnounceDue,
    AskDue,
    ContactGone,
    DeadlineDue,
    DownDue,
    EpochChanged,
    FlushDue,
    ForgetDue,
    HealDue,
    HeartbeatDue,
    JoinDue,
    LinkLost,
    LinkMade,
    LinkSilent,
    MissingDue,
    OrphanDue,
    PublishDue,
    RefreshDue,
    RequestDue,
    ReturnDue,
    SearchDue,
    SetTimer,
    ShuffleDue,
    Step,
    Timer,
    UnaccusedLoss,
)
from pyminuteman.membership.protocol.timers import TimerHeap
from pyminuteman.membership.records import Record

TOPIC_MAX_BYTES: Final = 64
"""Longest topic of a multicast, in UTF-8."""
_EARLY_SECONDS: Final[dict[type[Timer], float]] = {HeartbeatDue: 0.012, RefreshDue: REFRESH_BATCH_SECONDS}
"""Timers that fire this much early when the node is awake anyway. On a busy host each wake-up waits for a processor."""
_FAILURE_TIMERS: Final = (DeadlineDue, OrphanDue, DownDue)
"""Timers that treat silence as failure. A local stall postpones them."""


class MembershipNode:
    """The membership of one node, sans I/O.

    The driver calls :meth:`start` once, then :meth:`handle` with what arrives and :meth:`wake` at :attr:`next_wake`, and
    performs the effects that each returns. Times are seconds of a monotonic clock.

    Args:
        me: The first record of this node: id, epoch, name, endpoint, tags.
        config: Protocol settings.
        rng: The source of all randomness.
        wall_offset: Wall time minus the clock's time, in seconds.
        detector: An external failure detector; None for the built-in one.
        gossip: An external gossip queue; None for the built-in one.
    """

    def __init__(
        self,
        me: Record,
        *,
        config: MembershipConfig,
        rng: Random,
        wall_offset: float,
        detector: Detector | None = None,
        gossip: Gossip | None = None,
    ) -> None:
        self._config = config
        peer = Peer(me.id, me.epoch, me.endpoint)
        self._counters: Counter[str] = Counter()
        self._detector = detector or FailureDetector(config, rng, self.helpers)
        self._views = HyParView(
            peer,
            config=config,
            rng=rng,
            candidates=lambda count: self._census.candidates(count),  # noqa: PLW0108 - made below
            doubtful=self._detector.is_doubtful,
            is_replaced=lambda spare: spare.id not in self._census.reach and self._census.has_member_at(spare.endpoint),
        )
        self._census = Census(
            me,
            config=config,
            rng=rng,
            active=self._views.active,
            counters=self._counters,
            wall_offset=wall_offset,
            gossip=gossip,
        )
        self._overlay = MulticastOverlay(
            peer,
            config=config,
            rng=rng,
            neighbours=lambda: {link.peer.id: link.peer for link in self._views.active},
            children=lambda origin: self._census.routes.children(origin, me.id),
            is_unsure=self._detector.is_unsure,
        )
        self._healing = Healing(self._views, self._census, config=config, rng=rng)
        self._admission = Admission(self._views, self._census, self._detector, config=config, counters=self._counters)
        self._has_joined = False
        self._relays = Relays()
        self._timers = TimerHeap()
        self._now = 0.0
        self._accounted = -inf
        self._left = False
        self._final_records = Records(())
        self._view_changed = False

    # -- driver interface ----------------------------------------------------------------------------------------------

    @property
    def next_wake(self) -> float:
        """When to call :meth:`wake` next; infinity if nothing is due."""
        return inf if self._left else self._timers.first(self._fresh)

    def start(self, now: float, *, contacts: Sequence[Endpoint] = (), known: Sequence[Peer] = ()) -> list[Effect]:
        """Join through ``contacts``, or through members ``known`` from an earlier run."""
        self._now = self._accounted = now
        steps: list[Step] = [
            *self._healing.idle(now),
            SetTimer(ForgetDue(), now + repeat_seconds(self._config.forget_after_seconds / 10)),
            *self._views.start(now, contacts, known),
        ]
        return self._run(steps, now)

    def meet(self, contacts: Sequence[Endpoint], now: float) -> list[Effect]:
        """Replace the contacts, and join through them if this node has no neighbours."""
        return [] if self._left else self._run(self._views.meet(now, contacts), now)

    def ask(self, contacts: Sequence[Endpoint], now: float) -> list[Effect]:
        """Internal. Join through these of the contacts, also if this node has neighbours."""
        return [] if self._left else self._run(self._healing.ask(contacts, now), now)

    @property
    def unmet_contacts(self) -> list[Endpoint]:
        """Internal. The contacts that no reachable member announces, or has answered at."""
        answered = self._views.answered
        strangers = self._healing.strangers()
        return [contact for contact in strangers if contact not in answered or answered[contact] not in self._census.reach]

    def call(self, peer: Peer, now: float) -> list[Effect]:
        """Internal. Link to a member that only the driver remembers, if it answers."""
        return [] if self._left else self._run(self._healing.call(peer, now), now)

    @property
    def contacts(self) -> tuple[Endpoint, ...]:
        """The endpoints to join through."""
        return self._views.contacts

    def handle(self, event: Received, now: float) -> list[Effect]:
        """Process an authenticated payload."""
        if self._left:
            return []
        effects = self._detect_stall(now)
        sender = event.sender
        if sender is None:
            return effects + self._from_neighbour(event, now)
        admitted, steps = self._admission.admit(sender, event.boot, now)
        effects += self._run(steps, now)
        if admitted:
            for message in event.messages:
                effects += self._run(self._dispatch(message, sender, event.boot, now), now)
        return effects

    def wake(self, now: float) -> list[Effect]:
        """Fire the timers that are due, and detect a local stall."""
        if self._left:
            return []
        effects = self._detect_stall(now)
        for timer, due in self._timers.pop(lambda timer: now + _EARLY_SECONDS.get(type(timer), 0.0)):
            effects += self._run(self._fire(timer, due, now), now)
        return effects

    def silent(self, node: NodeId, reason: DisconnectReason, now: float) -> list[Effect]:
        """Drop a neighbour that an external detector reports as silent."""
        return [] if self._left else self._run([LinkSilent(node, reason)], now)

    def differs(self, node: NodeId, their_hash: int, now: float) -> list[Effect]:
        """Compare tables with a neighbour whose hash, as an external detector reports, has differed from ours for a while."""
        peer = self._detector.neighbour(node)
        return (
            [] if peer is None or self._left else self._run(self._census.compare(peer, their_hash, now, has_lasted=True), now)
        )

    def multicast(self, topic: str, payload: bytes, now: float, *, record_route: bool = False) -> list[Effect]:
        """Send ``payload`` to every reachable member, to be delivered there once.

        Raises:
            LocalProtocolError: The topic is empty or too long, the payload too large, or this node has left. Nothing was sent.
        """
        self._must_be_sendable(topic, payload)
        return self._run(self._overlay.send(topic, payload, now, record_route=record_route), now)

    def unicast(self, to: NodeId, topic: str, payload: bytes) -> list[Effect]:
        """Send ``payload`` to one member, once. If the member is unknown, down or has left, it is only counted.

        Raises:
            LocalProtocolError: As with :meth:`multicast`.
        """
        self._must_be_sendable(topic, payload)
        record = self._census.table.record(to)
        # Datagrams to a dead host wait for ARP in the send buffer, where they take the room of packets to live members.
        if record is None or self._census.members.is_gone(to):
            self._counters["unicast_dropped"] += 1
            return []
        return [Send(record.endpoint, (Unicast(topic, payload),))]

    def _must_be_sendable(self, topic: str, payload: bytes) -> None:
        if self._left:
            raise LocalProtocolError("this node has left the cluster")
        if not 0 < len(topic.encode()) <= TOPIC_MAX_BYTES:
            raise LocalProtocolError(f"a topic has 1 to {TOPIC_MAX_BYTES} bytes of UTF-8")
        if len(payload) > self._config.payload_max_bytes:
            raise LocalProtocolError(
                f"a payload of {len(payload)} bytes is above the limit of {self._config.payload_max_bytes}"
            )

    def update(
        self,
        now: float,
        *,
        tags: Mapping[str, str] | None = None,
        addresses: Sequence[str] | None = None,
        keys: Sequence[bytes] | None = None,
    ) -> list[Effect]:
        """Update this node's record; None leaves a field unchanged.

        Raises:
            LocalProtocolError: The tags are too large, or this node has left. Nothing was changed.
        """
        if self._left:
            raise LocalProtocolError("this node has left the cluster")
        me = self.me
        if tags is not None:
            size = sum(len(name.encode()) + len(value.encode()) for name, value in tags.items())
            if size > self._config.tags_max_bytes:
                raise LocalProtocolError(f"tags of {size} bytes are above the limit of {self._config.tags_max_bytes}")
            me = replace(me, tags=tuple(sorted(tags.items())))
        if addresses is not None:
            me = replace(me, addresses=tuple(addresses))
        if keys is not None:
            me = replace(me, keys=tuple(keys))
        if me == self.me:
            return []
        return self._run(self._census.publish(now, me), now)

    def move(self, endpoint: Endpoint, now: float) -> list[Effect]:
        """Go on at another endpoint."""
        return [] if self._left or endpoint == self.me.endpoint else self._begin_anew(self.me.epoch + 1, endpoint, now)

    def set_wall_offset(self, wall_offset: float, now: float) -> list[Effect]:
        """Follow the wall clock, which may have been set since the start."""
        step = wall_offset - self._census.wall_offset
        if self._left or (step < 0 and self._has_joined):  # a clock that goes wrong must not make us refuse our members
            return []
        self._census.wall_offset = wall_offset
        if self._has_joined or abs(step) <= self._config.clock_skew_max_seconds:
            return []
        # Our epoch came from the wrong clock. If it is ahead, every member ignores us; none has accepted it yet.
        epoch = int(now + wall_offset)
        if epoch == self.me.epoch:  # a rejoin has taken it already, and an epoch begins only once
            return []
        return self._begin_anew(epoch, self.me.endpoint, now)

    def rejoin(self, known_epoch: int, now: float) -> list[Effect]:
        """Internal. Take an epoch as a restart would, above ours and above the latest that the others know."""
        wall = int(now + self._census.wall_offset)
        return self._begin_anew(max(wall, self.me.epoch + 1, known_epoch + 1), self.me.endpoint, now)

    def _begin_anew(self, epoch: int, endpoint: Endpoint, now: float) -> list[Effect]:
        """Take another epoch. The links are made again, because the neighbours watch the old endpoint."""
        effects: list[Effect] = []
        for peer in self.active_view:
            effects += self._run(self._views.drop(peer.id, DisconnectReason.REPLACED, now), now)
        return effects + self._run(self._census.take_epoch(epoch, endpoint, now), now)

    def leave(self, now: float) -> list[Effect]:
        """Announce that this node leaves, and stop. A second call repeats the announcement, in case it was lost."""
        self._now = now
        if not self._left:
            self._left = True
            # Include the previous record, which may be unsent: peers report MemberLeft only for members that they saw alive.
            self._final_records = Records((self._census.table.own.encoded, self._census.goodbye()))
        bye = (self._final_records, Disconnect(DisconnectReason.LEAVING))
        return [Send(peer.endpoint, bye) for peer in self._views.active.peers()]

    # -- queries -------------------------------------------------------------------------------------------------------

    @property
    def me(self) -> Record:
        return self._census.me

    @property
    def active_view(self) -> tuple[Peer, ...]:
        """The neighbours."""
        return tuple(self._views.active.peers())

    @property
    def passive_view(self) -> tuple[Peer, ...]:
        """The spare contacts."""
        return tuple(self._views.passive)

    @property
    def reachable(self) -> frozenset[NodeId]:
        """The live members, including this node."""
        return self._census.alive()

    def members(self) -> dict[NodeId, Member]:
        """Every other member that was seen alive and is not yet forgotten."""
        return self._census.all()

    def is_alive(self, node: NodeId) -> bool:
        """Internal. Whether another member is alive."""
        return self._census.is_alive(node)

    def epoch_of(self, node: NodeId) -> int:
        """Internal. The epoch of a node's record; 0 if there is none."""
        record = self._census.table.record(node)
        return 0 if record is None else record.epoch

    def route_to(self, node: NodeId) -> tuple[NodeId, ...] | None:
        """The shortest path from this node to that one, both included; None when there is none."""
        return self._census.routes.path(node)

    @property
    def has_left(self) -> bool:
        return self._left

    @property
    def table_hash(self) -> int:
        """The 32-bit hash of all reachable records, as sent in heartbeats."""
        return self._census.table.hash

    @property
    def accuses(self) -> bool:
        """Whether we currently accuse any member. A message from that member withdraws the accusation."""
        return self._census.accuses

    def helpers(self, node: NodeId) -> list[Peer]:
        """The peers that can probe a neighbour for us, best first."""
        return self._census.watchers(node)

    def metrics(self) -> dict[str, int | float]:
        """Counters and gauges, as plain numbers."""
        return gather(self._detector, self._views, self._overlay, self._census, counters=self._counters, now=self._now)

    # -- incoming messages ---------------------------------------------------------------------------------------------

    def _from_neighbour(self, event: Received, now: float) -> list[Effect]:
        """Handle a datagram without an identity, which is usable only if we know its boot id."""
        effects: list[Effect] = []
        for message in event.messages:
            node = self._admission.neighbour(event.boot)
            if node is None:
                effects += self._from_former(event.boot, message, now)
                continue
            peer = self._neighbour(node)
            if type(message) is Heartbeat:
                steps = self._on_heartbeat(peer, message, now)
                if steps:  # hardly ever
                    effects += self._run(steps, now)
            else:
                steps = self._detector.heard(peer, now)
                effects += self._run([*steps, *self._dispatch(message, peer, event.boot, now)], now)
        return effects

    def _neighbour(self, node: NodeId) -> Peer:
        peer = self._detector.neighbour(node)
        assert peer is not None  # links and watches are made and ended together
        return peer

    def _on_heartbeat(self, peer: Peer, message: Heartbeat, now: float) -> list[Step]:
        return [*self._detector.heartbeat(peer.id, message, now), *self._census.compare(peer, message.table_hash, now)]

    def _from_former(self, boot: bytes, message: Message, now: float) -> list[Effect]:
        former = self._admission.former(boot)
        if former is None or type(message) is not Heartbeat:
            self._counters["messages_unknown_sender"] += 1
            return []
        return self._run(self._views.on_heartbeat_of_stranger(former, boot), now)

    def _dispatch(self, message: Message, sender: Peer, boot: bytes, now: float) -> list[Step]:  # noqa: C901, PLR0911, PLR0912
        match message:
            case Heartbeat():
                if self._detector.neighbour(sender.id) is None:
                    return self._views.on_heartbeat_of_stranger(sender, boot)
                return self._on_heartbeat(sender, message, now)
            case Records():
                return self._census.on_records(message.records, sender, now)
            case Probe():
                return [Send(sender.endpoint, (ProbeReply(message.number),))]
            case ProbeReply():
                return [*self._relays.on_reply(message, sender), *self._views.on_probe_reply(message, sender, now)]
            case IndirectProbe():
                return self._on_indirect_probe(message, sender, now)
            case IndirectReply():
                self._detector.heard_indirectly(message.target, message.number, now)
                return []
            case Join():
                return self._views.on_join(message, sender, boot, now)
            case JoinDenied():
                return self._views.on_join_denied(message, now)
            case ForwardJoin():
                return self._views.on_forward_join(message, sender, now)
            case Neighbor():
                return self._views.on_neighbor(message, sender, boot)
            case NeighborReply():
                return self._views.on_neighbor_reply(message, sender, boot, now)
            case Disconnect():
                return self._views.on_disconnect(message, sender, boot, now)
            case Shuffle():
                return self._views.on_shuffle(message, sender)
            case ShuffleReply():
                self._views.on_shuffle_reply(message)
                return []
            case TableSummary():
                return self._census.on_summary(message, sender)
            case TableDigest():
                return self._census.on_digest(message, sender, now)
            case RecordRequest():
                return self._census.on_request(message, sender)
            case Multicast():
                return self._overlay.on_packet(message, sender, now)
            case MulticastAnnounce():
                return self._overlay.on_announce(message, sender, now)
            case MulticastRequest():
                return self._overlay.on_request(message, sender)
            case Unicast():
                delivered = Delivered(PacketId(sender.id, sender.epoch, 0), message.topic, message.payload)
                return [Notify(delivered)]
            case _:
                assert_never(message)

    def _on_indirect_probe(self, message: IndirectProbe, sender: Peer, now: float) -> list[Step]:
        if message.target == self.me.id:
            return [Send(sender.endpoint, (IndirectReply(message.number, message.target),))]
        if self._detector.neighbour(message.target) is not None:
            return self._detector.asked(message, sender, now)
        record = self._census.table.record(message.target)
        if record is None:  # known members only, so that the cluster cannot be used as a port scanner
            self._counters["indirect_probes_refused"] += 1
            return []
        return self._relays.relay(message, sender, record.endpoint)

    # -- step routing --------------------------------------------------------------------------------------------------

    def _run(self, steps: Iterable[Step], now: float) -> list[Effect]:  # noqa: C901, PLR0912 - a table
        effects: list[Effect] = []
        waiting = list(steps)
        waiting.reverse()
        while waiting:
            step = waiting.pop()
            match step:
                case Send():
                    last = effects[-1] if effects else None
                    if isinstance(last, Send) and (last.to, last.identify) == (step.to, step.identify):
                        effects[-1] = replace(last, messages=last.messages + step.messages)
                    else:
                        effects.append(step)
                case Notify():
                    self._has_joined |= type(step.notification) is MemberUp
                    effects.append(step)
                case SetTimer():
                    self._timers.set(step.timer, step.due)
                case LinkMade():
                    waiting += reversed(self._link_made(step, now))
                case LinkLost():
                    waiting += reversed(self._link_lost(step, now))
                case LinkSilent():
                    waiting += reversed(self._views.drop(step.node, step.reason, now))
                case Accused():
                    waiting += reversed(self._detector.suspect(step.node, now))
                case UnaccusedLoss():
                    waiting += reversed(self._healing.knock(step.node, now))
                case ContactGone():
                    self._views.forget(step.node)
                case EpochChanged():
                    self._views.me = self._overlay.me = step.me
                    self._detector.introduce()
                case _:
                    assert_never(step)
        if self._view_changed:
            self._view_changed = False
            effects.append(Notify(ViewChanged(self.active_view)))
        return effects

    def _link_made(self, step: LinkMade, now: float) -> list[Step]:
        self._admission.linked(step.peer, step.boot)
        self._view_changed = True
        return [
            *self._detector.watch(step.peer, step.boot, step.interval, now),
            *self._census.link_made(step.peer, now, joined=step.joined),
            *self._overlay.neighbour_made(step.peer, now),
        ]

    def _link_lost(self, step: LinkLost, now: float) -> list[Step]:
        self._detector.unwatch(step.peer.id)
        self._admission.unlinked(step.peer)
        self._view_changed = True
        self._counters[f"links_lost_{step.reason.name.lower()}"] += 1
        if step.reason is DisconnectReason.FAILED:
            # If we are the accused, the others ignore our links until we publish again, so that must not be put off.
            self._census.members.end_forming()
        return self._census.link_lost(step.peer, now, accuse=step.accuse)

    # -- timers --------------------------------------------------------------------------------------------------------

    def _fresh(self, timer: Timer, due: float) -> float | None:
        return self._detector.fresh_deadline(timer, due) if type(timer) is DeadlineDue else due

    def _fire(self, timer: Timer, due: float, now: float) -> list[Step]:  # noqa: C901, PLR0911, PLR0912 - a table
        match timer:
            case HeartbeatDue():
                return self._detector.heartbeat_due(timer, due, now, self._census.table.hash)
            case DeadlineDue():
                return self._detector.deadline_due(timer, now)
            case FlushDue():
                return self._census.flush(now, self._detector.is_unsure)
            case PublishDue():
                return self._census.publish_deferred(now)
            case RefreshDue():
                return self._census.refresh(now)
            case DownDue() if self._detector.silence(now) > self._config.down_after_seconds:
                # All neighbours are silent, so this node may be the isolated one.
                return [SetTimer(timer, now + repeat_seconds(self._config.orphan_grace_seconds / 4))]
            case OrphanDue() | DownDue() | ReturnDue():
                return self._census.judge(timer, now)
            case RequestDue():
                return self._views.request_due(timer, now)
            case SearchDue():
                return self._views.search_due(now)
            case JoinDue():
                return self._views.join_due(now)
            case ShuffleDue():
                return self._views.shuffle_due(now)
            case HealDue():
                return self._healing.due(now)
            case AskDue():
                return self._healing.ask((), now)
            case ForgetDue():
                return self._census.forget(now)
            case AnnounceDue():
                return self._overlay.announce_due(timer, now)
            case MissingDue():
                return self._overlay.missing_due(now)
            case _:
                assert_never(timer)

    def _detect_stall(self, now: float) -> list[Effect]:
        self._now = now
        stall = self._config.stall_seconds
        if now - self._timers.earliest <= stall:
            return []
        late = now - max(self._timers.first(self._fresh), self._accounted)
        if late <= stall:
            return []
        self._accounted = now
        self._counters["stalls"] += 1
        self._timers.postpone(lambda timer: isinstance(timer, _FAILURE_TIMERS), late)
        self._detector.forgive(late, now)
        return [Notify(LocalStall(late))]
