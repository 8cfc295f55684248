"""Requests and responses of etcd's JSON gRPC gateway. Pure.

In JSON, keys and values are base64, integers are strings, and fields with their protobuf default are omitted. A malformed
response raises :class:`~pyminuteman.etcd.errors.EtcdAnswerInvalid`; it is never treated as empty.

Sources: etcd 3.4, ``api/etcdserverpb/rpc.proto`` and ``mvccpb/kv.proto`` (the messages), "gRPC gateway" of its documentation
(the mapping), ``google/rpc/code.proto`` (status codes).
"""

import base64
import binascii
import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final, assert_never

from pyminuteman._util.strings import parse_digits
from pyminuteman.etcd.errors import (
    EtcdAnswerInvalid,
    EtcdCompacted,
    EtcdError,
    EtcdRefused,
    EtcdUnavailable,
    GatewayUnusable,
    LeaseGone,
)

type Json = dict[str, object]

UNAUTHENTICATED: Final = 16
"""Status code of gRPC: a token is missing, or has expired."""
TOKEN_REFUSALS: Final = ("invalid auth token", "user name is empty", "revision of auth store is old")
"""Errors after which etcd's own client gets a new token (``client/v3/retry_interceptor.go``, ``shouldRefreshToken``). The last
concerns JWTs: any change to a user or role invalidates them all."""
_NOT_FOUND: Final = 5
_OUT_OF_RANGE: Final = 11
_TRANSIENT: Final = frozenset({1, 4, 13, 14})
"""CANCELLED, DEADLINE_EXCEEDED, INTERNAL (the gateway lost its member), UNAVAILABLE: worth trying the next member."""
_TOO_MANY: Final = "too many requests"
"""Also transient, but shares its code RESOURCE_EXHAUSTED with a full database (``api/v3rpc/rpctypes/error.go``)."""
_COMMON_NAME: Final = "CommonName of client sending a request against gateway"
"""The beginning of a refusal in plain text (``accessController`` in ``embed/serve.go``)."""
_NO_SUCH_PATH: Final = 404
_SERVER_ERROR: Final = 500
_INT64_MAX: Final = 2**63 - 1


# -- response types -------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class KeyValue:
    """A key with its value, the revision of its last change, and its lease (0 for none)."""

    key: bytes
    value: bytes
    mod_revision: int
    lease: int = 0


@dataclass(frozen=True, slots=True)
class Header:
    """A response header: the cluster and the revision of its store."""

    cluster_id: int
    revision: int


@dataclass(frozen=True, slots=True)
class Range:
    """A range response, in key order; ``more`` is set if it was truncated.

    ``count`` covers the whole range, regardless of the limit and the revision filter.
    """

    header: Header
    items: tuple[KeyValue, ...]
    more: bool
    count: int = 0


@dataclass(frozen=True, slots=True)
class Event:
    """A change to a key; ``item`` is None for a deletion."""

    key: bytes
    revision: int
    item: KeyValue | None


@dataclass(frozen=True, slots=True)
class WatchAnswer:
    """A watch message: creation, events, a progress notification or cancellation.

    ``compact_revision`` is above 0 when it ended because the history from the revision asked for is gone.
    """

    header: Header
    created: bool = False
    canceled: bool = False
    compact_revision: int = 0
    reason: str = ""
    events: tuple[Event, ...] = ()


@dataclass(frozen=True, slots=True)
class Transaction:
    """A transaction's result. ``found`` has an entry per operation that ran: a Range for a Get, otherwise None."""

    header: Header
    succeeded: bool
    found: tuple[Range | None, ...]


# -- requests -------------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Compare:
    """A condition: the key was last changed at this revision, or (0) does not exist."""

    key: bytes
    mod_revision: int


@dataclass(frozen=True, slots=True)
class Put:
    """Set a key, under a lease or (0) under none."""

    key: bytes
    value: bytes
    lease: int = 0


@dataclass(frozen=True, slots=True)
class Delete:
    """Delete a key, or the range ``[key, end)``."""

    key: bytes
    end: bytes = b""


@dataclass(frozen=True, slots=True)
class Get:
    """Read a key, or the range ``[key, end)``."""

    key: bytes
    end: bytes = b""


type Operation = Put | Delete | Get


def prefix_end(prefix: bytes) -> bytes:
    """Return the first key after a prefix, or a zero byte ("no upper bound"), like ``clientv3.GetPrefixRangeEnd``."""
    kept = prefix.rstrip(b"\xff")
    return kept[:-1] + bytes([kept[-1] + 1]) if kept else b"\0"


