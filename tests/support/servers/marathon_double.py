"""A test double of Marathon over HTTP on loopback: apps, their tasks, an event stream and injectable faults.

No real Marathon is available to the tests: the responses follow its documentation.
"""

import json
from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from urllib.parse import parse_qs, urlsplit

import trio

from tests.support.servers.http_double import Fault, HttpDouble, Reply, Request, open_http_double


class MarathonDouble:
    """One instance of Marathon.

    Attributes:
        apps: The response of ``/v2/apps``: an object with ``apps``, or any invalid value.
        leader: Where requests are redirected to; empty to answer them.
        faults: Faults for the next responses of ``/v2/apps``, one each.
        events_faults: The same for ``/v2/events``.
        filters: Whether clients can filter events, as since 1.3.7.
    """

    server: HttpDouble

    def __init__(self, *apps: object) -> None:
        self.apps: object = {"apps": list(apps)}
        self.leader = ""
        self.faults: deque[Fault] = deque()
        self.events_faults: deque[Fault] = deque()
        self.filters = True
        self._listeners: dict[trio.MemorySendChannel[bytes | None], frozenset[str]] = {}

    @property
    def listeners(self) -> int:
        """The number of open event streams."""
        return len(self._listeners)

    async def tell(self, kind: str, **fields: object) -> None:
        """Send an event to its subscribers, with Marathon's line endings."""
        data = json.dumps({"eventType": kind, **fields})
        for listener, wanted in list(self._listeners.items()):
            if not wanted or kind in wanted:
                await listener.send(f"event: {kind}\r\ndata: {data}\r\n\r\n".encode())

    async def tell_bytes(self, data: bytes | None) -> None:
        """Send raw bytes to all subscribers; None ends their streams."""
        for listener in list(self._listeners):
            await listener.send(data)

    async def handle(self, request: Request, reply: Reply) -> None:
        faults = self.events_faults if request.path == "/v2/events" else self.faults
        fault = faults.popleft() if faults else Fault()
        if fault.hang:
            await trio.sleep_forever()
        if fault.status:
            await reply.send(fault.status, fault.body, fault.headers)
        elif self.leader:
            await reply.send(307, b"", {"location": self.leader + request.target})
        elif request.target == "/v2/apps?embed=apps.tasks":
            body = self.apps if isinstance(self.apps, bytes) else json.dumps(self.apps).encode()
            await reply.send(200, body, {"content-type": "application/json"}, fault)
        elif request.path == "/v2/events":
            if request.headers.get("accept") == "text/event-stream":
                wanted = parse_qs(urlsplit(request.target).query).get("event_type", []) if self.filters else []
                await self._events(reply, frozenset(wanted))
            else:
                await reply.send(406)
        else:
            await reply.send(404, b'{"message":"Not found"}')

    async def _events(self, reply: Reply, wanted: frozenset[str]) -> None:
        send, receive = trio.open_memory_channel[bytes | None](1000)
        await reply.begin(200, {"content-type": "text/event-stream"})
        self._listeners[send] = wanted
        try:
            await self.tell("event_stream_attached")
            while (data := await receive.receive()) is not None:
                await reply.write(data)
            await reply.end()
        finally:
            self._listeners.pop(send)


@asynccontextmanager
async def open_marathon_double(double: MarathonDouble, *, port: int = 0) -> AsyncIterator[MarathonDouble]:
    """Serve the double on loopback while the block runs."""
    async with open_http_double(double.handle, port=port) as server:
        double.server = server
        yield double
