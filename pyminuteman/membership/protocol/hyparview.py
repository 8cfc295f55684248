"""The overlay: HyParView (Leitao, Pereira, Rodrigues, DSN 2007), with links that both ends agree on.

Pure. Invariants, by priority:

1. A node is never in its own views, and no node is in both of them. Neither view exceeds its size.
2. A link enters the active view only through an accepted request. A heartbeat from a non-neighbour is answered with Disconnect,
   so one-sided links do not last.
3. A node without neighbours is always accepted, evicting a random link if necessary.
4. While the active view has room, a search is scheduled. It may be brought forward but is never postponed.
5. A node without neighbours whose last request got no answer may be deaf. It probes a peer before it asks that peer for a link,
   so that it evicts nobody for a link that it cannot keep.

Differences from the paper:

- Requests and replies are numbered datagrams with a deadline, not TCP connections. A failed request is retried elsewhere.
- An evicted neighbour is referred to the newcomer instead of searching its passive view. One link becomes two, no node loses a
  link, and the newcomer fills its view in two round trips.
- The end of a join's walk *offers* a link, which the joiner takes if it has room. This keeps links symmetric (Lashup's are
  not).
- Joins are rate-limited, and rejected joiners are referred to other members (from Lashup).
- The member table, which HyParView does not have, refills an empty passive view.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from math import inf
from random import Random
from typing import Final

from pyminuteman.addresses import Endpoint, NodeId
from pyminuteman.membership.config import MembershipConfig, repeat_seconds
from pyminuteman.membership.effects import Send
from pyminuteman.membership.messages import (
    Disconnect,
    DisconnectReason,
    ForwardJoin,
    Join,
    JoinDenied,
    Message,
    Neighbor,
    NeighborReply,
    Peer,
    Priority,
    Probe,
    ProbeReply,
    Shuffle,
    ShuffleReply,
)
from pyminuteman.membership.protocol.steps import JoinDue, LinkLost, LinkMade, RequestDue, SearchDue, SetTimer, ShuffleDue, Step
from pyminuteman.membership.protocol.views import ActiveView, Link, PassiveView

_REPLY_PEERS: Final = 8
"""Members listed in a reply: enough to continue the search, few enough for one datagram."""
_REQUESTS_AT_ONCE: Final = 3
_REQUESTS_MAX: Final = 64
_RECALLS: Final = 5
"""Probes to the last neighbour after it fell silent, spread over the time for which a lost request is awaited."""
_HURRY_SECONDS: Final = 0.02
"""Pause after a refusal, to avoid a busy loop when every peer refuses."""


@dataclass(frozen=True, slots=True)
class Request:
    """A pending Join (``priority`` is None) or Neighbor request."""

    node: NodeId | None
    priority: Priority | None
    probed: Endpoint | None = None
    """Where the request is still to be sent, once the probe with its number is answered."""
    recalls: int = 0
    """For a probe to the last neighbour, how many are left, including this one."""
    sent_to: Endpoint | None = None


class HyParView:
    """A node's active and passive views, and the protocol that maintains them.

    ``candidates(n)`` samples reachable non-neighbours when the passive view is empty. ``doubtful(node)`` is true while the
    failure detector is confirming a neighbour; such neighbours are evicted first. ``is_replaced(peer)`` is true if
    another member has its endpoint now.
    """

    def __init__(
        self,
        me: Peer,
        *,
        config: MembershipConfig,
        rng: Random,
        candidates: Callable[[int], Sequence[Peer]],
        doubtful: Callable[[NodeId], bool],
        is_replaced: Callable[[Peer], bool] = lambda _: False,
    ) -> None:
        self._is_replaced = is_replaced
        self.me = me
        self._config = config
        self._rng = rng
        self._candidates = candidates
        self._doubtful = doubtful
        self.active = ActiveView(config.active_view_size)
        self.passive = PassiveView(config.passive_view_size, rng)
        self.contacts: tuple[Endpoint, ...] = ()
        self.answered: dict[Endpoint, NodeId] = {}
        """Who has last answered at each contact. That member may announce another endpoint."""
        self._requests: dict[int, Request] = {}
        self._number = 0
        self._search_at = inf
        self._search_pause = config.neighbor_retry_seconds
        self._failed_rounds = 0
        self._joins_allowed = inf  # the bucket starts full
        self._joins_at = 0.0
        self._shuffle_number = 0
        self._shuffle_sent: tuple[NodeId, ...] | None = None
        self._preferred: dict[NodeId, Peer] = {}
        self._may_be_deaf = False
        self.joins_denied = 0

    # -- starting ------------------------------------------------------------------------------------------------------

    def start(self, now: float, contacts: Sequence[Endpoint], known: Sequence[Peer]) -> list[Step]:
        self._take_contacts(contacts)
        for peer in known:
            self._remember(peer)
        shuffle = repeat_seconds(self._config.shuffle_interval_seconds) * (0.5 + self._rng.random())
        first_search = self._config.join_timeout_seconds if self.contacts else 0.0
        return [*self.join_due(now), SetTimer(ShuffleDue(), now + shuffle), *self._plan_search(now, first_search)]

    def meet(self, now: float, contacts: Sequence[Endpoint]) -> list[Step]:
        """Replace the contacts."""
        self._take_contacts(contacts)
        return self.join_due(now)

    def _take_contacts(self, contacts: Sequence[Endpoint]) -> None:
        self.contacts = tuple(contact for contact in dict.fromkeys(contacts) if contact != self.me.endpoint)
        self.answered = {contact: self.answered[contact] for contact in self.contacts if contact in self.answered}

    def join_due(self, now: float) -> list[Step]:
        """Ask a random contact, repeating until we have a neighbour. The search tries previously known members."""
        if len(self.active) or not (self.contacts or len(self.passive)):
            return []
        steps: list[Step] = []
        if self.contacts:
            steps += self._ask(self._rng.choice(self.contacts), None, None, now)
        pause = self._config.join_timeout_seconds * (1 + self._rng.random())
        return [*steps, SetTimer(JoinDue(), now + pause)]

    # -- joining -------------------------------------------------------------------------------------------------------

    def on_join(self, message: Join, sender: Peer, boot: bytes, now: float) -> list[Step]:
        if self.active.is_full and sender.id not in self.active and not self._join_allowed(now):
            self.joins_denied += 1
            return [Send(sender.endpoint, (JoinDenied(message.number, self._some_peers(sender.id)),))]
        steps = self._link(Link(sender, boot, self._config.heartbeat_interval_seconds), joined=True)
        forward = ForwardJoin(sender, self._config.active_random_walk_length)
        return [
            self._accept(message.number, sender),
            *steps,
            *(Send(peer.endpoint, (forward,)) for peer in self.active.peers(sender.id)),
        ]

    def on_join_denied(self, message: JoinDenied, now: float) -> list[Step]:
        request = self._requests.get(message.number)
        if request is None or request.priority is not None:
            return []
        del self._requests[message.number]
        for peer in message.peers:
            self._remember(peer)
        if len(self.active):
            return []
        others = [peer for peer in message.peers if peer.id != self.me.id and peer.endpoint not in self.contacts]
        return self._ask(self._rng.choice(others).endpoint, None, None, now) if others else []

    def on_forward_join(self, message: ForwardJoin, sender: Peer, now: float) -> list[Step]:
        joiner = message.joiner
        if joiner.id == self.me.id or joiner.id in self.active:
            return []
        onward = self.active.peers(sender.id, joiner.id)
        if message.time_to_live <= 0 or not onward:
            return self._ask(joiner.endpoint, joiner.id, Priority.WALK, now)
        if message.time_to_live == self._config.passive_random_walk_length:
            self._remember(joiner)
        following = ForwardJoin(joiner, min(message.time_to_live, self._config.active_random_walk_length) - 1)
        return [Send(self._rng.choice(onward).endpoint, (following,))]

    # -- neighbours ----------------------------------------------------------------------------------------------------

    def on_neighbor(self, message: Neighbor, sender: Peer, boot: bytes) -> list[Step]:
        """Handle a link request. One from a current neighbour replaces the old link, which it must have lost."""
        room = not self.active.is_full or sender.id in self.active
        if not room and message.priority is not Priority.HIGH:
            reply = NeighborReply(
                message.number, accepted=False, interval_ms=self._interval_ms, peers=self._some_peers(sender.id)
            )
            return [Send(sender.endpoint, (reply,))]
        return [
            self._accept(message.number, sender),
            *self._link(Link(sender, boot, message.interval_ms / 1000)),
        ]

    def on_neighbor_reply(self, message: NeighborReply, sender: Peer, boot: bytes, now: float) -> list[Step]:
        request = self._requests.get(message.number)
        if request is None or request.node not in (None, sender.id):
            # Late or unsolicited. A peer that accepted now has a one-sided link, so end it immediately.
            one_sided = message.accepted and sender.id not in self.active
            return [Send(sender.endpoint, (Disconnect(DisconnectReason.NOT_LINKED),))] if one_sided else []
        del self._requests[message.number]
        if request.sent_to is not None and request.sent_to in self.contacts:
            self.answered[request.sent_to] = sender.id
        for peer in message.peers:
            self._remember(peer)
        if not message.accepted:
            self.passive.remove(sender.id)  # it is full; others may not be
            hurry = self._failed_rounds == 0 or not len(self.active)
            return self._plan_search(now, _HURRY_SECONDS) if hurry else []
        if self.active.is_full and sender.id not in self.active and request.priority is Priority.LOW:
            return [Send(sender.endpoint, (Disconnect(DisconnectReason.FULL),))]
        self._failed_rounds = 0
        self._search_pause = self._config.neighbor_retry_seconds
        link = Link(sender, boot, message.interval_ms / 1000)
        if self.active.get(sender.id) == link:
            return []  # both have asked
        steps = self._link(link)
        return steps if self.active.is_full else [*steps, *self._plan_search(now)]  # after a success, keep searching

    def on_probe_reply(self, message: ProbeReply, sender: Peer, now: float) -> list[Step]:
        """Send the request that waited for this proof that we can hear."""
        request = self._requests.get(message.number)
        if request is None or request.probed is None:
            return []
        self._may_be_deaf = False
        if request.node not in (None, sender.id):  # another node has that endpoint now
            return []
        del self._requests[message.number]
        if request.recalls and len(self.active):
            return []
        return self._ask(request.probed, request.node, request.priority, now)

    def on_heartbeat_of_stranger(self, sender: Peer, boot: bytes) -> list[Step]:
        """Handle a heartbeat from a non-neighbour: either its acceptance or our Disconnect was lost."""
        if sender.id in self.active:
            return []  # from its previous process; a Disconnect would end the current link
        for number, request in self._requests.items():
            if request.node == sender.id and request.priority is not None and not self.active.is_full:
                del self._requests[number]
                return self._link(Link(sender, boot, self._config.heartbeat_interval_seconds))
        return [Send(sender.endpoint, (Disconnect(DisconnectReason.NOT_LINKED),))]

    def on_disconnect(self, message: Disconnect, sender: Peer, boot: bytes, now: float) -> list[Step]:
        link = self.active.get(sender.id)
        if link is None or link.boot != boot:
            return []
        self.active.remove(sender.id)
        steps: list[Step] = [LinkLost(link.peer, message.reason), *self._restart_search(now)]
        if message.reason is DisconnectReason.LEAVING:
            self.passive.remove(sender.id)
            return steps
        self._remember(link.peer)
        if message.reason in (DisconnectReason.FAILED, DisconnectReason.NOT_LINKED):
            # It is alive and has just lost a link too, so it is the best peer to ask.
            self._preferred[sender.id] = link.peer
        instead = message.instead
        if instead is not None:
            steps += self._ask(instead.endpoint, instead.id, Priority.LOW if len(self.active) else Priority.HIGH, now)
        return steps

    def drop(self, node: NodeId, reason: DisconnectReason, now: float) -> list[Step]:
        link = self.active.remove(node)
        if link is None:
            return []
        if reason is not DisconnectReason.FAILED:
            self._remember(link.peer)
        return [
            Send(link.peer.endpoint, (Disconnect(reason),)),
            LinkLost(link.peer, reason, accuse=reason is DisconnectReason.FAILED),
            *self._restart_search(now),
            *(self._recall(link.peer.endpoint, _RECALLS, now) if reason is DisconnectReason.FAILED else ()),
        ]

    def supersede(self, node: NodeId, now: float) -> list[Step]:
        """Drop the link to a neighbour that has restarted with a new epoch."""
        link = self.active.remove(node)
        return [] if link is None else [LinkLost(link.peer, DisconnectReason.REPLACED), *self._restart_search(now)]

    def heal(self, peer: Peer, now: float) -> list[Step]:
        """Ask an unreachable member for a link, to heal a partition."""
        return self._ask(peer.endpoint, peer.id, Priority.HIGH, now)

    def call(self, peer: Peer, now: float) -> list[Step]:
        """Like :meth:`heal`, once a probe has shown who is there. Without a key, another cluster's node would accept a link."""
        return self._ask(peer.endpoint, peer.id, Priority.HIGH, now, probes_first=True)

    def knock(self, contact: Endpoint, now: float) -> list[Step]:
        """Send a join to a contact that is not a member: it may belong to a separate cluster."""
        return self._ask(contact, None, None, now)

    # -- timers --------------------------------------------------------------------------------------------------------

    def request_due(self, timer: RequestDue, now: float) -> list[Step]:
        request = self._requests.pop(timer.number, None)
        if request is None:
            return []
        if request.recalls and request.probed is not None:
            return self._recall(request.probed, request.recalls - 1, now)
        self._may_be_deaf = True
        if request.node is not None:
            self.passive.remove(request.node)
            self._preferred.pop(request.node, None)
        if request.priority is None:
            return []
        return self._plan_search(now, 0.0) if not len(self.active) else []

    def search_due(self, now: float) -> list[Step]:
        """Request links while there is room. Each unsuccessful search doubles the pause."""
        self._search_at = inf
        waiting = {request.node for request in self._requests.values() if request.node is not None}
        healthy = sum(1 for link in self.active if not self._doubtful(link.peer.id))
        room = self.active.capacity - healthy - len(waiting)
        if room <= 0:
            return self._plan_search(now) if healthy < self.active.capacity else []
        asked = self._choose(min(room, _REQUESTS_AT_ONCE), waiting)
        # Below half capacity, the first request may evict a link; the others need a free slot.
        priority = Priority.HIGH if 2 * healthy < self.active.capacity else Priority.LOW
        steps: list[Step] = []
        for peer in asked:
            if self._is_replaced(peer):  # its successor would accept, and be turned away
                self.forget(peer.id)
                continue
            steps += self._ask(peer.endpoint, peer.id, priority, now)
            priority = Priority.LOW
        self._failed_rounds += 1
        return [*steps, *self._plan_search(now)]

    def shuffle_due(self, now: float) -> list[Step]:
        pause = repeat_seconds(self._config.shuffle_interval_seconds) * (0.5 + self._rng.random())
        again = SetTimer(ShuffleDue(), now + pause)
        neighbours = self.active.peers()
        if not neighbours:
            return [again]
        config = self._config
        chosen = self._rng.sample(neighbours, min(config.shuffle_active_size, len(neighbours)))
        spare = self.passive.sample(config.shuffle_passive_size)
        self._shuffle_number += 1
        self._shuffle_sent = tuple(peer.id for peer in spare)
        shuffle = Shuffle(self.me, self._shuffle_number, config.shuffle_time_to_live, (*chosen, *spare))
        return [Send(self._rng.choice(neighbours).endpoint, (shuffle,)), again]

    def on_shuffle(self, message: Shuffle, sender: Peer) -> list[Step]:
        if message.origin.id == self.me.id:
            return []
        onward = self.active.peers(sender.id, message.origin.id)
        time_to_live = min(message.time_to_live, self._config.shuffle_time_to_live) - 1
        if time_to_live > 0 and onward:
            following = Shuffle(message.origin, message.number, time_to_live, message.peers)
            return [Send(self._rng.choice(onward).endpoint, (following,))]
        mine = self.passive.sample(len(message.peers), [message.origin.id])
        for peer in (*message.peers, message.origin):
            self._remember(peer)
        return [Send(message.origin.endpoint, (ShuffleReply(message.number, tuple(mine)),))]

    def on_shuffle_reply(self, message: ShuffleReply) -> None:
        """Add the received contacts, first evicting those that we sent."""
        if message.number != self._shuffle_number or self._shuffle_sent is None:
            return
        gone = iter(self._shuffle_sent)
        self._shuffle_sent = None
        for peer in message.peers:
            if len(self.passive) >= self.passive.capacity:
                self.passive.remove(next(gone, peer.id))
            self._remember(peer)

    def forget(self, node: NodeId) -> None:
        self.passive.remove(node)
        self._preferred.pop(node, None)

    # -- internals -----------------------------------------------------------------------------------------------------

    @property
    def _interval_ms(self) -> int:
        return max(1, round(self._config.heartbeat_interval_seconds * 1000))

    def _accept(self, number: int, sender: Peer) -> Send:
        reply = NeighborReply(number, accepted=True, interval_ms=self._interval_ms, peers=self._some_peers(sender.id))
        return Send(sender.endpoint, (reply,))

    def _link(self, link: Link, *, joined: bool = False) -> list[Step]:
        node = link.peer.id
        if node == self.me.id:
            return []
        self._may_be_deaf = False
        steps: list[Step] = []
        known = self.active.get(node)
        if known is None and self.active.is_full:
            steps += self._evict(link.peer)
        elif known is not None:
            steps.append(LinkLost(known.peer, DisconnectReason.REPLACED))
        self.passive.remove(node)
        self._preferred.pop(node, None)
        self.active.add(link)
        assert node not in self.passive, "no node is in both views"
        return [*steps, LinkMade(link.peer, link.boot, link.interval, joined)]

    def _evict(self, newcomer: Peer) -> list[Step]:
        neighbours = self.active.peers()
        doubtful = [peer for peer in neighbours if self._doubtful(peer.id)]
        evicted = self._rng.choice(doubtful or neighbours)
        self.active.remove(evicted.id)
        self._remember(evicted)
        # Evict a silent peer as failed, since we may be its last neighbour. If it is alive, it will refute.
        reason = DisconnectReason.FAILED if doubtful else DisconnectReason.REPLACED
        return [
            Send(evicted.endpoint, (Disconnect(reason, instead=newcomer),)),
            LinkLost(evicted, reason, accuse=bool(doubtful)),
        ]

    def _remember(self, peer: Peer) -> None:
        if peer.id != self.me.id and peer.id not in self.active:
            self.passive.add(peer)

    def _some_peers(self, *exclude: NodeId) -> tuple[Peer, ...]:
        peers = self.active.peers(*exclude)
        chosen = self._rng.sample(peers, min(_REPLY_PEERS // 2, len(peers)))
        return (*chosen, *self.passive.sample(_REPLY_PEERS - len(chosen), exclude))

    def _choose(self, count: int, waiting: set[NodeId]) -> list[Peer]:
        chosen = [peer for node, peer in self._preferred.items() if node not in waiting and node not in self.active][:count]
        self._preferred = {}
        exclude = {*waiting, *(peer.id for peer in chosen)}
        chosen += self.passive.sample(count - len(chosen), exclude)
        if len(chosen) < count:
            exclude.update(peer.id for peer in chosen)
            others = [peer for peer in self._candidates(count + len(exclude)) if peer.id not in exclude]
            chosen += others[: count - len(chosen)]
        return chosen

    def _ask(
        self, endpoint: Endpoint, node: NodeId | None, priority: Priority | None, now: float, *, probes_first: bool = False
    ) -> list[Step]:
        if node == self.me.id or (node is not None and node in self.active) or len(self._requests) >= _REQUESTS_MAX:
            return []
        if node is not None and any(request.node == node for request in self._requests.values()):
            return []
        self._number += 1
        self._requests[self._number] = Request(node, priority, sent_to=endpoint)
        config = self._config
        message: Message
        if priority is None:
            message, timeout = Join(self._number), config.join_timeout_seconds
        else:
            message, timeout = Neighbor(self._number, priority, self._interval_ms), config.neighbor_timeout_seconds
        doubts_hearing = self._may_be_deaf and not len(self.active)
        if probes_first or doubts_hearing:
            self._requests[self._number] = Request(node, priority, probed=endpoint)
            message = Probe(self._number)
        return [Send(endpoint, (message,)), SetTimer(RequestDue(self._number), now + timeout)]

    def _recall(self, endpoint: Endpoint, recalls: int, now: float) -> list[Step]:
        """Probe the last neighbour. After a short cut, we would be marked down before our lost requests time out."""
        if len(self.active) or not recalls or len(self._requests) >= _REQUESTS_MAX:
            return []
        self._number += 1
        # It names no node, because a lost request to the same node would hold it back.
        self._requests[self._number] = Request(None, Priority.HIGH, probed=endpoint, recalls=recalls)
        due = now + self._config.neighbor_timeout_seconds / _RECALLS
        return [Send(endpoint, (Probe(self._number),)), SetTimer(RequestDue(self._number), due)]

    def _restart_search(self, now: float) -> list[Step]:
        self._search_pause = self._config.neighbor_retry_seconds
        self._failed_rounds = 0
        # With enough links left, wait briefly so that failure reports go out first.
        few = 2 * len(self.active) < self.active.capacity
        steps = self._plan_search(now, 0.0 if few else self._search_pause * (0.5 + self._rng.random()))
        return steps if len(self.active) else [*steps, SetTimer(JoinDue(), now + self._config.join_timeout_seconds)]

    def _plan_search(self, now: float, pause: float | None = None) -> list[Step]:
        if pause is None:
            pause = repeat_seconds(self._search_pause) * (0.75 + self._rng.random() / 2)
            self._search_pause = min(self._config.neighbor_retry_max_seconds, repeat_seconds(self._search_pause) * 2)
        if now + pause >= self._search_at:
            return []
        self._search_at = now + pause
        return [SetTimer(SearchDue(), self._search_at)]

    def _join_allowed(self, now: float) -> bool:
        rate = self._config.join_rate_per_second
        burst = max(1.0, rate)  # a smaller bucket would never hold a whole join
        self._joins_allowed = min(burst, self._joins_allowed + (now - self._joins_at) * rate)
        self._joins_at = now
        if self._joins_allowed < 1:
            return False
        self._joins_allowed -= 1
        return True
