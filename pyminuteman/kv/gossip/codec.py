"""Encodes and decodes the messages of stores. Pure.

One byte of version, then one MessagePack array ``[type, fields...]``, as ``docs/internals/store.md`` lists them. A LogPart that
its owner sends itself names neither the owner nor the epoch: both are in the packet that carries it. A wrong type,
a number out of range, an overlong list or a trailing byte rejects the whole payload. Extra fields are skipped, so that later
releases can add them.
"""

from struct import Struct
from typing import Any, Final, assert_never

import msgpack

from pyminuteman._util.packing import U64, packb, read_bytes, read_integer, read_list
from pyminuteman.addresses import NodeId
from pyminuteman.kv.errors import RemoteStoreError
from pyminuteman.kv.gossip.messages import (
    BUCKETS,
    HASH_BYTES,
    Awaited,
    Buckets,
    Change,
    LogPart,
    LogWant,
    Message,
    Row,
    Rows,
    Same,
    SharedRow,
    SharedState,
    States,
    Summary,
    Want,
)
from pyminuteman.kv.gossip.state_codec import decode_state, encode_state
from pyminuteman.kv.gossip.versions import Actor
from pyminuteman.kv.operations import Kind, SharedKey, check_key

PAYLOAD_MAX_BYTES: Final = 8 * 1024 * 1024
"""Larger payloads are rejected unread. Only the rows of 100,000 owners come near it."""
_VERSION: Final = 1
_LOG_PART, _STATES, _SUMMARY, _SAME, _BUCKETS, _ROWS, _WANT = range(1, 8)
_LOST: Final = "lost"
_VERSION_MAX: Final = 1 << 62
_LIST_MAX: Final = 1 << 20
_CAPS: Final[dict[str, Any]] = {
    "raw": False,
    "strict_map_key": True,
    "max_map_len": 0,
    "max_ext_len": 0,
    "max_array_len": _LIST_MAX,
    "max_bin_len": PAYLOAD_MAX_BYTES,
    "max_str_len": 1024,
}
_ROW: Final = Struct(">16sQQ")
_SHARED_ROW: Final = Struct(f">{HASH_BYTES}s{HASH_BYTES}s")


def encode(message: Message, *, origin: Actor | None = None) -> bytes:
    """Encode a message. Pass ``origin`` if the enclosing packet already identifies the sender."""
    packed = packb(_fields(message, origin))
    return bytes([_VERSION]) + packed


def _fields(message: Message, origin: Actor | None) -> list[Any]:  # noqa: PLR0911 - a table
    match message:
        case LogPart():
            return _log_part(message, origin)
        case States():
            return [_STATES, [[int(key.kind), key.name, encode_state(state)] for key, state in message.states]]
        case Summary():
            return [_SUMMARY, message.own, message.shared, *_condition(message)]
        case Same():
            return [_SAME, *_condition(message)]
        case Buckets():
            return [_BUCKETS, message.own, message.shared, *_condition(message)]
        case Rows():
            return [
                _ROWS,
                bytes(message.own_buckets),
                b"".join([_ROW.pack(*row) for row in message.own]),
                bytes(message.shared_buckets),
                b"".join([_SHARED_ROW.pack(*row) for row in message.shared]),
            ]
        case Want():
            return [_WANT, b"".join([_ROW.pack(*want) for want in message.own]), b"".join(message.shared)]
        case _:
            assert_never(message)


def _condition(message: Summary | Same | Buckets) -> list[str | int]:
    """All fields are left out if all is well."""
    loss: list[str | int] = [_LOST] if message.has_lost else []
    return [*loss, message.hops, *(message.awaited or ())] if message.hops else loss


def _read_condition(fields: list[Any]) -> tuple[bool, int, Awaited | None]:
    has_lost = _LOST in fields[:1]
    match fields[has_lost:]:
        case [int(hops), int(distance), str(contact), *_] if hops:
            if not contact.isprintable():  # it becomes a part of the store's problem
                raise ValueError("a contact is printable text")
            return has_lost, read_integer(hops, 0, U64), Awaited(read_integer(distance, 0, U64), contact)
        case [int(hops), *_]:
            return has_lost, read_integer(hops, 0, U64), None
        case _:
            return has_lost, 0, None


def _log_part(part: LogPart, origin: Actor | None) -> list[Any]:
    changes: list[Any] = []
    at = part.low
    for change in part.changes:
        changes += (change.version - at, change.key, change.value)
        at = change.version
    fields = [_LOG_PART, part.low, part.high - part.low, part.base, part.final - part.high, part.forgotten, changes]
    return fields if origin == (part.owner, part.epoch) else [*fields, bytes(part.owner), part.epoch]


