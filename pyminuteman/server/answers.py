"""HTTP responses: JSON with an ETag, and a uniform error format."""

import json
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from hashlib import blake2b
from types import GeneratorType
from typing import Annotated, Any, Final, NamedTuple, Self

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from pyminuteman.api import schema
from pyminuteman.api.structs import Struct
from pyminuteman.errors import MinutemanError

JSON: Final = "application/json"


class ErrorText(Struct):
    """The details of an error."""

    code: Annotated[str, schema.described("Machine-readable.")]
    message: str
    hint: str


class Error(Struct):
    """The body of an error response."""

    error: ErrorText


class ApiError(MinutemanError):
    """A rejected request. Nothing was changed.

    ``code`` is machine-readable; ``hint`` tells the client what to do.
    """

    def __init__(self, status: int, code: str, message: str, hint: str = "", headers: Mapping[str, str] | None = None) -> None:
        super().__init__(message)
        self.status, self.code, self.message, self.hint = status, code, message, hint
        self.headers = dict(headers or {})


def error_body(code: str, message: str, hint: str = "") -> bytes:
    """The body of an error."""
    return dump(Error(error=ErrorText(code=code, message=message, hint=hint)))


def error_response(error: ApiError) -> Response:
    """The HTTP response for an error."""
    body = error_body(error.code, error.message, error.hint)
    return Response(body, error.status, headers=error.headers, media_type=JSON)


_encode: Final = msgspec.json.Encoder().encode


def _json(plain: object) -> bytes:
    """Encode as compact UTF-8 JSON. Lone surrogates are escaped rather than rejected."""
    try:
        return _encode(plain)
    except UnicodeEncodeError:
        return json.dumps(msgspec.to_builtins(plain), separators=(",", ":")).encode()


def dump(plain: object) -> bytes:
    """Encode as one line of JSON."""
    return _json(plain) + b"\n"


def dump_chunks(plain: object) -> Iterator[bytes]:
    """Like :func:`dump`, in chunks. A generator is encoded lazily, as a list."""
    yield from _pieces(plain)
    yield b"\n"


def _pieces(plain: object) -> Iterator[bytes]:
    if isinstance(plain, GeneratorType):
        separator = b"["
        for row in plain:
            yield separator
            yield from _pieces(row)
            separator = b","
        yield b"]" if separator == b"," else b"[]"
    elif isinstance(plain, Struct) and GeneratorType in map(type, vars(plain).values()):
        separator = b"{"
        fields: dict[str, object] = {}  # one call encodes all that stand before the next generator
        for name, value in vars(plain).items():
            if not isinstance(value, GeneratorType):
                fields[name] = value
                continue
            yield separator + _json(fields | {name: None})[1:].removesuffix(b"null}")
            yield from _pieces(value)
            separator, fields = b",", {}
        yield separator + _json(fields)[1:] if fields else b"}"
    else:
        yield _json(plain)


TAG_BYTES: Final = 16


def entity_tag(body: bytes) -> str:
    """A strong ETag: equal for equal bodies."""
    return f'"{blake2b(body, digest_size=TAG_BYTES).hexdigest()}"'


class Body(NamedTuple):
    """A response body in chunks, with its ETag."""

    pieces: tuple[bytes, ...] = ()
    tag: str = ""

    @classmethod
    def of(cls, whole: bytes) -> Self:
        return cls((whole,), entity_tag(whole))


class _ChunkedResponse(Response):
    """A large response that lets other tasks run between its chunks."""

    def __init__(self, pieces: Iterable[bytes], size: int | None, headers: Mapping[str, str], media_type: str) -> None:
        super().__init__(headers=headers, media_type=media_type)
        del self.headers["content-length"]
        if size is not None:
            self.headers["content-length"] = str(size)
        self._pieces = pieces

    async def __call__(self, _scope: object, _receive: object, send: Callable[[Any], Awaitable[None]]) -> None:
        await send({"type": "http.response.start", "status": self.status_code, "headers": self.raw_headers})
        for piece in self._pieces:
            await send({"type": "http.response.body", "body": piece, "more_body": True})
        await send({"type": "http.response.body", "body": b"", "more_body": False})


def chunked_response(pieces: Iterable[bytes], media_type: str, headers: Mapping[str, str] | None = None) -> Response:
    """A response sent in chunks, which may be generated lazily."""
    size = sum(map(len, pieces)) if isinstance(pieces, tuple) else None
    return _ChunkedResponse(pieces, size, headers or {}, media_type)


def etag_matches(request: Request, tag: str) -> bool:
    """Whether ``If-None-Match`` matches the tag (RFC 9110, section 13.1.2: weak comparison)."""
    header = request.headers.get("if-none-match", "")
    return header.strip() == "*" or tag in [candidate.strip().removeprefix("W/") for candidate in header.split(",")]


def response_with_tag(request: Request, body: Body, media_type: str) -> Response:
    """The body with its ETag, or 304 if the client already has it."""
    headers = {"etag": body.tag, "cache-control": "no-cache"}
    if etag_matches(request, body.tag):
        return Response(status_code=304, headers=headers)
    return chunked_response(body.pieces, media_type, headers)


def json_response(request: Request, plain: object) -> Response:
    """Plain data as JSON, with an ETag."""
    return response_with_tag(request, Body.of(dump(plain)), JSON)
