"""The own entries of all nodes: logs, an index by key, and the hashes that others compare. Pure.

Each owner has at most one visible log and one pending log. A new epoch, or a log that had lapsed, is pending until complete.
"""

from collections.abc import Container, Iterable, Iterator, Mapping
from dataclasses import dataclass
from struct import Struct
from typing import Final, NamedTuple

from pyminuteman.addresses import NodeId
from pyminuteman.kv.errors import Refusal
from pyminuteman.kv.gossip.entries import Log
from pyminuteman.kv.gossip.hashes import BucketHashes, bucket_of, hash_of
from pyminuteman.kv.gossip.messages import LogPart, LogWant, Row
from pyminuteman.kv.sorted_keys import SortedKeys
from pyminuteman.kv.store import Entry

_ROW: Final = Struct(">16sQQ")
_NOBODY: Final[dict[NodeId, bytes]] = {}


class StoredLog(NamedTuple):
    """One owner's changes to write to disk.

    ``epoch`` is 0 if the log is gone. With ``whole``, the owner's stored entries are deleted first. ``puts`` holds (key,
    version, value).
    """

    owner: NodeId
    epoch: int
    base: int
    version: int
    whole: bool
    puts: tuple[tuple[str, int, bytes], ...]
    deletes: tuple[str, ...]


@dataclass(slots=True)
class _Owner:
    shown: Log | None = None
    pending: Log | None = None
    floor: tuple[int, int] = (0, 0)
    """Epoch and version of the lapsed log: nothing older is shown again."""
    row: bytes = b""

    @property
    def newest(self) -> Log | None:
        return self.pending or self.shown


