"""Message decoders and their size limits.

Pure. The layout is described in ``docs/internals/wire.md``. Readers raise ValueError, TypeError or IndexError for invalid
input; :mod:`pyminuteman.membership.codec` turns these into one error.
"""

from collections.abc import Callable
from struct import Struct
from typing import Any, Final

from pyminuteman._util.packing import U8, U16, U32, U64, read_bytes, read_integer, read_list
from pyminuteman.addresses import Endpoint, NodeId
from pyminuteman.membership.messages import (
    LIST_MAX,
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
    Priority,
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
from pyminuteman.membership.records import (
    BODY_MAX_BYTES,
    VERSION_LAYOUT,
    EncodedRecord,
    Version,
    bucket_of,
    shared_id,
    unpack_endpoint,
)

TOPIC_MAX_BYTES: Final = 255
"""Longest topic of a multicast, in UTF-8; no other text is as long."""

_PEERS_MAX: Final = 128
_ROUTE_MAX: Final = 256
_BUCKET_COUNTS: Final = (16, 32, 64, 128, 256)
_INTERVAL_MAX_MS: Final = 60_000
_ID: Final = Struct(">16s")


type Fields = list[Any]
"""An unpacked message: its type, then its fields."""


def _node_id(value: object) -> NodeId:
    if type(value) is not bytes:
        raise ValueError("a node id is bytes")
    return shared_id(value)


def read_peer(value: object) -> Peer:
    """Decode ``[id, epoch, endpoint]``, ignoring extra fields, or raise ValueError."""
    id_, epoch, endpoint, *_ = read_list(value, 0, LIST_MAX)
    return Peer(_node_id(id_), read_integer(epoch, 0, U64), _read_endpoint(endpoint))


def _read_endpoint(value: object) -> Endpoint:
    if type(value) is not bytes:
        raise ValueError("an endpoint is bytes")
    return unpack_endpoint(value)


def _read_peers(value: object) -> tuple[Peer, ...]:
    return tuple([read_peer(peer) for peer in read_list(value, 0, _PEERS_MAX)])


def _read_ids(value: object, maximum: int) -> tuple[NodeId, ...]:
    return tuple([NodeId(id_) for (id_,) in _ID.iter_unpack(read_bytes(value, 0, maximum, _ID.size))])


def _packet_id(id_: bytes, epoch: int, number: int) -> PacketId:
    return PacketId(NodeId(id_), epoch, read_integer(number, 1, U64))


def _packet_ids(value: object) -> tuple[PacketId, ...]:
    return tuple([_packet_id(*fields) for fields in VERSION_LAYOUT.iter_unpack(read_bytes(value, 0, U32, VERSION_LAYOUT.size))])


def _heartbeat(fields: Fields) -> Heartbeat:
    number, echo, held, table_hash = fields[1:5]
    round_ms = fields[5] if fields[5:] else 0
    if type(round_ms) is not int or not 0 <= round_ms <= U16:
        round_ms = 0  # the field is optional, so the heartbeat counts without it
    # Inlined for speed: this is the most frequent message.
    if (
        type(number) is type(echo) is type(held) is type(table_hash) is int
        and 0 <= number <= U16
        and 0 <= echo <= U16
        and 0 <= held <= U16
        and 0 <= table_hash <= U32
    ):
        return Heartbeat(number, echo, held, table_hash, round_ms)
    raise ValueError("a heartbeat has three numbers of 16 bits and one of 32")


def _record(value: object) -> EncodedRecord:
    id_, epoch, version, body, *_ = read_list(value, 0, LIST_MAX)
    return EncodedRecord(
        _node_id(id_), read_integer(epoch, 0, U64), read_integer(version, 0, U64), read_bytes(body, 0, BODY_MAX_BYTES)
    )


def _summary(fields: Fields) -> TableSummary:
    hashes = read_bytes(fields[1], 0, _BUCKET_COUNTS[-1], 4)
    if len(hashes) // 4 not in _BUCKET_COUNTS:
        raise ValueError(f"a summary of {len(hashes)} bytes")
    return TableSummary(hashes)


def _read_digest(fields: Fields) -> TableDigest:
    count = read_integer(fields[1], 0, U16)
    buckets = read_bytes(fields[2], 0, count)
    packed = read_bytes(fields[3], 0, U32, VERSION_LAYOUT.size)
    if count not in _BUCKET_COUNTS or any(bucket >= count for bucket in buckets) or len(set(buckets)) != len(buckets):
        raise ValueError("buckets of a digest")
    named = set(buckets)
    if any(bucket_of(id_, count) not in named for id_, _, _ in VERSION_LAYOUT.iter_unpack(packed)):
        raise ValueError("a version outside the digest's buckets")
    return TableDigest(
        count, tuple(buckets), tuple([Version(NodeId(id_), *rest) for id_, *rest in VERSION_LAYOUT.iter_unpack(packed)])
    )


def _flag(value: object) -> bool:
    if type(value) is not bool:
        raise ValueError(f"{value!r:.40} is not a boolean")
    return value


def _topic(value: object) -> str:
    if type(value) is not str or len(value.encode()) > TOPIC_MAX_BYTES:
        raise ValueError(f"a topic is a text of up to {TOPIC_MAX_BYTES} bytes")
    return value


def _multicast(fields: Fields) -> Multicast:
    origin, epoch, number = read_list(fields[1], 0, 3)
    payload, route = fields[4], fields[5]
    return Multicast(
        PacketId(_node_id(origin), read_integer(epoch, 0, U64), read_integer(number, 1, U64)),
        _topic(fields[2]),
        read_integer(fields[3], 0, U8),
        read_bytes(payload, 0, U32),
        None if route is None else _read_ids(route, _ROUTE_MAX),
    )


READERS: Final[dict[int, Callable[[Fields], Message]]] = {
    1: _heartbeat,
    2: lambda f: Probe(read_integer(f[1], 0, U64)),
    3: lambda f: ProbeReply(read_integer(f[1], 0, U64)),
    4: lambda f: IndirectProbe(read_integer(f[1], 0, U64), _node_id(f[2])),
    5: lambda f: IndirectReply(read_integer(f[1], 0, U64), _node_id(f[2])),
    16: lambda f: Join(read_integer(f[1], 0, U64)),
    17: lambda f: JoinDenied(read_integer(f[1], 0, U64), _read_peers(f[2])),
    18: lambda f: ForwardJoin(read_peer(f[1]), read_integer(f[2], 0, U8)),
    19: lambda f: Neighbor(
        read_integer(f[1], 0, U64), Priority(read_integer(f[2], 0, max(Priority))), read_integer(f[3], 1, _INTERVAL_MAX_MS)
    ),
    20: lambda f: NeighborReply(
        read_integer(f[1], 0, U64), _flag(f[2]), read_integer(f[3], 1, _INTERVAL_MAX_MS), _read_peers(f[4])
    ),
    21: lambda f: Disconnect(
        DisconnectReason(read_integer(f[1], 0, max(DisconnectReason))), None if f[2] is None else read_peer(f[2])
    ),
    22: lambda f: Shuffle(read_peer(f[1]), read_integer(f[2], 0, U64), read_integer(f[3], 0, U8), _read_peers(f[4])),
    23: lambda f: ShuffleReply(read_integer(f[1], 0, U64), _read_peers(f[2])),
    32: lambda f: Records(tuple([_record(record) for record in read_list(f[1], 0, LIST_MAX)])),
    33: _summary,
    34: _read_digest,
    35: lambda f: RecordRequest(_read_ids(f[1], U32)),
    48: _multicast,
    49: lambda f: MulticastAnnounce(_packet_ids(f[1])),
    50: lambda f: MulticastRequest(_packet_ids(f[1])),
    51: lambda f: Unicast(_topic(f[1]), read_bytes(f[2], 0, U32)),
}
