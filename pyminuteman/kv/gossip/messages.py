"""Messages between replicas.

Pure. :class:`LogPart` and :class:`States` are multicast on each change, and unicast to repair a difference. The others make up
the comparison with one neighbour (:mod:`pyminuteman.kv.gossip.replication`).
"""

from dataclasses import dataclass
from typing import Final, NamedTuple

from pyminuteman.addresses import NodeId
from pyminuteman.kv.gossip.crdt import State
from pyminuteman.kv.operations import SharedKey

BUCKETS: Final = 64
"""Hash buckets for owners, and for shared keys. Each takes 4 bytes in a message."""
HASH_BYTES: Final = 8
"""Size of the hashes of keys, states and whole tables. They find differences between members that trust each other; a collision
among 10,000 states has a chance of one in 10^11, and lasts until the next change."""


CHANGE_OVERHEAD_BYTES: Final = 8
"""About what a change takes on the wire beside its key and value."""


class Change(NamedTuple):
    """One change in an owner's log: a put, or a delete if ``value`` is None."""

    version: int
    key: str
    value: bytes | None

    @property
    def size(self) -> int:
        """About how many bytes it takes on the wire."""
        return len(self.key) + len(self.value or b"") + CHANGE_OVERHEAD_BYTES


@dataclass(frozen=True, slots=True)
class LogPart:
    """An owner's surviving puts and remembered deletions with versions above ``low``, up to ``high``.

    Attributes:
        base: The version at which the epoch's initial entries end. Until it is reached, the previous epoch is shown.
        final: The end of the whole transfer, at least ``high``. Entries not listed by then were deleted.
        changes: In order of version.
        forgotten: Deletions up to this version may be missing; 0 if none is.
    """

    owner: NodeId
    epoch: int
    base: int
    low: int
    high: int
    final: int
    changes: tuple[Change, ...]
    forgotten: int = 0


class SharedState(NamedTuple):
    """A shared value's state, or a delta."""

    key: SharedKey
    state: State


@dataclass(frozen=True, slots=True)
class States:
    """Shared values, whole or as deltas: the receiver joins them to its own."""

    states: tuple[SharedState, ...]


class Awaited(NamedTuple):
    """A contact that a newcomer waits for. ``hops`` is the sender's distance from that newcomer, so 0 for its own contact."""

    hops: int
    contact: str


@dataclass(frozen=True, slots=True)
class Summary:
    """The root hashes of own entries and of shared values, ``HASH_BYTES`` each.

    ``has_lost`` says, here and in the replies, that the sender has lost its file, and nobody has restored its shared values.
    ``hops`` is its distance from a store that is ready (:mod:`pyminuteman.kv.gossip.first_sync`), so 0 if it is ready itself.
    Only a sender that is not ready has ``awaited``.
    """

    own: bytes
    shared: bytes
    has_lost: bool = False
    hops: int = 0
    awaited: Awaited | None = None


@dataclass(frozen=True, slots=True)
class Same:
    """The reply to a matching Summary."""

    has_lost: bool = False
    hops: int = 0
    awaited: Awaited | None = None


@dataclass(frozen=True, slots=True)
class Buckets:
    """The reply to a differing Summary: ``BUCKETS`` four-byte hashes each for own entries and shared values."""

    own: bytes
    shared: bytes
    has_lost: bool = False
    hops: int = 0
    awaited: Awaited | None = None


class Row(NamedTuple):
    """The epoch and version that a replica has of an owner's log."""

    owner: NodeId
    epoch: int
    version: int


class SharedRow(NamedTuple):
    """Hashes of a shared key and its state, ``HASH_BYTES`` each."""

    key: bytes
    state: bytes


@dataclass(frozen=True, slots=True)
class Rows:
    """All of the sender's rows in these buckets (0 to 63, no duplicates)."""

    own_buckets: tuple[int, ...]
    own: tuple[Row, ...]
    shared_buckets: tuple[int, ...]
    shared: tuple[SharedRow, ...]


class LogWant(NamedTuple):
    """A request for an owner's log after ``since``, or for a later epoch of it."""

    owner: NodeId
    epoch: int
    since: int


@dataclass(frozen=True, slots=True)
class Want:
    """A request for logs and shared values."""

    own: tuple[LogWant, ...] = ()
    shared: tuple[bytes, ...] = ()
    """Hashes of shared keys."""


type Message = LogPart | States | Summary | Same | Buckets | Rows | Want