class OwnerTable:
    """The entries of all owners: at most ``keys_max`` each and ``entries_max`` in total."""

    def __init__(self, *, keys_max: int, entries_max: int) -> None:
        self._keys_max = keys_max
        self._entries_max = entries_max
        self._owners: dict[NodeId, _Owner] = {}
        self._by_key: dict[str, dict[NodeId, bytes]] = {}
        """A dict with one owner is never changed. So readers may keep it, and keys with equal values share it."""
        self._unsorted: set[str] = set()
        """The keys whose owners may be out of order."""
        self._order = SortedKeys()
        self.count = 0
        """The number of visible entries."""
        self.hashes = BucketHashes()
        self.changed: set[str] = set()
        """Keys that changed; the reader empties it."""
        self.unstored: dict[NodeId, set[str] | None] = {}
        """Owners whose logs changed, with the keys, or None for all of them; the writer empties it."""

    # -- reading -------------------------------------------------------------------------------------------------------

    def log(self, owner: NodeId) -> Log | None:
        """The owner's visible log, if any."""
        held = self._owners.get(owner)
        return None if held is None else held.shown

    def get(self, owner: NodeId, key: str) -> bytes | None:
        return self._by_key.get(key, {}).get(owner)

    def get_all(self, key: str) -> dict[NodeId, bytes]:
        if key in self._unsorted:
            self._by_key[key] = dict(sorted(self._by_key[key].items()))
            self._unsorted.discard(key)  # last, because the caller may be interrupted
        return self._by_key.get(key, {}).copy()

    def get_each(self, keys: Iterable[str]) -> list[Mapping[NodeId, bytes]]:
        found = [self._by_key.get(key, _NOBODY) for key in keys]
        return [values if len(values) <= 1 else values.copy() for values in found]

    def keys(self, prefix: str) -> list[str]:
        return self._order.with_prefix(prefix)

    def entries(self, prefix: str) -> list[Entry]:
        found = []
        for key in self._order.with_prefix(prefix):
            values = self._by_key[key]
            for owner in sorted(values) if len(values) > 1 else values:
                found.append(Entry(key, owner, values[owner]))  # noqa: PERF401 - most keys have one owner
        return found

    def shown(self) -> Iterator[tuple[NodeId, int]]:
        """Yield (owner, epoch) for each visible log."""
        for owner, held in self._owners.items():
            if held.shown is not None:
                yield owner, held.shown.epoch

    @property
    def tombstones(self) -> int:
        return sum(held.shown.tombstones for held in self._owners.values() if held.shown is not None)

    # -- comparing -----------------------------------------------------------------------------------------------------

    def rows(self, buckets: Iterable[int]) -> tuple[Row, ...]:
        wanted = frozenset(buckets)
        found = (self.row(owner) for owner in sorted(self._owners) if bucket_of(owner) in wanted)
        return tuple(row for row in found if row is not None)

    def row(self, owner: NodeId) -> Row | None:
        held = self._owners.get(owner)
        log = None if held is None else held.newest
        return None if log is None or log.version == 0 else Row(owner, log.epoch, log.version)

    def wanted(self, theirs: Row) -> LogWant | None:
        """The request that would catch us up with a peer's row; None if we are not behind."""
        mine = self.row(theirs.owner)
        if mine is None or mine.epoch < theirs.epoch:
            return LogWant(theirs.owner, theirs.epoch, 0)
        if mine.epoch == theirs.epoch and mine.version < theirs.version:
            return LogWant(theirs.owner, mine.epoch, mine.version)
        return None

    def missing(self, want: LogWant, *, part_bytes: int) -> Iterator[LogPart]:
        """The parts that answer a request."""
        held = self._owners.get(want.owner)
        log = None if held is None else held.newest
        if log is not None and log.epoch >= want.epoch:
            yield from log.since(want.since if log.epoch == want.epoch else 0, part_bytes=part_bytes)

    # -- changing ------------------------------------------------------------------------------------------------------

    def begin(self, owner: NodeId, epoch: int, entries: Iterable[tuple[str, bytes]]) -> Log:
        """Start our own log for a new epoch, replacing the previous one."""
        log = Log(owner, epoch, base=1)
        log.begin(entries)
        self.resume(log)
        return log

    def resume(self, log: Log) -> None:
        """Take this as our own log."""
        held = self._owners.setdefault(log.owner, _Owner())
        assert held.shown is None or held.shown.epoch != log.epoch, "an epoch has one log"
        held.pending = None
        self._show(log.owner, held, log)
        self._rehash(log.owner, held)

    def write(self, log: Log, changes: Iterable[tuple[str, bytes | None]]) -> LogPart | None:
        """Write to our own log, the one returned by :meth:`begin`."""
        part = log.write(changes)
        if part is not None:
            self._index(log.owner, log, {change.key for change in part.changes})
            self._rehash(log.owner, self._owners[log.owner])
        return part

    def receive(self, part: LogPart) -> bool:
        """Apply a part of another owner's log, or raise Refusal. Return False if it leaves a gap to repair."""
        held = self._owners.setdefault(part.owner, _Owner())
        log = held.newest
        if part.epoch < (held.floor[0] if log is None else log.epoch):
            return True
        if log is None or part.epoch > log.epoch:
            floor = held.floor[1] if held.floor[0] == part.epoch else 0
            log = Log(part.owner, part.epoch, base=part.base, floor=floor)
        size = len(log.entries) + log.growth(part)
        replaced = 0 if held.shown is None else len(held.shown.entries)  # a restarted owner needs its room only once
        if size > self._keys_max:
            raise Refusal(
                f"member {part.owner.short} has over {self._keys_max} entries. Give all members the same own_keys_max"
            )
        if self.count - replaced + size > self._entries_max:
            raise Refusal(f"the members have over {self._entries_max} entries in all. Delete some, or raise entries_max")
        keys = log.receive(part)
        if keys is None:  # it has too many gaps, and the part comes again with their repair
            return False
        if log is held.shown:
            self._index(part.owner, log, keys)
        elif log.complete:
            held.pending = None
            self._show(part.owner, held, log)
        else:
            assert held.shown is None or held.shown.epoch < log.epoch, "only a later epoch can be pending"
            held.pending = log
        self._rehash(part.owner, held)
        return log.reached >= part.high

    def take_unstored(self) -> list[StoredLog]:
        """Take the changes not yet on disk, except for logs under repair."""
        taken: list[StoredLog] = []
        later: dict[NodeId, set[str] | None] = {}
        for owner, keys in self.unstored.items():
            log = self.log(owner)
            if log is not None and not log.consistent:
                later[owner] = keys  # store consistent snapshots only
                continue
            if log is None:
                taken.append(StoredLog(owner, 0, 0, 0, True, (), ()))
                continue
            named = log.entries if keys is None else [key for key in keys if key in log.entries]
            gone = () if keys is None else tuple(keys.difference(log.entries))
            puts = tuple([(key, *log.entries[key]) for key in sorted(named)])  # in the order of the database's index
            taken.append(StoredLog(owner, log.epoch, log.base, log.version, keys is None, puts, gone))
        self.unstored = later
        return taken

    def restore(self, log: Log) -> None:
        """Add a log loaded from disk. The owner must have none yet."""
        held = self._owners.setdefault(log.owner, _Owner())
        self._show(log.owner, held, log)
        self._rehash(log.owner, held)
        self.unstored.pop(log.owner, None)

    def lapse(self, owner: NodeId) -> None:
        """Drop an expired owner's entries, remembering their version as the floor."""
        held = self._owners[owner]
        for log in (held.shown, held.pending):
            if log is not None:
                held.floor = max(held.floor, (log.epoch, log.version))
        held.pending = None
        self._show(owner, held, None)
        self._rehash(owner, held)

    def forget(self, keep: Container[NodeId]) -> None:
        """Forget the owners that have no visible log and are not in ``keep``."""
        for owner in [owner for owner, held in self._owners.items() if held.shown is None and owner not in keep]:
            held = self._owners.pop(owner)
            held.pending = None
            self._rehash(owner, held)

    # -- internals -----------------------------------------------------------------------------------------------------

    def _show(self, owner: NodeId, held: _Owner, log: Log | None) -> None:
        assert log is None or (log.epoch, log.version) >= held.floor, "a lapsed log never returns with an older version"
        before = held.shown.entries if held.shown is not None else {}
        held.shown = log
        after = log.entries if log is not None else {}
        changed = {key for key, (_, value) in after.items() if before.get(key, (0, None))[1] != value}
        changed.update(before.keys() - after.keys())
        self._index(owner, log, changed)
        self.unstored[owner] = None

    def _index(self, owner: NodeId, log: Log | None, keys: Iterable[str]) -> None:
        entries = log.entries if log is not None else {}
        keys = set(keys)
        stored = self.unstored.setdefault(owner, set())
        if stored is not None:
            stored |= keys
        self.changed |= keys
        new, gone = [], []
        alone: dict[bytes, dict[NodeId, bytes]] = {}
        for key in keys:
            entry, values = entries.get(key), self._by_key.get(key, _NOBODY)
            self.count += (entry is not None) - (owner in values)
            if len(values) > (owner in values):  # others have the key too
                self._index_beside_others(key, owner, None if entry is None else entry[1])
            elif entry is None:
                del self._by_key[key]
                self._unsorted.discard(key)
                gone.append(key)
            else:
                self._by_key[key] = alone.setdefault(entry[1], {owner: entry[1]})
                if not values:
                    new.append(key)
        self._order.change(new, gone)
        assert self.count >= len(self._by_key), "each key has an entry"

    def _index_beside_others(self, key: str, owner: NodeId, value: bytes | None) -> None:
        values = self._by_key[key]
        if len(values) == 1:
            values = self._by_key[key] = values.copy()
        if value is None:
            del values[owner]
            return
        if owner not in values:
            self._unsorted.add(key)
        values[owner] = value

    def _rehash(self, owner: NodeId, held: _Owner) -> None:
        log = held.newest
        row = b"" if log is None or log.version == 0 else hash_of(_ROW.pack(owner, log.epoch, log.version))
        if row != held.row:
            for each in (held.row, row):
                if each:
                    self.hashes.toggle(bucket_of(owner), each)
            held.row = row
