"""Protocol messages, named as in the papers.

Pure. Sizes and ranges of incoming values are checked in :mod:`pyminuteman.membership.codec`.

=====================  =================================================================================================
 family                 messages
=====================  =================================================================================================
 HyParView              Join, JoinDenied, ForwardJoin, Neighbor, NeighborReply, Disconnect, Shuffle, ShuffleReply
 failure detector       Heartbeat, Probe, ProbeReply, IndirectProbe, IndirectReply
 adjacency              Records, TableSummary, TableDigest, RecordRequest
 multicast              Multicast, MulticastAnnounce, MulticastRequest
 users' own             Unicast
=====================  =================================================================================================
"""

from dataclasses import dataclass
from enum import IntEnum
from typing import Final, NamedTuple

from pyminuteman.addresses import Endpoint, NodeId
from pyminuteman.membership.records import EncodedRecord, Version

LIST_MAX: Final = 512
"""Maximum length of a MessagePack array."""


class Peer(NamedTuple):
    """A node's id, epoch and endpoint."""

    id: NodeId
    epoch: int
    endpoint: Endpoint


class PacketId(NamedTuple):
    """A multicast packet's id: origin, its epoch, and a sequence number (from 1, without gaps)."""

    origin: NodeId
    epoch: int
    number: int


class Priority(IntEnum):
    """The priority of a Neighbor request (HyParView section 4.3)."""

    LOW = 0
    """Accepted only if there is room."""
    HIGH = 1
    """The sender has too few neighbours. Always accepted, evicting a random link if necessary."""
    WALK = 2
    """An offer to the joiner from the end of a ForwardJoin walk. Accepted if there is room."""


class DisconnectReason(IntEnum):
    """Why a link ends."""

    REPLACED = 0
    """Evicted for a higher-priority request."""
    FAILED = 1
    """The sender considers the receiver dead."""
    NOT_LINKED = 2
    """The reply to a heartbeat from a non-neighbour."""
    LEAVING = 3
    """The sender leaves the cluster."""
    FULL = 4
    """An accepted request came too late: there is no room any more."""
    PATH = 5
    """The peer answers indirect probes only."""


@dataclass(frozen=True, slots=True)
class Join:
    """A request to join the cluster."""

    number: int


@dataclass(frozen=True, slots=True)
class JoinDenied:
    """The refusal of a rate-limited Join, with other members to try."""

    number: int
    peers: tuple[Peer, ...]


@dataclass(frozen=True, slots=True)
class ForwardJoin:
    """A random walk announcing a joiner. Its last node offers the joiner a link."""

    joiner: Peer
    time_to_live: int


@dataclass(frozen=True, slots=True)
class Neighbor:
    """A link request. ``interval_ms`` is the sender's heartbeat interval (1 to 60,000)."""

    number: int
    priority: Priority
    interval_ms: int


@dataclass(frozen=True, slots=True)
class NeighborReply:
    """The reply to a Join or Neighbor, with further members to try."""

    number: int
    accepted: bool
    interval_ms: int
    peers: tuple[Peer, ...] = ()


@dataclass(frozen=True, slots=True)
class Disconnect:
    """The end of a link. ``instead`` is the newcomer that caused the eviction, which probably has room."""

    reason: DisconnectReason
    instead: Peer | None = None


@dataclass(frozen=True, slots=True)
class Shuffle:
    """A random walk offering some of the origin's contacts in exchange for the last node's."""

    origin: Peer
    number: int
    time_to_live: int
    peers: tuple[Peer, ...]


@dataclass(frozen=True, slots=True)
class ShuffleReply:
    """The reply to a Shuffle: contacts from the passive view of the walk's last node."""

    number: int
    peers: tuple[Peer, ...]


@dataclass(frozen=True, slots=True)
class Heartbeat:
    """A liveness signal that echoes the last one received (RFC 5880's asynchronous mode, with its echo folded in).

    Attributes:
        number: Counts up by one a heartbeat on this link, from 1 to 65,535 and then from 1 again.
        echo: The last ``number`` received from the other end; 0 when none.
        held_100us: How long ago that was, in units of 100 us; 65,535 when longer, and no round trip is measured then.
        table_hash: 32 bits over every reachable member's newest (epoch, version): equal tables have equal hashes.
        round_ms: The time within which the next heartbeat follows, from a sender that can take turns. Otherwise 0, which is
            left out on the wire.
    """

    number: int
    echo: int
    held_100us: int
    table_hash: int
    round_ms: int = 0


@dataclass(frozen=True, slots=True)
class Probe:
    """A request for an immediate ProbeReply."""

    number: int


@dataclass(frozen=True, slots=True)
class ProbeReply:
    """The answer to a Probe."""

    number: int


@dataclass(frozen=True, slots=True)
class IndirectProbe:
    """A request to probe ``target``. The helper probes only known members, at the address in its own table."""

    number: int
    target: NodeId


@dataclass(frozen=True, slots=True)
class IndirectReply:
    """The reply to an IndirectProbe: the helper has heard from the target."""

    number: int
    target: NodeId


@dataclass(frozen=True, slots=True)
class Records:
    """Gossiped records. The receiver decodes only those newer than its own."""

    records: tuple[EncodedRecord, ...]


@dataclass(frozen=True, slots=True)
class TableSummary:
    """A table's hashes, four bytes per bucket. The first bits of a node id select its bucket, one of 16, 32, ... 256."""

    hashes: bytes


@dataclass(frozen=True, slots=True)
class TableDigest:
    """The versions held in the buckets that differ."""

    bucket_count: int
    buckets: tuple[int, ...]
    versions: tuple[Version, ...]


@dataclass(frozen=True, slots=True)
class RecordRequest:
    """A request for these nodes' records."""

    ids: tuple[NodeId, ...]


@dataclass(frozen=True, slots=True)
class Multicast:
    """A packet for every member. ``route`` lists the nodes that forwarded it, if the origin asked for that."""

    id: PacketId
    topic: str
    time_to_live: int
    payload: bytes
    route: tuple[NodeId, ...] | None = None


@dataclass(frozen=True, slots=True)
class MulticastAnnounce:
    """Ids of packets that the sender has."""

    ids: tuple[PacketId, ...]


@dataclass(frozen=True, slots=True)
class MulticastRequest:
    """A request for announced packets that did not arrive through the tree."""

    ids: tuple[PacketId, ...]


@dataclass(frozen=True, slots=True)
class Unicast:
    """A payload for the receiver alone. Neither retransmitted nor acknowledged."""

    topic: str
    payload: bytes


Message = (
    Join
    | JoinDenied
    | ForwardJoin
    | Neighbor
    | NeighborReply
    | Disconnect
    | Shuffle
    | ShuffleReply
    | Heartbeat
    | Probe
    | ProbeReply
    | IndirectProbe
    | IndirectReply
    | Records
    | TableSummary
    | TableDigest
    | RecordRequest
    | Multicast
    | MulticastAnnounce
    | MulticastRequest
    | Unicast
)
