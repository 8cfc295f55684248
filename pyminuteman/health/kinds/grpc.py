"""The check of gRPC's health service: one call on a new connection.

It needs h2, from the extra ``grpc``. That is loaded by the first such check, so other nodes do not pay for it.
"""

import logging
import math
import ssl
import threading
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

import trio

from pyminuteman.addresses import format_endpoint
from pyminuteman.extras import needs_extra
from pyminuteman.health.checks import CheckFailed, _TurnedAway, broken_stream, connected, server_name
from pyminuteman.health.dialogue import read_the_rest
from pyminuteman.health.grpc_messages import PATH, failure_in, question
from pyminuteman.health.streams import Stream, TLSStream, stream_of

_REPLY_MAX_BYTES: Final = 32768
"""gRPC suggests 8 KiB each for headers and trailers. This fits into HTTP/2's first window, so none has to be opened."""
_FRAME_MIN_BYTES: Final = 9
_STREAM: Final = 1
_is_loaded: Final = threading.Event()


@dataclass(frozen=True, slots=True, kw_only=True)
class GRPCCheck:
    """Passes when the server answers ``SERVING``. The other fields are those of ``HTTPCheck``."""

    address: str
    port: int
    service: str
    timeout_seconds: float
    """The deadline that the server is told. The caller enforces it."""
    host: str = ""
    sni: str = ""
    tls: ssl.SSLContext | None = None
    headers: tuple[tuple[str, str], ...] = field(default=(), repr=False)
    backend_name: str = field(default="", repr=False, compare=False)

    async def run(self) -> None:
        if not _is_loaded.is_set():
            await trio.to_thread.run_sync(_load_h2)
        call = _Call(self._headers(), question(self.service))
        async with connected(self.address, self.port) as sock:
            stream = stream_of(sock, self.tls, server_name(self))
            try:
                await self._make(call, stream)
            except trio.BrokenResourceError as error:
                raise broken_stream(self, error.__cause__) from None
            with suppress(trio.BrokenResourceError):
                await stream.send_all(call.farewell())
            await read_the_rest(stream, sock, closes_first=True)
        if failure := failure_in(call.headers, call.body, self.service):
            raise self._failure(failure.words, is_servers_fault=failure.is_servers_fault)

    async def _make(self, call: _Call, stream: Stream) -> None:
        if isinstance(stream, TLSStream):
            protocol = await stream.agreed_protocol()
            if protocol != "h2":  # RFC 9113, 3.2
                raise self._failure("the server does not offer HTTP/2 in its handshake (ALPN), which gRPC needs")
        while not call.has_ended:
            if data := call.data_to_send():
                await stream.send_all(data)
            try:
                call.receive(await stream.receive_some())
            except _BrokenCall as error:
                advice = '; if it expects TLS, use the kind "grpcs"' if self.tls is None and not call.has_begun else ""
                raise self._failure(f"{error}{advice}") from None

    def _headers(self) -> list[tuple[str, str]]:
        required = {
            ":method": "POST",
            ":scheme": "http" if self.tls is None else "https",
            ":path": PATH,
            ":authority": self.host or format_endpoint(self.address, self.port),
            "grpc-timeout": f"{math.ceil(self.timeout_seconds * 1000)}m",
            "te": "trailers",
            "content-type": "application/grpc",
        }
        given = {"user-agent": "minuteman-health"} | {name.lower(): value for name, value in self.headers}
        return [*required.items(), *((name, value) for name, value in given.items() if name not in required)]

    def _failure(self, words: str, *, is_servers_fault: bool = False) -> CheckFailed:
        kind = CheckFailed if is_servers_fault else _TurnedAway
        return kind(f"{format_endpoint(self.address, self.port)}: {words}")


def _load_h2() -> None:
    with needs_extra("grpc"):
        import h2.connection  # noqa: F401, PLC0415 - see the module's docstring
    # At the level DEBUG, hpack logs the headers that it encodes, and those of a check may be secret.
    for name in ("hpack.hpack", "hpack.table"):
        logging.getLogger(name).addFilter(lambda record: record.levelno > logging.DEBUG)
    _is_loaded.set()


class _BrokenCall(Exception):
    """The call cannot end with an answer. The message says why."""


class _Call:
    """One request and its response in HTTP/2, without any I/O."""

    def __init__(self, headers: list[tuple[str, str]], body: bytes) -> None:
        from h2.connection import H2Connection  # noqa: PLC0415 - see the module's docstring

        self.headers: dict[bytes, bytes] = {}
        """Those of the response, and its trailers."""
        self.body = b""
        self.has_begun = False
        """Whether the server has shown that it speaks HTTP/2."""
        self.has_ended = False
        self._size = 0
        self._connection = H2Connection()
        self._connection.initiate_connection()
        self._connection.send_headers(_STREAM, headers)
        self._connection.send_data(_STREAM, body, end_stream=True)

    def data_to_send(self) -> bytes:
        return self._connection.data_to_send()

    def farewell(self) -> bytes:
        self._connection.close_connection()
        return self.data_to_send()

    def receive(self, data: bytes | bytearray) -> None:
        """Take what the server has sent; nothing if it has closed the connection. Raises _BrokenCall."""
        from h2.exceptions import H2Error  # noqa: PLC0415 - see the module's docstring

        if not data:
            raise _BrokenCall("the connection was closed without an answer")
        if not self._size and data.startswith(b"HTTP/1"):
            raise _BrokenCall("the server answers in HTTP/1, and gRPC needs HTTP/2")
        if not self._size and data[0]:  # the first frame has the server's settings, and is short (RFC 9113, 3.4)
            raise _BrokenCall("the reply is not HTTP/2")
        self._size += len(data)
        if self._size > _REPLY_MAX_BYTES:
            raise _BrokenCall(f"the reply has more than {_REPLY_MAX_BYTES} bytes")
        # One frame at a time, because _follow must see a GOAWAY before h2 sees the next frame.
        for at in range(0, len(data), _FRAME_MIN_BYTES):
            try:
                events = self._connection.receive_data(bytes(data[at : at + _FRAME_MIN_BYTES]))
            except H2Error as error:  # its message may quote a header
                raise _BrokenCall(f"the reply is not valid HTTP/2 ({type(error).__name__})") from None
            for event in events:
                self._follow(event)
            if self.has_ended:
                return

    def _follow(self, event: object) -> None:
        from h2 import connection, events  # noqa: PLC0415 - see the module's docstring

        self.has_begun = True
        match event:
            case events.ResponseReceived() | events.TrailersReceived():
                self.headers.update((bytes(name), bytes(value)) for name, value in event.headers)
            case events.DataReceived():
                self.body += event.data
            case events.StreamEnded(stream_id=1):
                self.has_ended = True
            case events.StreamReset(stream_id=1):
                raise _BrokenCall(f"the server has reset the call with error {int(event.error_code)} of HTTP/2")
            case events.ConnectionTerminated() if event.error_code or not event.last_stream_id:
                raise _BrokenCall("the server has ended the connection (GOAWAY) without an answer")
            case events.ConnectionTerminated():
                # It takes no further calls, but answers this one (RFC 9113, 6.8). h2 would reject that answer.
                self._connection.state_machine.state = connection.ConnectionState.CLIENT_OPEN
