"""Multicast along the origin's spanning tree, with lazy repair of losses.

Pure. Rules:

1. A packet is identified by (origin, epoch, number) and delivered at most once.
2. It is forwarded immediately to the node's children in the shortest-path tree rooted at the origin. Each node computes that
   tree from its own table, so it has holes while tables differ.
3. Its id is announced to the neighbours shortly afterwards, twice. A node that does not get an announced packet in time
   requests it from each announcer in turn. (This is the lazy push of Plumtree, Leitao, Pereira, Rodrigues, SRDS 2007. Plumtree
   also repairs its tree this way; ours follows the membership.)
4. A new neighbour is sent the ids of all kept packets, so a brief absence loses nothing.
"""

from collections import OrderedDict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from random import Random
from typing import Final

from pyminuteman.addresses import NodeId
from pyminuteman.membership.config import MembershipConfig
from pyminuteman.membership.effects import Delivered, Notify, Send
from pyminuteman.membership.messages import Multicast, MulticastAnnounce, MulticastRequest, PacketId, Peer
from pyminuteman.membership.protocol.steps import AnnounceDue, MissingDue, SetTimer, Step
from pyminuteman.membership.security.replay import ReplayWindow

_WINDOWS_MAX: Final = 65_536
_WINDOW_RETENTIONS: Final = 20
"""An origin's window is dropped after this many retention periods of silence. Only a node frozen all that time still has its
packets, and it expires them before announcing."""
_AWAITED_MAX: Final = 4096
_ASKED_AT_ONCE: Final = 64
_ROUTE_MAX: Final = 64
_REQUEST_ROUNDS_MAX: Final = 8
_PACKET_BYTES: Final = 256
"""Approximate overhead of a kept packet, so that empty ones are bounded too."""


class _OriginWindow(ReplayWindow):
    """Packet numbers seen from one (origin, epoch), and the time of the last. Numbers behind the window count as seen."""

    __slots__ = ("at",)
    span = 4096  # 136 packets a second over the default retention period

    def __init__(self, now: float) -> None:
        super().__init__()
        self.at = now


@dataclass(slots=True)
class Delivery:
    """A packet kept for retransmission, and the nodes known to have it."""

    packet: Multicast
    at: float
    known_by: dict[NodeId, None]


@dataclass(slots=True)
class _MissingPacket:
    announcers: list[NodeId]
    since: float
    rounds: int = 0