def decode(payload: bytes, *, origin: Actor | None = None) -> Message | None:
    """Decode a payload from a packet of ``origin``. Return None for an unknown type; raise RemoteStoreError if malformed."""
    if not 1 < len(payload) <= PAYLOAD_MAX_BYTES or payload[0] != _VERSION:
        raise RemoteStoreError(f"a payload of {len(payload)} bytes, beginning with {payload[:1].hex() or 'nothing'}")
    try:
        kind, *fields = read_list(msgpack.unpackb(memoryview(payload)[1:], **_CAPS), 0, _LIST_MAX)
        return _message(read_integer(kind, 0, U64), fields, origin)
    except (ValueError, TypeError, IndexError, msgpack.UnpackException) as error:
        raise RemoteStoreError(f"{type(error).__name__}: {error!s:.200}") from None


def _message(kind: int, fields: list[Any], origin: Actor | None) -> Message | None:  # noqa: PLR0911 - a table
    match kind:
        case 1:
            return _read_log_part(fields, origin)
        case 2:
            return States(
                tuple([state for item in read_list(fields[0], 0, _LIST_MAX) if (state := _shared_state(item)) is not None])
            )
        case 3:
            return Summary(_hash(fields[0]), _hash(fields[1]), *_read_condition(fields[2:]))
        case 4:
            return Same(*_read_condition(fields))
        case 5:
            own, shared = (read_bytes(field, BUCKETS, BUCKETS, 4) for field in fields[:2])
            return Buckets(own, shared, *_read_condition(fields[2:]))
        case 6:
            return Rows(
                _buckets(fields[0]),
                tuple([Row(NodeId(node), epoch, version) for node, epoch, version in _unpack(_ROW, fields[1])]),
                _buckets(fields[2]),
                tuple([SharedRow(key, state) for key, state in _unpack(_SHARED_ROW, fields[3])]),
            )
        case 7:
            hashes = read_bytes(fields[1], 0, _LIST_MAX, HASH_BYTES)
            return Want(
                tuple([LogWant(NodeId(node), epoch, since) for node, epoch, since in _unpack(_ROW, fields[0])]),
                tuple([hashes[at : at + HASH_BYTES] for at in range(0, len(hashes), HASH_BYTES)]),
            )
        case _:
            return None


def _read_log_part(fields: list[Any], origin: Actor | None) -> LogPart:
    low, span, base, rest, forgotten = (read_integer(field, 0, _VERSION_MAX) for field in fields[:5])
    packed = read_list(fields[5], 0, _LIST_MAX)
    if len(fields) > 7:  # noqa: PLR2004 - the owner and its epoch are named
        owner, epoch = NodeId(read_bytes(fields[6], NodeId.SIZE, NodeId.SIZE)), read_integer(fields[7], 0, _VERSION_MAX)
    elif origin is not None:
        owner, epoch = origin
    else:
        raise ValueError("a log part without an owner")
    if len(packed) % 3 or not base:
        raise ValueError("a part of a log that is cut off, or has no base")
    changes = []
    at = low
    for place in range(0, len(packed), 3):
        key, value = packed[place + 1], packed[place + 2]
        at += read_integer(packed[place], 1, _VERSION_MAX)
        check_key(key)
        if value is not None and type(value) is not bytes:
            raise ValueError("a value is bytes")
        changes.append(Change(at, key, value))
    if at > low + span or len({change.key for change in changes}) != len(changes):
        raise ValueError("changes beyond their part, or a key twice")
    return LogPart(owner, epoch, base, low, low + span, low + span + rest, tuple(changes), forgotten)


def _shared_state(value: object) -> SharedState | None:
    """Decode one state, or return None for an unknown kind so that the rest of the payload is still used."""
    kind, name, state, *_ = read_list(value, 0, _LIST_MAX)
    check_key(name)
    if read_integer(kind, 1, U64) > max(Kind):
        return None
    key = SharedKey(Kind(kind), name)
    return SharedState(key, decode_state(key.kind, state))


def _hash(value: object) -> bytes:
    return read_bytes(value, 1, 1, HASH_BYTES)


def _buckets(value: object) -> tuple[int, ...]:
    buckets = tuple(read_bytes(value, 0, BUCKETS))
    if any(bucket >= BUCKETS for bucket in buckets) or len(set(buckets)) != len(buckets):
        raise ValueError("buckets out of range or duplicated")
    return buckets


def _unpack(layout: Struct, value: object) -> list[tuple[Any, ...]]:
    return list(layout.iter_unpack(read_bytes(value, 0, _LIST_MAX, layout.size)))
