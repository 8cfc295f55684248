"""The HTTP server of the test doubles: it records requests, and breaks responses where a test asks for it."""

import json
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any, Final

import h11
import trio

from pyminuteman._util.nurseries import open_background

_RECEIVE_BYTES: Final = 1 << 16
_REQUEST_MAX_BYTES: Final = 1 << 20


@dataclass(frozen=True, slots=True)
class Request:
    """A received HTTP request."""

    method: str
    target: str
    """Path and query."""
    headers: Mapping[str, str]
    """Names in lower case."""
    body: bytes
    at: float = 0.0
    """When it had arrived, in seconds of trio's clock."""

    @property
    def path(self) -> str:
        return self.target.partition("?")[0]

    @property
    def json(self) -> Any:
        """The body as JSON; None if it is invalid."""
        try:
            return json.loads(self.body)
        except ValueError:
            return None


@dataclass(frozen=True, slots=True, kw_only=True)
class Fault:
    """A fault to inject into one response.

    Attributes:
        status: Respond with this status instead.
        headers: The headers sent with ``status``.
        body: The body sent with ``status``.
        hang: Never respond.
        cut_after: Break the connection after so many bytes of the body.
        end_after: End the body after so many bytes as if that were all.
        pause_seconds: Between the pieces of the body.
        piece: Bytes in a piece; 0 for the whole in one.
    """

    status: int = 0
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes = b""
    hang: bool = False
    cut_after: int | None = None
    end_after: int | None = None
    pause_seconds: float = 0.0
    piece: int = 0


class Reply:
    """A response writer. Each write is sent at once."""

    def __init__(self, stream: trio.SocketStream, connection: h11.Connection) -> None:
        self._stream = stream
        self._connection = connection

    async def begin(self, status: int = 200, headers: Mapping[str, str] | None = None) -> None:
        """Send the head. Without a ``content-length``, h11 sends the body in chunks."""
        await self._send(h11.Response(status_code=status, headers=list((headers or {}).items())))

    async def write(self, data: bytes) -> None:
        if data:
            await self._send(h11.Data(data=data))

    async def end(self) -> None:
        await self._send(h11.EndOfMessage())

    async def send(
        self, status: int, body: bytes = b"", headers: Mapping[str, str] | None = None, fault: Fault | None = None
    ) -> None:
        """Send a whole response, applying the fault; ``cut_after`` raises ConnectionAbortedError to break the connection."""
        fault = fault or Fault()
        await self.begin(status, headers)
        cut = fault.cut_after if fault.cut_after is not None else fault.end_after
        shown = body if cut is None else body[:cut]
        step = fault.piece or len(shown) or 1
        for at in range(0, len(shown), step):
            await self.write(shown[at : at + step])
            await trio.sleep(fault.pause_seconds)
        if fault.cut_after is not None:
            raise ConnectionAbortedError
        await self.end()

    async def _send(self, event: Any) -> None:
        data = self._connection.send(event)
        if data:
            await self._stream.send_all(data)


Handler = Callable[[Request, Reply], Awaitable[None]]


class HttpDouble:
    """An HTTP server on loopback at the base ``url``, which records its ``requests`` in order."""

    def __init__(self, handler: Handler, port: int) -> None:
        self._handler = handler
        self.port = port
        self.url = f"http://127.0.0.1:{port}"
        self.requests: list[Request] = []

    async def serve(self, stream: trio.SocketStream) -> None:
        connection = h11.Connection(h11.SERVER)
        async with stream:
            try:
                while (request := await self._receive(stream, connection)) is not None:
                    self.requests.append(request)
                    await self._handler(request, Reply(stream, connection))
                    if connection.our_state is not h11.DONE or connection.their_state is not h11.DONE:
                        return
                    connection.start_next_cycle()
            except OSError, trio.BrokenResourceError, trio.ClosedResourceError, h11.ProtocolError:
                pass  # the client went, or the handler broke it off

    @staticmethod
    async def _receive(stream: trio.SocketStream, connection: h11.Connection) -> Request | None:
        head: h11.Request | None = None
        body = bytearray()
        while True:
            event = connection.next_event()
            if event is h11.NEED_DATA:
                connection.receive_data(await stream.receive_some(_RECEIVE_BYTES))
            elif isinstance(event, h11.Request):
                head = event
            elif isinstance(event, h11.Data):
                body += event.data
                if len(body) > _REQUEST_MAX_BYTES:
                    return None
            elif isinstance(event, h11.EndOfMessage) and head is not None:
                headers = {name.decode(): value.decode() for name, value in head.headers}
                return Request(head.method.decode(), head.target.decode(), headers, bytes(body), trio.current_time())
            else:
                return None


@asynccontextmanager
async def open_http_double(handler: Handler, *, port: int = 0) -> AsyncIterator[HttpDouble]:
    """Serve on loopback while the block runs; then every connection is cut."""
    listeners = await trio.open_tcp_listeners(port, host="127.0.0.1")
    double = HttpDouble(handler, listeners[0].socket.getsockname()[1])
    async with open_background() as nursery:
        nursery.start_soon(trio.serve_listeners, double.serve, listeners)
        yield double