class MulticastOverlay:
    """A node's multicast state.

    ``neighbours()`` returns the active view, and ``children(origin)`` our children in that origin's tree. Packets carry our
    identity only if ``is_unsure(neighbour)``, that is, if the neighbour may not recognise our boot id.
    """

    def __init__(
        self,
        me: Peer,
        *,
        config: MembershipConfig,
        rng: Random,
        neighbours: Callable[[], dict[NodeId, Peer]],
        children: Callable[[NodeId], Sequence[NodeId]],
        is_unsure: Callable[[NodeId], bool],
    ) -> None:
        self.me = me
        self._config = config
        self._rng = rng
        self._neighbours = neighbours
        self._children = children
        self._is_unsure = is_unsure
        self._number = 0
        self._windows: OrderedDict[tuple[NodeId, int], _OriginWindow] = OrderedDict()
        self._kept: OrderedDict[PacketId, Delivery] = OrderedDict()
        self._kept_bytes = 0
        self._fresh: list[PacketId] = []
        self._again: list[PacketId] = []
        self._announcing = False
        self._awaited: OrderedDict[PacketId, _MissingPacket] = OrderedDict()
        self.duplicates = 0
        self.repaired = 0
        self.expired = 0
        self.unawaited = 0
        self.delivered = 0

    def send(self, topic: str, payload: bytes, now: float, *, record_route: bool) -> list[Step]:
        self._number += 1
        packet_id = PacketId(self.me.id, self.me.epoch, self._number)
        route = (self.me.id,) if record_route else None
        packet = Multicast(packet_id, topic, self._config.multicast_time_to_live, payload, route)
        self._see(packet_id, now)
        return self._pass_on(packet, packet, None, now)

    def on_packet(self, packet: Multicast, sender: Peer, now: float) -> list[Step]:
        if packet.id.origin == self.me.id or self._has_seen(packet.id):
            self.duplicates += 1
            kept = self._kept.get(packet.id)
            if kept is not None:
                kept.known_by[sender.id] = None
            return []
        self._see(packet.id, now)
        if self._awaited.pop(packet.id, None) is not None:
            self.repaired += 1
        self.delivered += 1
        delivered = Notify(Delivered(packet.id, packet.topic, packet.payload, packet.route))
        time_to_live = max(0, min(packet.time_to_live, self._config.multicast_time_to_live) - 1)
        route = packet.route
        if route is not None and len(route) < _ROUTE_MAX:
            route = (*route, self.me.id)
        onward = replace(packet, time_to_live=time_to_live, route=route)
        return [delivered, *self._pass_on(packet, onward, sender.id, now)]

    def on_announce(self, message: MulticastAnnounce, sender: Peer, now: float) -> list[Step]:
        steps: list[Step] = []
        for packet_id in message.ids:
            if self._has_seen(packet_id):
                kept = self._kept.get(packet_id)
                if kept is not None:
                    kept.known_by[sender.id] = None
                continue
            awaited = self._awaited.get(packet_id)
            if awaited is not None:
                if sender.id not in awaited.announcers:
                    awaited.announcers.append(sender.id)
                continue
            if len(self._awaited) >= _AWAITED_MAX:
                self.unawaited += 1
                continue
            self._awaited[packet_id] = _MissingPacket([sender.id], now)
            if len(self._awaited) == 1:
                steps.append(SetTimer(MissingDue(), now + self._config.multicast_request_seconds))
        return steps

    def on_request(self, message: MulticastRequest, sender: Peer) -> list[Step]:
        deliveries = [self._kept[packet_id] for packet_id in message.ids if packet_id in self._kept]
        for delivery in deliveries:
            delivery.known_by[sender.id] = None
        if not deliveries:
            return []
        return [Send(sender.endpoint, tuple(delivery.packet for delivery in deliveries))]

    def neighbour_made(self, peer: Peer, now: float) -> list[Step]:
        self._expire(now)
        ids = tuple(packet_id for packet_id, delivery in self._kept.items() if peer.id not in delivery.known_by)
        return [Send(peer.endpoint, (MulticastAnnounce(ids),))] if ids else []

    def announce_due(self, timer: AnnounceDue, now: float) -> list[Step]:
        ids = self._again if timer.again else self._fresh
        steps: list[Step] = []
        for node, peer in self._neighbours().items():
            news = tuple(
                packet_id for packet_id in ids if packet_id in self._kept and node not in self._kept[packet_id].known_by
            )
            if news:
                # Announcements are most of a small packet's cost, so the first omits our identity. The second has it, in case
                # the first was dropped for that.
                named = timer.again or self._is_unsure(node)
                steps.append(Send(peer.endpoint, (MulticastAnnounce(news),), identify=named))
        if timer.again:
            self._again = []
        else:
            self._announcing = False
            if not self._again:
                steps.append(SetTimer(AnnounceDue(again=True), now + 4 * self._config.multicast_request_seconds))
            self._again += self._fresh
            self._fresh = []
        self._expire(now)
        return steps

    def missing_due(self, now: float) -> list[Step]:
        """Request announced packets that have not arrived, rotating through their announcers."""
        neighbours = self._neighbours()
        asked: dict[NodeId, list[PacketId]] = {}
        timeout = self._config.multicast_request_seconds
        for packet_id, awaited in list(self._awaited.items()):
            if now - awaited.since < timeout / 2:
                continue
            announcers = [node for node in awaited.announcers if node in neighbours]
            if not announcers or awaited.rounds >= _REQUEST_ROUNDS_MAX:
                del self._awaited[packet_id]
                continue
            batch = asked.setdefault(announcers[(awaited.rounds + 1) % len(announcers)], [])
            if len(batch) < _ASKED_AT_ONCE:  # the others have their turn in the next round
                awaited.rounds += 1
                batch.append(packet_id)
        steps: list[Step] = [Send(neighbours[node].endpoint, (MulticastRequest(tuple(ids)),)) for node, ids in asked.items()]
        if self._awaited:
            steps.append(SetTimer(MissingDue(), now + timeout * (0.75 + self._rng.random() / 2)))
        return steps

    # -- internals -----------------------------------------------------------------------------------------------------

    def _pass_on(self, kept: Multicast, onward: Multicast, sender: NodeId | None, now: float) -> list[Step]:
        steps: list[Step] = []
        neighbours = self._neighbours()
        if onward.time_to_live > 0:
            for child in self._children(kept.id.origin):
                peer = neighbours.get(child)
                if peer is not None and child != sender:
                    # Our identity is a fifth of a small packet. A peer that drops the packet for lack of it requests it later.
                    steps.append(Send(peer.endpoint, (onward,), identify=self._is_unsure(child)))
        # Children get the announcement too, since the packet may be lost.
        known_by = {node: None for node in (sender, kept.id.origin) if node is not None}
        self._kept[kept.id] = Delivery(onward, now, known_by)
        self._kept_bytes += _PACKET_BYTES + len(kept.payload)
        self._expire(now)
        self._fresh.append(kept.id)
        if not self._announcing:
            self._announcing = True
            steps.append(SetTimer(AnnounceDue(again=False), now + self._config.multicast_announce_seconds))
        return steps

    def _expire(self, now: float) -> None:
        silent_since = now - _WINDOW_RETENTIONS * self._config.multicast_keep_seconds
        while self._windows and next(iter(self._windows.values())).at < silent_since:
            self._windows.popitem(last=False)
        while self._kept:
            packet_id, delivery = next(iter(self._kept.items()))
            if (
                delivery.at > now - self._config.multicast_keep_seconds
                and self._kept_bytes <= self._config.multicast_keep_bytes
            ):
                return
            del self._kept[packet_id]
            self._kept_bytes -= _PACKET_BYTES + len(delivery.packet.payload)
            self.expired += 1

    def _has_seen(self, packet_id: PacketId) -> bool:
        window = self._windows.get((packet_id.origin, packet_id.epoch))
        return window is not None and window.refusal(packet_id.number) is not None

    def _see(self, packet_id: PacketId, now: float) -> None:
        origin = packet_id.origin, packet_id.epoch
        window = self._windows.get(origin)
        if window is None:
            window = self._windows[origin] = _OriginWindow(now)
            if len(self._windows) > _WINDOWS_MAX:
                self._windows.popitem(last=False)
        window.at = now
        self._windows.move_to_end(origin)
        window.add(packet_id.number)
