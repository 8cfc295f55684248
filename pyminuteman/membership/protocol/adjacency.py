"""The adjacency table: the newest record of each member, with its epoch and neighbours.

Pure. Invariants:

1. Only the owner raises a record's version. A node that sees a newer record of itself publishes a higher one.
2. Epochs are wall-clock seconds. One far ahead of our clock is rejected, because it would lock its owner out.
3. The links claimed by a failed node are void until it publishes again. Nodes that died together still list each other, so one
   of them returning would otherwise revive the rest. A live node has a newer version by then (it lost a link, or refuted); one
   that was frozen is prompted to publish by :meth:`digest_around`.

The table's hash is the sum of the hashes of its *reachable* records. A sum can be updated incrementally, and dead records,
which nodes forget at different times, do not make tables differ.
"""

from collections.abc import Container, Iterable, Iterator
from typing import Final, NamedTuple

from pyminuteman.addresses import NodeId
from pyminuteman.membership.config import MembershipConfig
from pyminuteman.membership.errors import RemoteProtocolError
from pyminuteman.membership.messages import TableDigest, TableSummary
from pyminuteman.membership.records import EncodedRecord, Record, Version, bucket_of

_HASH_MASK: Final = 0xFFFF_FFFF
_BUCKETS_MIN: Final = 16
_BUCKETS_MAX: Final = 256
_RECORDS_PER_BUCKET: Final = 8
_VERSION_STEP_MAX: Final = 1 << 20
"""Largest version jump within an epoch: 17 minutes at a thousand changes a second."""
_VERSION_MAX: Final = 1 << 40


class Entry(NamedTuple):
    """A record in both decoded and wire form."""

    record: Record
    encoded: EncodedRecord
    neighbours: frozenset[NodeId]
    hash: int


class Change(NamedTuple):
    """A table update: the previous record (None for a new member), the new one, and whether the previous one was void."""

    previous: Record | None
    record: Record
    was_void: bool


def bucket_count_for(size: int) -> int:
    """The bucket count for ``size`` records: a power of two from 16 to 256, about eight records each."""
    count = _BUCKETS_MIN
    while count < _BUCKETS_MAX and count * _RECORDS_PER_BUCKET < size:
        count *= 2
    return count


