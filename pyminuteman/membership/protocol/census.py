"""Cluster state derived from the records: members, their reachability and status, and our own record.

Pure. Combines the table, the link graph, member statuses and gossip. The rules for statuses are in
:mod:`pyminuteman.membership.protocol.members`.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from math import inf
from random import Random
from typing import Final

from pyminuteman.addresses import Endpoint, NodeId
from pyminuteman.membership.config import MembershipConfig, repeat_seconds
from pyminuteman.membership.effects import Conflict, EpochTaken, MemberStatus, MemberUpdated, Notify, Send
from pyminuteman.membership.errors import RemoteProtocolError
from pyminuteman.membership.messages import Message, Peer, Probe, RecordRequest, Records, TableDigest, TableSummary
from pyminuteman.membership.protocol.adjacency import AdjacencyTable, Change
from pyminuteman.membership.protocol.gossip import Gossip
from pyminuteman.membership.protocol.members import Member, Members
from pyminuteman.membership.protocol.routing import Reachability, Routes
from pyminuteman.membership.protocol.steps import (
    Accused,
    ContactGone,
    DownDue,
    EpochChanged,
    ForgetDue,
    OrphanDue,
    PublishDue,
    RefreshDue,
    ReturnDue,
    SetTimer,
    Step,
    UnaccusedLoss,
)
from pyminuteman.membership.protocol.views import ActiveView
from pyminuteman.membership.records import ACCUSED_MAX, EncodedRecord, MemberState, Record, Version

_ACCUSED_SECONDS: Final = 10.0
"""How long our record repeats an unrefuted accusation: long enough to reach every member."""
REFRESH_BATCH_SECONDS: Final = 0.002
"""How long a lost link waits for others before reachability is recomputed."""
_REFRESH_PER_MEMBER_SECONDS: Final = 20e-6
"""Recomputing reachability costs about 1 us a member, so this limits it to a twentieth of a core."""
LINKS_BATCH_SECONDS: Final = 1.0
"""How long a change of our links may wait for others while the cluster forms."""
_EPOCH_PAUSE_SECONDS: Final = 5.0
"""Minimum time between epoch bumps, or two processes sharing an id would outbid each other in a tight loop."""


class Census:
    """One node's view of all members, itself included. ``wall_offset`` is wall time minus ``now``, in seconds."""

    def __init__(
        self,
        me: Record,
        *,
        config: MembershipConfig,
        rng: Random,
        active: ActiveView,
        counters: Counter[str],
        wall_offset: float,
        gossip: Gossip | None = None,
    ) -> None:
        self._config = config
        self._rng = rng
        self._active = active
        self._counters = counters
        self.wall_offset = wall_offset
        self.table = AdjacencyTable(me, config)
        self.table.include(me.id)
        self.reach = Reachability(self.table)
        self.routes = Routes(self.table)
        self.members = Members(config, active, self._twins)
        self._gossip = gossip or Gossip(config)
        self._accused: dict[NodeId, tuple[Version, float]] = {}
        self._repair_at: dict[NodeId, float] = {}
        self._refreshed_at = -inf
        self._refresh_planned = False
        self._publish_planned = False
        self._compared_at = self._epoch_taken_at = self._republished_at = -inf
        self._names: dict[str, dict[NodeId, None]] = {me.name: {me.id: None}}
        self._all: dict[NodeId, Member] | None = None
        """The result of :meth:`all`, until a record is applied or a timer fires."""

    # -- queries -------------------------------------------------------------------------------------------------------

    @property
    def me(self) -> Record:
        return self.table.own.record

    def is_alive(self, node: NodeId) -> bool:
        status = self.members.status(node)
        return status is not None and status[0] is MemberStatus.ALIVE

    def alive(self) -> frozenset[NodeId]:
        return frozenset((self.table.me, *(node for node in self.table if self.is_alive(node))))

    def all(self) -> dict[NodeId, Member]:
        """Every other member that was seen alive and is not forgotten."""
        if self._all is None:
            self._all = {}
            for node in self.table:
                if (status := self.members.status(node)) is not None:
                    self._all[node] = Member(self.table.known(node), *status)
        return self._all.copy()

    def peers(self, nodes: Iterable[NodeId]) -> list[Peer]:
        """The addresses of these nodes, skipping unknown ones."""
        records = [self.table.record(node) for node in nodes]
        return [Peer(record.id, record.epoch, record.endpoint) for record in records if record is not None]

    def candidates(self, count: int) -> list[Peer]:
        nodes = [node for node in self.reach.nodes() if node != self.table.me and node not in self._active]
        return self.peers(self._rng.sample(nodes, min(count, len(nodes))))

    def watchers(self, node: NodeId) -> list[Peer]:
        """Candidates for an indirect probe of ``node``: its other neighbours first, then ours."""
        record = self.table.record(node)
        watchers = [other for other in record.neighbours if other != self.table.me and self.is_alive(other)] if record else []
        self._rng.shuffle(watchers)
        others = [peer.id for peer in self._active.peers(node, *watchers)]
        self._rng.shuffle(others)
        return self.peers([*watchers, *others])

    @property
    def accuses(self) -> bool:
        return bool(self._accused)

    def missing(self) -> list[NodeId]:
        """The unreachable members that are worth asking for a link: one for each endpoint that no reachable member has.

        A member that has taken such an endpoint would evict a neighbour to answer, and then be turned away.
        """
        lost = {peer.endpoint: peer.id for peer in self.peers(self.members.unreachable)}
        if lost:
            for node in self.reach.nodes():
                lost.pop(self.table.known(node).endpoint, None)
        return list(lost.values())

    def _twins(self, record: Record) -> list[Record]:
        namesakes = (self.table.record(node) for node in self._names.get(record.name, ()) if node != record.id)
        return [other for other in namesakes if other is not None and other.endpoint == record.endpoint]

    def has_member_at(self, endpoint: Endpoint) -> bool:
        return endpoint in self.endpoints()

    def endpoints(self) -> set[Endpoint]:
        """Those of the reachable members."""
        return {peer.endpoint for peer in self.peers(self.reach.nodes())}

    # -- incoming messages ---------------------------------------------------------------------------------------------

    def on_records(self, records: Iterable[EncodedRecord], sender: Peer, now: float) -> list[Step]:
        steps: list[Step] = []
        for encoded in records:
            try:
                steps += self._on_record(encoded, sender, now)
            except RemoteProtocolError:
                self._counters["records_refused"] += 1
        return steps

    def _on_record(self, encoded: EncodedRecord, sender: Peer, now: float) -> list[Step]:
        wall = now + self.wall_offset
        if encoded.id == self.table.me:
            if not self.table.supersedes_own(encoded):
                return []
            self.table.check(encoded, wall)
            return self._supersede(encoded, now)
        link = self._active.get(encoded.id)
        if link is not None and sender.id == encoded.id and encoded.epoch > link.peer.epoch:
            link = link._replace(peer=link.peer._replace(epoch=encoded.epoch))  # same process, new epoch
            self._active.add(link)
        if not self.table.is_newer(encoded):
            self._counters["records_known"] += 1
            self._gossip.mark_known(encoded, sender.id)
            if link is None or encoded.id in self.me.neighbours:
                return []
            return self._publish_links(now) if self._has_current_epoch(link.peer) else []
        change = self.table.offer(encoded, wall)
        self._counters["records_new"] += 1
        urgent = change.record.state is MemberState.LEFT or bool(_new_accusations(change))
        steps = [*self._gossip.add(encoded, sender.id, now, urgent=urgent), *self._apply(change, now)]
        if link is not None:
            if encoded.id not in self.me.neighbours:
                steps += self._publish_links(now)  # the link can be claimed now that its other end is known
            if sender.id != encoded.id and self._contradicts_link(change.record, link.peer):
                steps.append(Send(link.peer.endpoint, (Records((encoded,)),)))
        return steps

    def _contradicts_link(self, record: Record, neighbour: Peer) -> bool:
        """Whether a relayed record contradicts our link to its owner, who should then get a chance to refute it."""
        return record.state is MemberState.LEFT or record.epoch != neighbour.epoch or self.table.me not in record.neighbours

    def on_summary(self, summary: TableSummary, sender: Peer) -> list[Step]:
        digest = self.table.digest_of_difference(summary)
        return [Send(sender.endpoint, (digest,))] if digest.buckets else []

    def on_digest(self, digest: TableDigest, sender: Peer, now: float) -> list[Step]:
        steps: list[Step] = []
        wanted, newer = self.table.compare(digest)
        me = self.table.me
        # A peer that lists an older record of ours needs only the present one. One that lists none may have voided it.
        is_missing = any(encoded.id == me for encoded in newer) and all(known.id != me for known in digest.versions)
        if is_missing and now >= self._republished_at + self._config.repair_after_seconds:
            self._republished_at = now
            steps += self.publish(now, urgent=True)
            wanted, newer = self.table.compare(digest)
        for known in digest.versions:
            steps += self._prompt_if_void(known.id)  # the peer counts this node as reachable
        if wanted:
            steps.append(Send(sender.endpoint, (RecordRequest(tuple(wanted)),)))
        if newer:
            self._counters["records_repaired"] += len(newer)
            steps.append(Send(sender.endpoint, (Records(tuple(newer)),)))
        return steps

    def on_request(self, request: RecordRequest, sender: Peer) -> list[Step]:
        records = [entry.encoded for node in request.ids if (entry := self.table.get(node)) is not None]
        return [Send(sender.endpoint, (Records(tuple(records)),))] if records else []

    def compare(self, peer: Peer, their_hash: int, now: float, *, has_lasted: bool = False) -> list[Step]:
        """Start a table comparison once a neighbour's hash has differed from ours for a while, or at once if ``has_lasted``."""
        if their_hash == self.table.hash:
            self._repair_at.pop(peer.id, None)
            return []
        at = self._repair_at.setdefault(peer.id, now if has_lasted else now + self._config.repair_after_seconds)
        # One neighbour at a time: syncing with it usually brings us level with the others too.
        if now < max(at, self._compared_at + self._config.repair_after_seconds):
            return []
        self._compared_at = now
        self._repair_at[peer.id] = now + 4 * self._config.repair_after_seconds
        self._counters["repairs"] += 1
        return [Send(peer.endpoint, (self.table.summary(),))]

    # -- links ---------------------------------------------------------------------------------------------------------

    def link_made(self, peer: Peer, now: float, *, joined: bool) -> list[Step]:
        self._repair_at[peer.id] = now + self._config.repair_after_seconds / 3
        self.members.neighbours_changed(now)
        # The other end cannot claim the link before it has our record, so that goes at once and not with the next gossip.
        news = self.table.included_records() if joined else [self.table.own.encoded]
        messages: tuple[Message, ...] = (Records(tuple(news)),)
        if not joined and self.table.me < peer.id:
            # This may be the only link between two halves of a split cluster. The lower id starts the comparison.
            messages = (*messages, self.table.summary())
        published = self.heard_of(peer.id, now) if peer.id in self._accused else self._publish_links(now)
        return [Send(peer.endpoint, messages), *published, *self._prompt_if_void(peer.id)]

    def link_lost(self, peer: Peer, now: float, *, accuse: bool) -> list[Step]:
        """Publish the loss of a link; with ``accuse``, report the peer as failed in the link's epoch."""
        node = peer.id
        self._repair_at.pop(node, None)
        self.members.neighbours_changed(now)
        record = self.table.record(node)
        if record is None or record.epoch > peer.epoch:
            accuse = False  # unknown, so no link to it counts; or it has already restarted
        elif accuse:
            self._accused[node] = Version(node, record.epoch, record.version), now + _ACCUSED_SECONDS
            while len(self._accused) > ACCUSED_MAX:
                del self._accused[next(iter(self._accused))]
        return self.publish(now, urgent=True) if accuse else self._publish_links(now)

    def heard_of(self, node: NodeId, now: float) -> list[Step]:
        """Withdraw our accusation of a node that has proved to be alive."""
        return self.publish(now) if self._accused.pop(node, None) is not None else []

    def _prompt_if_void(self, node: NodeId) -> list[Step]:
        """If the node's record is void, prompt it to publish a new one: it may have been frozen and missed the accusation."""
        if not self.table.is_void(node):
            return []
        return [Send(self.table.known(node).endpoint, (self.table.digest_around(node),))]

    # -- our own record ------------------------------------------------------------------------------------------------

    def publish(self, now: float, me: Record | None = None, *, urgent: bool = False) -> list[Step]:
        """Publish the next version of our record, based on ``me`` if given, with the current links and accusations."""
        self._publish_planned = False
        previous = self.me
        me = previous if me is None else me
        self._accused = {
            node: (version, until)
            for node, (version, until) in self._accused.items()
            if until > now and self.table.stands(version)
        }
        record = replace(
            me,
            version=me.version + 1,
            neighbours=tuple(sorted(link.peer.id for link in self._active if self._has_current_epoch(link.peer))),
            accused=tuple(sorted(version for version, _ in self._accused.values())),
        )
        encoded = self.table.put(record)
        steps = self._gossip.add_own(encoded, now, urgent=urgent, members=len(self.table))
        return [*steps, *self._apply(Change(previous, record, was_void=False), now), *self._ask_for_missed_epochs()]

    def _ask_for_missed_epochs(self) -> list[Step]:
        """Ask the neighbours whose new epoch we know only from others. We cannot claim those links until they confirm it."""
        steps: list[Step] = []
        for peer in self._active.peers():
            record = self.table.record(peer.id)
            if record is not None and record.epoch > peer.epoch:
                steps.append(Send(peer.endpoint, (RecordRequest((peer.id,)),)))
        return steps

    def _publish_links(self, now: float) -> list[Step]:
        """Publish our links at once or, while the cluster forms, together with their next changes.

        Each join moves about a dozen links, and each version of a record reaches every member three or four times. Most
        of these links add a second path to a member that is reachable already, so nobody needs to hear of them soon.
        """
        if not self.members.is_forming(now) or self._hides_a_neighbour():
            return self.publish(now)
        if self._publish_planned:
            return []
        self._publish_planned = True
        return [SetTimer(PublishDue(), now + LINKS_BATCH_SECONDS)]

    def _hides_a_neighbour(self) -> bool:
        """Whether a neighbour is unreachable, and our record does not claim the link to it yet."""
        claimed = self.table.own.neighbours
        unreachable = (peer for peer in self._active.peers() if peer.id not in self.reach)
        return any(peer.id not in claimed and self._has_current_epoch(peer) for peer in unreachable)

    def publish_deferred(self, now: float) -> list[Step]:
        """Publish the changes of links that were put off, if there are any."""
        return self.publish(now) if self._publish_planned else []

    def goodbye(self) -> EncodedRecord:
        """Return our final record, in state LEFT. Idempotent."""
        me = self.me
        if me.state is not MemberState.LEFT:
            self.table.put(replace(me, version=me.version + 1, state=MemberState.LEFT, neighbours=(), accused=()))
        return self.table.own.encoded

    def correct(self, sender: Peer) -> list[Step]:
        """Send a peer that uses an outdated epoch the newer record we have under its id."""
        entry = self.table.get(sender.id)
        return [] if entry is None else [Send(sender.endpoint, (Records((entry.encoded,)),))]

    def flush(self, now: float, is_unsure: Callable[[NodeId], bool]) -> list[Step]:
        return self._gossip.flush(now, self._active.peers(), is_unsure)

    def _has_current_epoch(self, peer: Peer) -> bool:
        # Until the table has this epoch, others would read our claim as a link to the previous one, and revive its links.
        record = self.table.record(peer.id)
        return record is not None and record.epoch == peer.epoch

    def _supersede(self, encoded: EncodedRecord, now: float) -> list[Step]:
        """Supersede a record that another process published under our id."""
        me = self.me
        other = Record.decode(encoded)
        self._counters["outdone"] += 1
        if encoded.epoch == me.epoch and other.state is not MemberState.LEFT:
            return self.publish(now, replace(me, version=encoded.version), urgent=True)
        # Only a new epoch can supersede a later epoch or a LEFT record.
        if now < self._epoch_taken_at + _EPOCH_PAUSE_SECONDS:
            return []
        self._epoch_taken_at = now
        conflict = Conflict(me, other, "another process uses our id, or our state was lost")
        return [Notify(conflict), *self.take_epoch(encoded.epoch + 1, me.endpoint, now)]

    def take_epoch(self, epoch: int, endpoint: Endpoint, now: float) -> list[Step]:
        """Go on under another epoch, as if this node had been restarted at that endpoint."""
        me = replace(self.me, epoch=epoch, endpoint=endpoint, version=0)
        return [Notify(EpochTaken(epoch)), EpochChanged(Peer(me.id, epoch, endpoint)), *self.publish(now, me)]

    # -- applying a record ---------------------------------------------------------------------------------------------

    def _apply(self, change: Change, now: float) -> list[Step]:
        self._all = None
        steps: list[Step] = []
        previous, record = change.previous, change.record
        node = record.id
        if previous is not None and previous.epoch < record.epoch:
            self.members.returned(node)
        before = previous.neighbours if previous is not None and not change.was_void else ()
        if before != record.neighbours:
            self.routes.invalidate()
            for gained in self.reach.changed(node, before, record.neighbours):
                steps += self._on_path_found(gained, now)
            if self.reach.is_stale and not self._refresh_planned:
                self._refresh_planned = True
                pace = self._refreshed_at + len(self.table) * _REFRESH_PER_MEMBER_SECONDS
                steps.append(SetTimer(RefreshDue(), max(now + REFRESH_BATCH_SECONDS, pace)))
        if node != self.table.me:
            steps += self._apply_peer_record(previous, record, now)
        for accused in _new_accusations(change):
            steps += self._on_accusation(accused, record, now)
        return steps

    def _apply_peer_record(self, previous: Record | None, record: Record, now: float) -> list[Step]:
        node = record.id
        if record.state is MemberState.LEFT:
            self.table.exclude(node)
            return [ContactGone(node), *self.members.left(record, now)]
        steps: list[Step] = []
        if node in self.reach:
            steps += self._mark_reachable(node, now)  # a newer version or epoch confirms a pending return
        else:
            self.members.learned(node, now)
        news = previous is not None and (previous.epoch < record.epoch or _description(previous) != _description(record))
        if previous is not None and news and self.members.status(node) is not None:
            if previous.name != record.name:
                self._names.get(previous.name, {}).pop(node, None)
            if self.is_alive(node) or not self.members.has_live_twin(record):
                steps += [Notify(MemberUpdated(record, previous)), *self._note_name(record)]
        return steps

    def _on_accusation(self, accusation: Version, record: Record, now: float) -> list[Step]:
        if not self.table.stands(accusation):
            return []
        self.members.end_forming()  # after a failure, every link counts at once
        accused = accusation.id
        if accused == self.table.me:
            self._counters["refutations"] += 1
            return [Send(record.endpoint, (Probe(0),)), *self.publish(now, urgent=True)]
        steps: list[Step] = [] if record.id == self.table.me else [Accused(accused), *self.publish_deferred(now)]
        return [*steps, *self._apply_accusation(accused, now)] if record.id in self.reach else steps

    def _apply_accusation(self, accused: NodeId, now: float) -> list[Step]:
        """Apply a reachable member's accusation: if the accused is unreachable, skip its grace period."""
        record = self.table.record(accused)
        if accused in self.reach or record is None:
            return []
        self.table.void(accused)
        return [*self.members.accused(record, now), *self._admit_waiting(now)]

    def _mark_reachable(self, node: NodeId, now: float) -> list[Step]:
        record = self.table.known(node)  # never a LEFT record: that has no links, so it is unreachable
        self.table.include(node)
        steps = self.members.mark_reachable(record, now)
        if self.is_alive(node):
            steps += self._note_name(record)
        return [*steps, *self.heard_of(node, now)]

    def _on_path_found(self, node: NodeId, now: float) -> list[Step]:
        steps = self._mark_reachable(node, now)
        for accusation in self.table.known(node).accused:  # ignored while the accuser was unreachable
            if self.table.stands(accusation):
                steps += self._apply_accusation(accusation.id, now)
        return steps

    def _mark_unreachable(self, node: NodeId, now: float) -> list[Step]:
        record = self.table.known(node)
        self.table.exclude(node)
        accused = self._is_accused(node)
        if accused:
            self.table.void(node)
        return self.members.mark_unreachable(record, now, accused=accused)

    def _is_accused(self, node: NodeId) -> bool:
        return any(accuser in self.reach for accuser in self.table.accusers(node))

    def _note_name(self, record: Record) -> list[Step]:
        holders = self._names.setdefault(record.name, {})
        if record.id in holders:
            return []
        steps: list[Step] = []
        for holder in holders:
            other = self.table.record(holder)
            if other is not None and (holder == self.table.me or self.is_alive(holder)):
                steps.append(Notify(Conflict(record, other, f"both are called {record.name!r}")))
        holders[record.id] = None
        return steps

    # -- timers --------------------------------------------------------------------------------------------------------

    def refresh(self, now: float) -> list[Step]:
        self._all = None
        self._refreshed_at = now
        self._refresh_planned = False
        gained, lost = self.reach.refresh()
        steps: list[Step] = []
        for node in gained:
            steps += self._on_path_found(node, now)
        for node in lost:
            steps += self._mark_unreachable(node, now)
        steps += self._admit_waiting(now)
        if self._hides_a_neighbour():
            steps += self.publish_deferred(now)
        orphans = [node for node in self.members.unreachable if node in lost and not self._is_accused(node)]
        return [*steps, UnaccusedLoss(self._rng.choice(orphans))] if orphans else steps

    def judge(self, timer: OrphanDue | DownDue | ReturnDue, now: float) -> list[Step]:
        self._all = None
        record = self.table.record(timer.node)
        if record is None:
            return []
        return [*self.members.judge(timer, record, now), *self._admit_waiting(now)]

    def _admit_waiting(self, now: float) -> list[Step]:
        """Announce the members whose twin has gone since they arrived."""
        return [step for node in self.members.waiting for step in self._mark_reachable(node, now)]

    def forget(self, now: float) -> list[Step]:
        self._all = None
        steps: list[Step] = []
        for record in filter(None, map(self.table.record, self.members.to_forget(now))):
            self.reach.forget(record.id, record.neighbours)
            self._names.get(record.name, {}).pop(record.id, None)
            self.table.remove(record.id)
            self._gossip.forget(record.id)
            self.members.forget(record.id)
            steps.append(ContactGone(record.id))
        self._names = {name: holders for name, holders in self._names.items() if holders}
        return [*steps, SetTimer(ForgetDue(), now + repeat_seconds(self._config.forget_after_seconds / 10))]


def _description(record: Record) -> tuple[object, ...]:
    return record.name, record.endpoint, record.addresses, record.tags, record.keys, record.protocol


def _new_accusations(change: Change) -> Sequence[Version]:
    known = change.previous.accused if change.previous is not None else ()
    return [version for version in change.record.accused if version not in known]
