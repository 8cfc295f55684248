"""The table of shared values: states, tombstones, and hashes for comparison.

Pure. Wall times are seconds since 1970.

1. A state changes only by joins, so reordered and duplicated deltas make no difference.
2. A value without live dots is a tombstone. It expires ``tombstone_seconds`` after its last change, by the writer's timestamp,
   so all nodes drop it at about the same time and none accepts it again.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterable, Sequence
from operator import itemgetter
from typing import Final, NamedTuple

from pyminuteman.kv.errors import TooManyKeys, ValueTooLarge
from pyminuteman.kv.gossip.crdt import State, change, read
from pyminuteman.kv.gossip.hashes import BucketHashes, bucket_of, hash_of
from pyminuteman.kv.gossip.messages import SharedRow, SharedState
from pyminuteman.kv.gossip.state_codec import PackedDots, pack_state, repack_state
from pyminuteman.kv.gossip.versions import Actor
from pyminuteman.kv.operations import Operation, SharedKey, SharedValue

CLOCK_SKEW_MAX_SECONDS: Final = 86_400
"""Changes further ahead of our wall clock are rejected. The same as the membership's default."""
_MANY_DOTS: Final = 16
"""A value with fewer dots is encoded anew for each change, which saves the memory of its encoding."""


def hash_of_key(key: SharedKey) -> bytes:
    """The hash that identifies a key in comparisons."""
    return hash_of(bytes([key.kind]) + key.name.encode())


class _Entry(NamedTuple):
    state: State
    hash: bytes
    size: int
    packed_dots: PackedDots | None


def _pack_joined(held: _Entry | None, delta: State, joined: State) -> tuple[bytes, PackedDots | None]:
    if held is None or len(joined.dots) < _MANY_DOTS:
        return pack_state(joined), None
    return repack_state(joined, held.packed_dots, [*held.state.removed_by(delta), *delta.dots])