def range_request(key: bytes, end: bytes = b"", *, limit: int = 0, revision: int = 0, changed_from: int = 0) -> Json:
    """Build a request for a key or ``[key, end)``: at most ``limit`` keys, at ``revision`` (0: the latest).

    ``changed_from`` selects keys that were last changed at that revision or later.
    """
    return _without_defaults(
        key=_encode(key),
        range_end=_encode(end),
        limit=str(limit),
        revision=str(revision),
        min_mod_revision=str(changed_from),
    )


def transaction_request(compare: Sequence[Compare], success: Sequence[Operation], failure: Sequence[Operation] = ()) -> Json:
    """Build a transaction that runs ``success`` if all comparisons hold, and ``failure`` otherwise."""
    return {
        "compare": [
            {"target": "MOD", "result": "EQUAL", "key": _encode(comparison.key), "mod_revision": str(comparison.mod_revision)}
            for comparison in compare
        ],
        "success": [_operation(operation) for operation in success],
        "failure": [_operation(operation) for operation in failure],
    }


def watch_request(key: bytes, end: bytes, start_revision: int) -> Json:
    """Build a watch from ``start_revision`` (1 or more), with progress notifications."""
    request = _without_defaults(key=_encode(key), range_end=_encode(end), start_revision=str(start_revision))
    return {"create_request": {**request, "progress_notify": True}}


def lease_request(lease: int, ttl_seconds: int = 0) -> Json:
    """Build a lease request: with a TTL to grant, without one to renew or revoke."""
    return _without_defaults(ID=str(lease), TTL=str(ttl_seconds))


def _operation(operation: Operation) -> Json:
    match operation:
        case Put(key, value, lease):
            return {"request_put": _without_defaults(key=_encode(key), value=_encode(value), lease=str(lease))}
        case Delete(key, end):
            return {"request_delete_range": _without_defaults(key=_encode(key), range_end=_encode(end))}
        case Get(key, end):
            return {"request_range": range_request(key, end)}
        case _:
            assert_never(operation)


def _without_defaults(**fields: str) -> Json:
    return {name: value for name, value in fields.items() if value not in {"", "0"}}


def _encode(data: bytes) -> str:
    return base64.b64encode(data).decode()


# -- response parsing -----------------------------------------------------------------------------------------------------


def read_range(answer: object) -> Range:
    """Parse a ``/v3/kv/range`` response."""
    fields = _object(answer, "an answer")
    items = tuple(_key_value(item) for item in _list(fields, "kvs"))
    return Range(_header(fields), items, _flag(fields, "more"), _number(fields, "count"))


def read_transaction(answer: object) -> Transaction:
    """Parse a ``/v3/kv/txn`` response."""
    fields = _object(answer, "an answer")
    header = _header(fields)
    ranges: list[Range | None] = []
    for response in _list(fields, "responses"):
        result = _object(response, "a response").get("response_range")
        ranges.append(None if result is None else read_range({"header": fields["header"], **_object(result, "response_range")}))
    return Transaction(header, _flag(fields, "succeeded"), tuple(ranges))


def read_watch(message: object) -> WatchAnswer:
    """Parse a ``/v3/watch`` message.

    Raises:
        EtcdError: The message reports a failure; mapped as in :func:`read_refusal`.
    """
    fields = _object(message, "a message of a watch")
    if "error" in fields:
        raise _refusal(_object(fields["error"], "error"), 0)
    result = _object(fields.get("result"), "result")
    return WatchAnswer(
        _header(result),
        _flag(result, "created"),
        _flag(result, "canceled"),
        _number(result, "compact_revision"),
        _text(result, "cancel_reason"),
        tuple(_event(event) for event in _list(result, "events")),
    )


def read_lease(answer: object) -> int:
    """Return the TTL in seconds from a ``/v3/lease/grant`` response. It may exceed the requested one."""
    fields = _object(answer, "an answer")
    if _text(fields, "error"):
        raise EtcdRefused(_text(fields, "error"), 0)
    seconds = _number(fields, "TTL")
    if seconds < 1:
        raise EtcdAnswerInvalid("the granted lease has no TTL")
    return seconds


def read_keep_alive(message: object) -> int:
    """Return the TTL in seconds from a ``/v3/lease/keepalive`` message; 0 if the lease is gone."""
    fields = _object(message, "a message")
    if "error" in fields:
        raise _refusal(_object(fields["error"], "error"), 0)
    return _number(_object(fields.get("result"), "result"), "TTL")


def read_token(answer: object) -> str:
    """Return the token from a ``/v3/auth/authenticate`` response."""
    token = _text(_object(answer, "an answer"), "token")
    if not token:
        raise EtcdAnswerInvalid("the authentication response has no token")
    return token


def read_refusal(status: int, body: str) -> EtcdError:
    """Convert an HTTP error response (400 and above) to an exception."""
    if body.startswith(_COMMON_NAME):
        return GatewayUnusable(
            "with authentication, etcd's JSON gateway refuses a client certificate that has a common name; use one without a CN"
        )
    try:
        document = json.loads(body)
    except ValueError, RecursionError:
        document = None
    return _refusal(document if isinstance(document, dict) else {}, status)