class AdjacencyTable:
    """The newest record of every known member."""

    def __init__(self, me: Record, config: MembershipConfig) -> None:
        self._config = config
        self._entries: dict[NodeId, Entry] = {}
        self._accusers: dict[NodeId, dict[NodeId, tuple[int, int]]] = {}
        self._included: dict[NodeId, int] = {}
        self._void: dict[NodeId, None] = {}
        self._sum = 0
        self.me = me.id
        self.dropped = 0
        self.put(me)

    def __len__(self) -> int:
        return len(self._entries)

    def __contains__(self, node: NodeId) -> bool:
        return node in self._entries

    def __iter__(self) -> Iterator[NodeId]:
        return iter(self._entries)

    def get(self, node: NodeId) -> Entry | None:
        return self._entries.get(node)

    @property
    def own(self) -> Entry:
        return self._entries[self.me]

    def record(self, node: NodeId) -> Record | None:
        entry = self._entries.get(node)
        return None if entry is None else entry.record

    def known(self, node: NodeId) -> Record:
        """The record of a node that must be in the table, such as any reachable one."""
        return self._entries[node].record

    # -- updates -------------------------------------------------------------------------------------------------------

    def is_newer(self, encoded: EncodedRecord) -> bool:
        """Compare versions without decoding, since most gossip is already known."""
        entry = self._entries.get(encoded.id)
        return entry is None or (encoded.epoch, encoded.version) > (entry.encoded.epoch, entry.encoded.version)

    def supersedes_own(self, encoded: EncodedRecord) -> bool:
        mine = self._entries[self.me].encoded
        return encoded.id == self.me and encoded != mine and (encoded.epoch, encoded.version) >= (mine.epoch, mine.version)

    def offer(self, encoded: EncodedRecord, wall: float) -> Change:
        """Store a record that passed :meth:`is_newer`. ``wall`` is the wall-clock time in seconds.

        Raises:
            RemoteProtocolError: It is malformed or fails :meth:`check`, or the table is full. Nothing was changed.
        """
        entry = self._entries.get(encoded.id)
        self.check(encoded, wall)
        if entry is None and len(self._entries) >= self._config.members_max:
            self.dropped += 1
            raise RemoteProtocolError(f"the table is full ({self._config.members_max} members)")
        record = Record.decode(encoded)
        was_void = encoded.id in self._void
        self._put(record, encoded)
        return Change(None if entry is None else entry.record, record, was_void)

    def check(self, encoded: EncodedRecord, wall: float) -> None:
        if encoded.epoch > wall + self._config.clock_skew_max_seconds:
            raise RemoteProtocolError(f"epoch {encoded.epoch} of {encoded.id.short} is far ahead of our clock")
        entry = self._entries.get(encoded.id)
        known = entry.encoded.version if entry is not None and entry.encoded.epoch == encoded.epoch else 0
        max_version = _VERSION_MAX if entry is None else known + _VERSION_STEP_MAX
        if encoded.version > max_version:
            raise RemoteProtocolError(f"version {encoded.version} of {encoded.id.short} jumps")

    def put(self, record: Record) -> EncodedRecord:
        encoded = record.encode()
        self._put(record, encoded)
        return encoded

    def remove(self, node: NodeId) -> None:
        entry = self._entries.pop(node, None)
        if entry is None:
            return
        self.exclude(node)
        self._void.pop(node, None)
        self._drop_accusations(entry.record)

    def _put(self, record: Record, encoded: EncodedRecord) -> None:
        previous = self._entries.get(record.id)
        assert previous is None or record.id == self.me or encoded[1:3] > previous.encoded[1:3], (
            "the newest wins, by epoch and version"
        )
        assert record.id == encoded.id, "a record is stored under its owner's id"
        entry = Entry(record, encoded, frozenset(record.neighbours), encoded.hash)
        self._entries[record.id] = entry
        assert len(self._entries) <= self._config.members_max, "the table is bounded"
        self._void.pop(record.id, None)
        if record.id in self._included:
            self._sum += entry.hash - self._included[record.id]
            self._included[record.id] = entry.hash
        assert self._included or not self._sum, "only reachable records count in the hash"
        if previous is not None:
            self._drop_accusations(previous.record)
        for accused, epoch, version in record.accused:
            self._accusers.setdefault(accused, {})[record.id] = epoch, version

    def _drop_accusations(self, former: Record) -> None:
        for accused, _, _ in former.accused:
            accusers = self._accusers[accused]
            del accusers[former.id]
            if not accusers:
                del self._accusers[accused]

    # -- the graph -----------------------------------------------------------------------------------------------------

    def void(self, node: NodeId) -> None:
        """Ignore the links of a failed, unreachable node until it publishes a newer record."""
        if node in self._entries:
            self._void[node] = None

    def is_void(self, node: NodeId) -> bool:
        return node in self._void

    def are_linked(self, first: NodeId, second: NodeId) -> bool:
        """Whether both ends claim the link."""
        if first in self._void or second in self._void:
            return False
        one, other = self._entries.get(first), self._entries.get(second)
        return one is not None and other is not None and second in one.neighbours and first in other.neighbours

    def linked_neighbours(self, node: NodeId, without: Container[NodeId] = ()) -> list[NodeId]:
        """The node's neighbours that also list it, sorted by id. Those in ``without`` are skipped before any lookup."""
        entry = self._entries.get(node)
        if entry is None or node in self._void:
            return []
        entries, void = self._entries, self._void
        return [
            other
            for other in entry.record.neighbours
            if other not in without and other in entries and node in entries[other].neighbours and other not in void
        ]

    def stands(self, accusation: Version) -> bool:
        """Whether the accused has published nothing newer than the accusation."""
        entry = self._entries.get(accusation.id)
        return entry is None or accusation[1:] >= (entry.record.epoch, entry.record.version)

    def accusers(self, node: NodeId) -> list[NodeId]:
        accusations = self._accusers.get(node, {}).items()
        return [accuser for accuser, known in accusations if self.stands(Version(node, *known))]

    # -- comparing tables ----------------------------------------------------------------------------------------------

    def include(self, node: NodeId) -> None:
        """Add a reachable node's record to the table hash."""
        if node not in self._included:
            entry = self._entries[node]
            self._included[node] = entry.hash
            self._sum += entry.hash

    def exclude(self, node: NodeId) -> None:
        """Remove an unreachable node's record from the table hash."""
        self._sum -= self._included.pop(node, 0)

    @property
    def hash(self) -> int:
        """32 bits over the records of all reachable nodes."""
        return self._sum & _HASH_MASK

    def summary(self) -> TableSummary:
        count = bucket_count_for(len(self._included))
        sums = self._bucket_sums(count)
        return TableSummary(b"".join((value & _HASH_MASK).to_bytes(4, "big") for value in sums))

    def digest_of_difference(self, summary: TableSummary) -> TableDigest:
        """The versions we hold in the buckets that differ from theirs."""
        count = len(summary.hashes) // 4
        theirs = [int.from_bytes(summary.hashes[at : at + 4], "big") for at in range(0, len(summary.hashes), 4)]
        differing = [index for index, mine in enumerate(self._bucket_sums(count)) if mine & _HASH_MASK != theirs[index]]
        return TableDigest(count, tuple(differing), tuple(self._versions(count, differing)))

    def digest_around(self, node: NodeId) -> TableDigest:
        count = bucket_count_for(len(self._included))
        bucket = bucket_of(node, count)
        return TableDigest(count, (bucket,), tuple(self._versions(count, [bucket])))

    def compare(self, digest: TableDigest) -> tuple[list[NodeId], list[EncodedRecord]]:
        """Return the ids to request (theirs are newer) and the records to send (ours are newer)."""
        wanted: list[NodeId] = []
        theirs: dict[NodeId, tuple[int, int]] = {}
        for node, epoch, version in digest.versions:
            theirs[node] = (epoch, version)
            entry = self._entries.get(node)
            if entry is None or (epoch, version) > (entry.encoded.epoch, entry.encoded.version):
                wanted.append(node)
        newer = [
            self._entries[mine.id].encoded
            for mine in self._versions(digest.bucket_count, digest.buckets)
            if theirs.get(mine.id, (-1, -1)) < (mine.epoch, mine.version)
        ]
        return wanted, newer

    def included_records(self) -> list[EncodedRecord]:
        return [self._entries[node].encoded for node in self._included]

    def _bucket_sums(self, count: int) -> list[int]:
        sums = [0] * count
        for node, value in self._included.items():
            sums[bucket_of(node, count)] += value
        return sums

    def _versions(self, count: int, buckets: Iterable[int]) -> Iterator[Version]:
        wanted = frozenset(buckets)
        for node in self._included:
            if bucket_of(node, count) in wanted:
                encoded = self._entries[node].encoded
                yield Version(node, encoded.epoch, encoded.version)
