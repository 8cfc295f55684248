"""The question and the answer of gRPC's health service. Pure.

Sources: ``doc/health-checking.md`` and ``doc/PROTOCOL-HTTP2.md`` of gRPC, and "Encoding" in the manual of Protocol Buffers.
"""

import struct
from collections.abc import Iterator, Mapping
from http import HTTPStatus
from typing import Final, NamedTuple

PATH: Final = "/grpc.health.v1.Health/Check"
_PREFIX: Final = struct.Struct("!BI")
"""Whether a message is compressed, and its length."""
_VARINT, _FIXED_64, _WITH_LENGTH, _FIXED_32 = 0, 1, 2, 5
_FIRST_FIELD: Final = 1 << 3
"""Each of the two messages has one field, the service or its status. The last three bits of a tag are the field's type."""
_MORE: Final = 0x80
_SERVING: Final = 1
_OTHER_STATES: Final = {2: ("NOT_SERVING", 503), 3: ("SERVICE_UNKNOWN", 404)}
_ERRORS: Final = {
    b"1": ("CANCELLED", 499),
    b"3": ("INVALID_ARGUMENT", 400),
    b"4": ("DEADLINE_EXCEEDED", 504),
    b"5": ("NOT_FOUND", 404),
    b"6": ("ALREADY_EXISTS", 409),
    b"7": ("PERMISSION_DENIED", 403),
    b"8": ("RESOURCE_EXHAUSTED", 429),
    b"9": ("FAILED_PRECONDITION", 400),
    b"10": ("ABORTED", 409),
    b"11": ("OUT_OF_RANGE", 400),
    b"12": ("UNIMPLEMENTED", 404),
    b"13": ("INTERNAL", 500),
    b"14": ("UNAVAILABLE", 503),
    b"15": ("DATA_LOSS", 500),
    b"16": ("UNAUTHENTICATED", 401),
}
"""With their statuses of HTTP from ``google/rpc/code.proto``, except that a missing health service is like a missing page."""


class Failure(NamedTuple):
    """An answer other than ``SERVING``. :mod:`~pyminuteman.health.results` finds the status in the words again."""

    words: str
    is_servers_fault: bool = False


def question(service: str) -> bytes:
    """The body of the request. An empty name asks about the whole server."""
    name = service.encode()
    message = bytes([_FIRST_FIELD | _WITH_LENGTH, *_varint(len(name))]) + name if name else b""
    return _PREFIX.pack(0, len(message)) + message


def failure_in(headers: Mapping[bytes, bytes], body: bytes, service: str) -> Failure | None:
    """Judge a whole response, whose ``headers`` include its trailers. ``grpc-message`` may quote a secret, and is not shown."""
    code, status = headers.get(b"grpc-status"), headers.get(b":status", b"")
    if code is None and status != b"200" and status[:3].isdigit():
        number = int(status[:3])
        return Failure(f"answered {number}; that is a status of HTTP, and not of gRPC", _is_servers_fault(number))
    if code is None:
        return Failure("the answer is HTTP/2, but not gRPC")
    if code != b"0":
        return _like(*_ERRORS.get(code, ("UNKNOWN", 500)), service)
    try:
        state = _state_in(body)
    except IndexError, KeyError, ValueError, struct.error:
        return Failure("the answer is not a message of gRPC's health service")
    if state == _SERVING:
        return None
    return _like(*_OTHER_STATES.get(state, ("UNKNOWN", 503)), service)


def _like(name: str, status: int, service: str) -> Failure:
    words = f"answered {name} (like {status})"
    if name == "UNIMPLEMENTED":
        words += "; the server has no health service (grpc.health.v1.Health)"
    elif status == HTTPStatus.NOT_FOUND and service:
        words += f"; its health service does not know the name {service!r}"
    elif status == HTTPStatus.NOT_FOUND:
        words += "; its health service has no status for the whole server, so name a service in the check"
    return Failure(words, _is_servers_fault(status))


def _is_servers_fault(status: int) -> bool:
    return status >= HTTPStatus.INTERNAL_SERVER_ERROR


def _state_in(body: bytes) -> int:
    """The status in a ``HealthCheckResponse``. The fields that a later version may add are skipped."""
    is_compressed, length = _PREFIX.unpack_from(body)  # our request accepts no compression
    message, at, state = body[_PREFIX.size :], 0, 0
    while at < len(message):
        tag, at = _read_varint(message, at)
        if tag == _FIRST_FIELD | _VARINT:
            state, at = _read_varint(message, at)
        else:
            at = _end_of_field(message, at, tag & 7)
    if is_compressed or not at == length == len(message):
        raise ValueError
    return state


def _end_of_field(message: bytes, at: int, kind: int) -> int:
    if kind == _VARINT:
        return _read_varint(message, at)[1]
    if kind == _WITH_LENGTH:
        return sum(_read_varint(message, at))
    return at + {_FIXED_64: 8, _FIXED_32: 4}[kind]


def _varint(number: int) -> Iterator[int]:
    while number >= _MORE:
        number, low = divmod(number, _MORE)
        yield low | _MORE
    yield number


def _read_varint(message: bytes, at: int) -> tuple[int, int]:
    """The number, and where it ends."""
    number = 0
    for index in range(10):  # enough for 64 bits
        byte = message[at + index]
        number |= byte % _MORE << 7 * index
        if byte < _MORE:
            return number, at + index + 1
    raise ValueError
