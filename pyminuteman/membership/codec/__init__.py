"""Encodes and decodes messages, before they are sealed. Pure.

The layout is described in ``docs/internals/wire.md``. One byte of protocol version, then MessagePack arrays in sequence,
each ``[type, fields...]``; type 0 identifies the sender. A wrong type, a number out of range, an overlong list or a
trailing byte rejects the whole payload. Unknown types and extra fields are skipped, so that later minor versions can add them.

Id lists are one byte string (16 bytes each, 32 with epoch and version), which decodes ten times faster than a list of lists and
cannot nest. ``encoding`` and ``decoding`` have the fields of each message.
"""

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

import msgpack

from pyminuteman.membership.codec.decoding import READERS, TOPIC_MAX_BYTES, read_peer
from pyminuteman.membership.codec.encoding import CUTTERS, WRITERS, encode_identity
from pyminuteman.membership.errors import LocalProtocolError, RemoteProtocolError
from pyminuteman.membership.messages import LIST_MAX, Message, Peer
from pyminuteman.membership.records import MSGPACK_CAPS

PROTOCOL_VERSIONS: Final = (1, 1)
"""Lowest and highest protocol version that this release speaks. Versions of one major (``version >> 4``) differ only by
messages and fields that the older of them skip."""
STREAM_MAX_BYTES: Final = 16 * 1024 * 1024

_DATAGRAM_MAX_BYTES: Final = 9000
_DATAGRAMS_PER_MESSAGE: Final = 8  # with more, one is likely lost on a lossy path, and the burst fills queues
_DATAGRAM_MESSAGES: Final = 64
_STREAM_MESSAGES: Final = 4096
_IDENTITY: Final = 0
_TYPE_MAX: Final = 127  # one byte


class Unpacked(NamedTuple):
    """A decoded payload. ``sender`` is None if it was omitted; ``unknown`` counts the skipped messages of unknown type."""

    sender: Peer | None
    messages: tuple[Message, ...]
    unknown: int


def agree(mine: tuple[int, int], theirs: tuple[int, int]) -> int | None:
    """The highest protocol version in both ranges (lowest, highest), or None when they have none in common."""
    version = min(mine[1], theirs[1])
    return version if version >= max(mine[0], theirs[0]) else None


def pack(
    messages: Sequence[Message], sender: Peer | None, *, limit: int, version: int = PROTOCOL_VERSIONS[0]
) -> tuple[list[bytes], list[bytes]]:
    """Encode messages, in order, into as few payloads as possible. Return those for datagrams and those for TCP.

    A message that fits no datagram goes over TCP. Records, digests, announcements and requests are split instead, as long as
    at most eight datagrams hold them.

    ``limit`` is the size of a datagram less the keyring's ``overhead``. ``version`` is the highest protocol version shared with
    the receiver (:func:`agree`), or our lowest if that is unknown. ``sender``, if given, starts every payload.

    Raises:
        LocalProtocolError: A message is too large even for TCP, or a digest has a version outside its buckets.
    """
    head = bytes((version,)) if sender is None else bytes((version,)) + encode_identity(sender)
    room, stream_room = limit - len(head), STREAM_MAX_BYTES - len(head)
    small: list[bytes] = []
    large: list[bytes] = []
    for message in messages:
        whole = WRITERS.get(type(message))
        if whole is not None:
            piece = whole(message)
            (small if len(piece) <= room else large).append(piece)
            continue
        parts = CUTTERS[type(message)](message)
        pieces = parts.cut(room)
        if len(pieces) <= _DATAGRAMS_PER_MESSAGE and all(len(piece) <= room for piece in pieces):
            small += pieces
        else:
            large += parts.cut(stream_room)
    for piece in large:
        if len(piece) > stream_room:
            raise LocalProtocolError(f"a message of {len(piece)} bytes is above the {STREAM_MAX_BYTES} that a payload may have")
    return _fill(head, small, room, _DATAGRAM_MESSAGES), _fill(head, large, stream_room, _STREAM_MESSAGES)


def _fill(head: bytes, pieces: list[bytes], room: int, max_messages: int) -> list[bytes]:
    if len(pieces) <= 1:
        return [head + piece for piece in pieces]
    payloads, group, size = [], [head], 0
    for piece in pieces:
        if size + len(piece) > room or len(group) > max_messages:
            payloads.append(b"".join(group))
            group, size = [head], 0
        group.append(piece)
        size += len(piece)
    return [*payloads, b"".join(group)]


_CAPS: Final = {**MSGPACK_CAPS, "max_array_len": LIST_MAX, "max_str_len": TOPIC_MAX_BYTES}
_DATAGRAM_CAPS: Final = {**_CAPS, "max_bin_len": _DATAGRAM_MAX_BYTES}
_STREAM_CAPS: Final = {**_CAPS, "max_bin_len": STREAM_MAX_BYTES}


def unpack(plain: bytes, *, stream: bool = False) -> Unpacked:
    """Decode an authenticated payload. With ``stream`` the larger limits of TCP apply.

    Raises:
        RemoteProtocolError: It is malformed, or of another major version. No part of it is used.
    """
    size, max_messages = (STREAM_MAX_BYTES, _STREAM_MESSAGES) if stream else (_DATAGRAM_MAX_BYTES, _DATAGRAM_MESSAGES)
    if not 1 < len(plain) <= size:
        raise RemoteProtocolError(f"a payload of {len(plain)} bytes")
    lowest, highest = PROTOCOL_VERSIONS
    if not lowest <= plain[0] <= highest | 15:
        raise RemoteProtocolError(
            f"protocol version {plain[0]}: this node speaks {lowest} to {highest}, so one of the two must be upgraded"
        )
    try:
        return _read(_arrays(plain, max_messages, _STREAM_CAPS if stream else _DATAGRAM_CAPS))
    except (ValueError, TypeError, IndexError, msgpack.UnpackException) as error:
        raise RemoteProtocolError(f"payload: {error}") from None


def _arrays(plain: bytes, max_messages: int, caps: dict[str, Any]) -> list[Any]:
    body = plain[1:]
    if body[1:2] != b"\0":  # else the identity is first, so there is more
        try:
            return [msgpack.unpackb(body, **caps)]  # most payloads are one heartbeat, and this takes a quarter of the time
        except msgpack.ExtraData:
            pass
    unpacker = msgpack.Unpacker(None, read_size=len(body), max_buffer_size=len(body), **caps)
    unpacker.feed(body)
    arrays: list[Any] = []
    end = 0
    # Iterating over the unpacker would stop silently at a truncated message.
    while end < len(body):
        if len(arrays) > max_messages:  # the identity is one more than the messages
            raise ValueError(f"more than {max_messages} messages")
        arrays.append(unpacker.unpack())
        end = unpacker.tell()
    return arrays


def _read(arrays: list[Any]) -> Unpacked:
    sender, unknown = None, 0
    messages: list[Message] = []
    for position, fields in enumerate(arrays):
        if type(fields) is not list or not fields:
            raise ValueError("a message is a list that begins with its type")
        kind = fields[0]
        if type(kind) is not int or not 0 <= kind <= _TYPE_MAX:
            raise ValueError(f"message type {kind!r:.40}")
        reader = READERS.get(kind)
        if reader is not None:
            messages.append(reader(fields))
        elif kind != _IDENTITY:
            unknown += 1
        elif position == 0:
            sender = read_peer(fields[1:])
        else:
            raise ValueError("the sender's identity must come first")
    return Unpacked(sender, tuple(messages), unknown)