def is_unauthenticated(error: EtcdError) -> bool:
    """Whether the error means that the token is missing or stale."""
    return isinstance(error, EtcdRefused) and (
        error.code == UNAUTHENTICATED or any(text in str(error) for text in TOKEN_REFUSALS)
    )


def _refusal(fields: Mapping[str, object], status: int) -> EtcdError:
    inner = fields.get("error")
    if isinstance(inner, dict):  # streaming calls nest the error, even before the first message
        fields = inner
    code = fields.get("code", fields.get("grpc_code"))
    text = fields.get("error") or fields.get("message")
    if not isinstance(text, str) or isinstance(code, bool) or not isinstance(code, int):
        if status >= _SERVER_ERROR:  # a proxy in between, or a member that is starting
            return EtcdUnavailable(f"it answered {status}")
        if status == _NO_SUCH_PATH:
            return GatewayUnusable(
                "it answered 404, so its JSON gateway is probably off: set enable-grpc-gateway to true "
                "(expected the v3 API of etcd 3.4 or later)"
            )
        return EtcdAnswerInvalid(f"it answered {status}; expected the v3 API of etcd 3.4 or later")
    if code == _OUT_OF_RANGE and "compacted" in text:
        return EtcdCompacted(text)
    if code == _NOT_FOUND and "lease" in text:
        return LeaseGone(text)
    return EtcdUnavailable(text) if code in _TRANSIENT or _TOO_MANY in text else EtcdRefused(text, code)


def _header(fields: Mapping[str, object]) -> Header:
    header = _object(fields.get("header"), "header")
    cluster_id, revision = _digits(header, "cluster_id", 2**64 - 1), _number(header, "revision")
    return Header(cluster_id, revision)


def _key_value(document: object) -> KeyValue:
    fields = _object(document, "a key")
    return KeyValue(_bytes(fields, "key"), _bytes(fields, "value"), _number(fields, "mod_revision"), _number(fields, "lease"))


def _event(document: object) -> Event:
    fields = _object(document, "an event")
    item = _key_value(fields.get("kv"))
    kind = fields.get("type", "PUT")
    if not isinstance(kind, str) or kind not in {"PUT", "DELETE"}:
        raise EtcdAnswerInvalid(f"unknown event type {kind!r}")
    return Event(item.key, item.mod_revision, item if kind == "PUT" else None)


def _object(value: object, what: str) -> dict[str, object]:
    if not isinstance(value, dict):
        raise EtcdAnswerInvalid(f"{what} is not a JSON object")
    return value


def _list(fields: Mapping[str, object], name: str) -> list[object]:
    value = fields.get(name, [])
    if not isinstance(value, list):
        raise EtcdAnswerInvalid(f"{name} is not a list")
    return value


def _flag(fields: Mapping[str, object], name: str) -> bool:
    value = fields.get(name, False)
    if not isinstance(value, bool):
        raise EtcdAnswerInvalid(f"{name} is neither true nor false")
    return value


def _text(fields: Mapping[str, object], name: str) -> str:
    value = fields.get(name, "")
    if not isinstance(value, str):
        raise EtcdAnswerInvalid(f"{name} is not a string")
    return value


def _number(fields: Mapping[str, object], name: str) -> int:
    return _digits(fields, name, _INT64_MAX)


def _digits(fields: Mapping[str, object], name: str, maximum: int) -> int:
    value = fields.get(name, 0)
    if isinstance(value, str):
        value = parse_digits(value)
    if isinstance(value, bool) or not isinstance(value, int) or not 0 <= value <= maximum:
        raise EtcdAnswerInvalid(f"{name} is not a number from 0 to {maximum}")
    return value


def _bytes(fields: Mapping[str, object], name: str) -> bytes:
    try:
        return base64.b64decode(_text(fields, name), validate=True)
    except binascii.Error, ValueError:
        raise EtcdAnswerInvalid(f"{name} is not base64") from None


class LineSplitter:
    """Splits a chunked stream into lines: each watch message is one line of JSON."""

    def __init__(self, most: int) -> None:
        self._max_bytes = most
        self._partial = bytearray()

    def feed(self, piece: bytes) -> list[bytes]:
        """Return the non-empty lines that this piece completes, without their newlines.

        Raises:
            EtcdAnswerInvalid: A line is too long.
        """
        first, *others = piece.split(b"\n")
        self._partial += first
        lines = []
        for other in others:
            lines.append(bytes(self._partial))
            self._partial = bytearray(other)
        if max(map(len, (*lines, self._partial))) > self._max_bytes:
            raise EtcdAnswerInvalid(f"a message has more than {self._max_bytes} bytes")
        return [line for line in lines if line.strip()]