class SharedTable:
    """One node's shared values. ``keys_max`` includes tombstones, and ``value_max_bytes`` limits the encoded state."""

    def __init__(self, actor: Actor, *, keys_max: int, value_max_bytes: int, tombstone_seconds: float) -> None:
        self.actor = actor
        self._keys_max = keys_max
        self._value_max = value_max_bytes
        self._tombstone_seconds = tombstone_seconds
        self._held: dict[SharedKey, _Entry] = {}
        self._names: list[tuple[str, SharedKey]] = []
        self._by_hash: dict[bytes, SharedKey] = {}
        self._tombstones: dict[SharedKey, int] = {}
        self._floor = 0
        self.hashes = BucketHashes()
        self.refused = 0
        """Remote values rejected as too many, too large, or too far in the future."""
        self.changed: set[SharedKey] = set()
        """Values that changed; the reader empties it."""
        self.unstored: set[SharedKey] = set()
        """Values whose states changed; the writer empties it."""

    def __len__(self) -> int:
        return len(self._held)

    @property
    def tombstones(self) -> int:
        return len(self._tombstones)

    # -- reading -------------------------------------------------------------------------------------------------------

    def read(self, key: SharedKey) -> SharedValue | None:
        held = self._held.get(key)
        return None if held is None else read(key.kind, held.state)

    def state(self, key: SharedKey) -> State | None:
        held = self._held.get(key)
        return None if held is None else held.state

    def size(self, key: SharedKey) -> int:
        """The encoded size of an existing state, in bytes."""
        return self._held[key].size

    def values(self, prefix: str) -> dict[SharedKey, SharedValue]:
        """The values whose names start with ``prefix``, sorted by kind, then name."""
        keys = []
        for at in range(bisect_left(self._names, prefix, key=itemgetter(0)), len(self._names)):
            name, key = self._names[at]
            if not name.startswith(prefix):
                break
            keys.append(key)
        return {key: value for key in sorted(keys) if (value := self.read(key)) is not None}

    # -- comparing -----------------------------------------------------------------------------------------------------

    def rows(self, buckets: Iterable[int]) -> tuple[SharedRow, ...]:
        wanted = frozenset(buckets)
        return tuple(
            SharedRow(hashed, self._held[key].hash)
            for hashed, key in sorted(self._by_hash.items())
            if bucket_of(hashed) in wanted
        )

    def differs(self, row: SharedRow) -> bool:
        key = self._by_hash.get(row.key)
        return key is None or self._held[key].hash != row.state

    def named(self, hashes: Iterable[bytes]) -> list[SharedState]:
        """Look up states by key hash, skipping unknown ones."""
        keys = (self._by_hash.get(hashed) for hashed in hashes)
        return [SharedState(key, self._held[key].state) for key in keys if key is not None]

    # -- changing ------------------------------------------------------------------------------------------------------

    def update(self, key: SharedKey, operations: Sequence[Operation], now: float) -> SharedState | None:
        """Change a value. Return the delta to multicast, or None if nothing changed.

        Raises TooManyKeys or ValueTooLarge at a limit, and InvalidOperationError if a counter would overflow.
        """
        held = self._held.get(key)
        before = State() if held is None else held.state
        delta = change(before, operations, actor=self.actor, floor=self._floor, now=now)
        if not delta.context:
            return None
        if held is None and len(self._held) >= self._keys_max:
            raise TooManyKeys(
                f"{key} would be one more than {self._keys_max} shared values ({self.tombstones} of them removed ones, "
                f"which are remembered for {self._tombstone_seconds:g} s)"
            )
        after = before.join(delta)
        packed, packed_dots = _pack_joined(held, delta, after)
        if len(packed) > self._value_max and after.dots:  # removal is always allowed
            raise ValueTooLarge(f"{key} would take {len(packed)} bytes including its metadata; the limit is {self._value_max}")
        self._put(key, after, packed, packed_dots)
        return SharedState(key, delta)

    def receive(self, key: SharedKey, theirs: State, now: float) -> bool:
        """Merge a remote state or delta. Return False if it was rejected."""
        held = self._held.get(key)
        if theirs.changed_at > now + CLOCK_SKEW_MAX_SECONDS:
            self.refused += 1
            return False
        if held is None:
            if not theirs.dots and self._ended(theirs, now):
                return True
            if len(self._held) >= self._keys_max:
                self.refused += 1
                return False
            after = theirs
        else:
            after = held.state.join(theirs)
            if after == held.state:
                return True
        packed, packed_dots = _pack_joined(held, theirs, after)
        if len(packed) > 2 * self._value_max:  # so that two concurrent writes at the limit still converge
            self.refused += 1
            return False
        self._put(key, after, packed, packed_dots)
        return True

    def restore(self, key: SharedKey, state: State) -> None:
        self._put(key, state, pack_state(state))
        self.unstored.discard(key)

    def take_unstored(self) -> list[tuple[SharedKey, bytes | None]]:
        """Take the changes not yet on disk: encoded states, or None for a deleted key."""
        taken = []
        for key in self.unstored:
            state = self.state(key)
            taken.append((key, None if state is None else pack_state(state)))
        self.unstored = set()
        return taken

    def collect(self, now: float) -> None:
        for key, changed_at in list(self._tombstones.items()):
            if now >= changed_at + self._tombstone_seconds:
                held = self._held.pop(key)
                assert not held.state.dots, "only tombstones expire"
                mine = held.state.context.get(self.actor)
                if mine is not None:
                    self._floor = max(self._floor, mine.upto)
                hashed = hash_of_key(key)
                self.hashes.toggle(bucket_of(hashed), held.hash)
                del self._by_hash[hashed], self._tombstones[key]
                del self._names[bisect_left(self._names, (key.name, key))]
                self.unstored.add(key)

    # -- internals -----------------------------------------------------------------------------------------------------

    def _ended(self, state: State, now: float) -> bool:
        return now >= state.changed_at + self._tombstone_seconds

    def _put(self, key: SharedKey, state: State, packed: bytes, packed_dots: PackedDots | None = None) -> None:
        hashed = hash_of_key(key)
        bucket = bucket_of(hashed)
        held = self._held.get(key)
        if held is None:
            self._by_hash[hashed] = key
            insort(self._names, (key.name, key))
        else:
            self.hashes.toggle(bucket, held.hash)
        # Hash the key too, or two equal values in one bucket would cancel out.
        self._held[key] = _Entry(state, hash_of(hashed + packed), len(packed), packed_dots)
        self.hashes.toggle(bucket, self._held[key].hash)
        if state.dots:
            self._tombstones.pop(key, None)
        else:
            self._tombstones[key] = state.changed_at
        self.changed.add(key)
        self.unstored.add(key)
        assert len(self._held) == len(self._names), "each value is found by its name"
