"""Anti-entropy: finds the differences between two replicas, and sends only those. Pure.

No step waits for a reply; the next comparison makes up for any loss. Between initiator A and neighbour B:

1. A sends **Summary**, the root hashes, about 20 bytes. If they match, B replies **Same** and the exchange ends.
2. B sends **Buckets**: 64 hashes of own entries and 64 of shared values.
3. A sends **Rows**: versions and hashes in the buckets that differ.
4. B sends the **LogPart** and **States** that A lacks, and a **Want** for what B lacks.
5. A answers the Want.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, assert_never

from pyminuteman.addresses import NodeId
from pyminuteman.kv.gossip.messages import (
    Buckets,
    LogPart,
    LogWant,
    Message,
    Rows,
    Same,
    SharedState,
    States,
    Summary,
    Want,
)
from pyminuteman.kv.gossip.owner_liveness import OwnerLiveness
from pyminuteman.kv.gossip.owners import OwnerTable, Refusal
from pyminuteman.kv.gossip.shared import SharedTable

PART_BYTES: Final = 48 * 1024
"""Approximate bytes of keys and values per message. Each is processed without yielding, which delays all other tasks."""
READY: Final = 2
_ANSWER_BYTES: Final = 16 * 1024 * 1024
"""Reply budget between refills. The excess is left to the next comparison."""
_ASKED_SECONDS: Final = 2.0
"""How long to wait for a requested log before asking another neighbour."""


@dataclass(frozen=True, slots=True)
class Broadcast:
    """A message to multicast to all replicas."""

    message: LogPart | States


@dataclass(frozen=True, slots=True)
class SendTo:
    """A message to send to one replica."""

    to: NodeId
    message: Message


Output = Broadcast | SendTo


class Replication:
    """The handler of messages from other replicas. It never accepts or requests the log of ``me``."""

    def __init__(
        self, me: NodeId, owners: OwnerTable, shared: SharedTable, liveness: OwnerLiveness, counters: Counter[str]
    ) -> None:
        self._me = me
        self._owners = owners
        self._shared = shared
        self._liveness = liveness
        self._counters = counters
        self._asked: dict[NodeId, float] = {}
        self._budget = _ANSWER_BYTES
        self.sync_progress = 0
        """Progress of the initial sync. It reaches :data:`READY` after one comparison without differences, or after two with
        differences: the first one's repairs are in transit during the second."""
        self.needs_repair = False
        """Whether something is known to be missing; the caller resets it."""
        self.has_lost = False
        """The caller sets it if the file was lost. It ends when our shared values equal those of a node that has lost none."""

    def refill(self, now: float) -> None:
        """Reset the reply budget and expire pending requests. Called once a second."""
        self._budget = _ANSWER_BYTES
        self._asked = {owner: until for owner, until in self._asked.items() if until > now}

    def summary(self) -> Summary:
        return Summary(self._owners.hashes.root, self._shared.hashes.root, self.has_lost)

    def handle(self, message: Message, sender: NodeId, now: float, wall: float) -> list[Output]:  # noqa: PLR0911 - a table
        match message:
            case LogPart():
                self._take(message, now)
                return []
            case States():
                for key, state in message.states:
                    self._shared.receive(key, state, wall)
                return []
            case Summary():
                return [SendTo(sender, self._compare(message))]
            case Same():
                self.sync_progress = READY
                self.has_lost &= message.has_lost
                return []
            case Buckets():
                return self._on_buckets(message, sender)
            case Rows():
                return self._on_rows(message, sender, now)
            case Want():
                return self._answer(message.own, message.shared, sender)
            case _:
                assert_never(message)

    def _take(self, part: LogPart, now: float) -> None:
        if part.owner == self._me:
            return
        if not self._liveness.counts(part.owner, part.epoch, now):
            self._counters["parts_of_unknown_lives"] += 1
            self.needs_repair = True
            return
        try:
            self.needs_repair |= not self._owners.receive(part)
        except Refusal:
            self._counters["parts_refused"] += 1
            return
        if part.high == part.final:
            self._asked.pop(part.owner, None)

    def _compare(self, theirs: Summary) -> Message:
        mine = self.summary()
        if mine.shared == theirs.shared:
            self.has_lost &= theirs.has_lost
        if (mine.own, mine.shared) == (theirs.own, theirs.shared):
            self.sync_progress = READY
            return Same(self.has_lost)
        self._counters["comparisons_differing"] += 1
        return Buckets(self._owners.hashes.summary, self._shared.hashes.summary, self.has_lost)

    def _on_buckets(self, theirs: Buckets, sender: NodeId) -> list[Output]:
        own = self._owners.hashes.differing(theirs.own)
        shared = self._shared.hashes.differing(theirs.shared)
        self.sync_progress += 1
        if not shared:
            self.has_lost &= theirs.has_lost
        if not own and not shared:
            return []
        self.needs_repair = True
        return [SendTo(sender, Rows(own, self._owners.rows(own), shared, self._shared.rows(shared)))]

    def _on_rows(self, theirs: Rows, sender: NodeId, now: float) -> list[Output]:
        mine = {row.owner: row for row in self._owners.rows(theirs.own_buckets)}
        give, want = [], []
        for row in theirs.own:
            ours = mine.pop(row.owner, None)
            if ours is not None and (ours.epoch, ours.version) > (row.epoch, row.version):
                give.append(LogWant(row.owner, row.epoch, row.version))
                continue
            wanted = self._owners.wanted(row)
            if wanted is not None and self._may_ask(wanted, now):
                want.append(wanted)
        give += [LogWant(owner, 0, 0) for owner in mine]
        differing = {row.key for row in theirs.shared if self._shared.differs(row)}
        named = {row.key for row in theirs.shared}
        only_here = [row.key for row in self._shared.rows(theirs.shared_buckets) if row.key not in named]
        outputs = self._answer(give, [*sorted(differing), *only_here], sender)
        if want or differing:
            outputs.append(SendTo(sender, Want(tuple(want), tuple(sorted(differing)))))
        return outputs

    def _may_ask(self, want: LogWant, now: float) -> bool:
        if want.owner == self._me or not self._liveness.counts(want.owner, want.epoch, now) or want.owner in self._asked:
            return False
        self._asked[want.owner] = now + _ASKED_SECONDS
        return True

    def _answer(self, own: Iterable[LogWant], shared: Iterable[bytes], sender: NodeId) -> list[Output]:
        outputs: list[Output] = []
        for want in own:
            if want.owner == sender:
                continue
            if self._budget <= 0:  # cutting the other logs into parts would block the loop for nothing
                self._counters["answers_cut"] += 1
                break
            parts = self._owners.missing(want, part_bytes=PART_BYTES)
            outputs.extend(SendTo(sender, part) for part in parts if self._spend(_size(part)))
        batch: list[SharedState] = []
        size = 0
        for state in self._shared.named(shared):
            batch.append(state)
            size += self._shared.size(state.key)
            if size >= PART_BYTES:
                outputs += self._states(batch, size, sender)
                batch, size = [], 0
        return outputs + (self._states(batch, size, sender) if batch else [])

    def _states(self, batch: list[SharedState], size: int, sender: NodeId) -> list[Output]:
        return [SendTo(sender, States(tuple(batch)))] if self._spend(size) else []

    def _spend(self, size: int) -> bool:
        if self._budget <= 0:
            self._counters["answers_cut"] += 1
            return False
        self._budget -= size + 64
        return True


def _size(part: LogPart) -> int:
    return sum(change.size for change in part.changes)
