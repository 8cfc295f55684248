"""A test double of a Mesos master or agent over HTTP on loopback, with the original's quirks and injectable faults.

The test supplies the responses, and chooses how they are sent: chunks cut anywhere, redirects without a scheme, streams that
fall silent.
"""

import json
from collections import deque
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from math import inf
from typing import Final, Self

import trio

from tests.support.servers.http_double import Fault, HttpDouble, Reply, Request, open_http_double

_EMPTY_STATE: Final = {"pid": "master@127.0.0.1:5050", "slaves": [], "recovered_slaves": [], "frameworks": []}


class MesosDouble:
    """A master or an agent.

    Attributes:
        state: What ``GET /state`` answers.
        get_state: What ``GET_STATE`` answers.
        get_agent: What ``GET_AGENT`` answers; a master, which has none, says 501.
        history: Events that a new subscriber gets, the first of them ``SUBSCRIBED``.
        heartbeat_seconds: Between heartbeats; None for none.
        has_read_registry: False for a master that has just been elected. It answers ``/state`` as if the cluster were empty,
            and the operator API with 503.
        leader: Where requests are redirected to; empty for a leader. Mesos writes ``//10.0.0.2:5050``.
        token: The required ``Authorization`` header; empty for none.
        faults: Faults for the next responses, one each.
        piece: Streams go out in pieces of so many bytes, wherever that cuts; 0 sends each record whole.
        subscribers: The number of open streams.
    """

    def __init__(self) -> None:
        self.state: object = {}
        self.get_state: object = {}
        self.get_agent: object = None
        self.history: list[object] = []
        self.heartbeat_seconds: float | None = None
        self.has_read_registry = True
        self.leader = ""
        self.token = ""
        self.faults: deque[Fault] = deque()
        self.piece = 0
        self._subscribers: set[trio.MemorySendChannel[bytes | None]] = set()
        self._server: HttpDouble | None = None

    @classmethod
    def master(cls, events: Sequence[object]) -> Self:
        """A leading master that sends these events to each subscriber."""
        double = cls()
        double.history = list(events)
        return double

    @property
    def server(self) -> HttpDouble:
        assert self._server is not None  # a mistake of the test
        return self._server

    @property
    def url(self) -> str:
        return self.server.url

    @property
    def requests(self) -> list[Request]:
        return self.server.requests

    @property
    def subscribers(self) -> int:
        return len(self._subscribers)

    async def tell(self, *events: object) -> None:
        """Send events to current subscribers, and add them to the history for later ones."""
        self.history += events
        for event in events:
            await self.tell_bytes(encode_record(json.dumps(event).encode()))

    async def tell_bytes(self, data: bytes | None) -> None:
        """Send raw bytes to all subscribers; None ends their streams."""
        for subscriber in list(self._subscribers):
            await subscriber.send(data)

    async def handle(self, request: Request, reply: Reply) -> None:
        fault = self.faults.popleft() if self.faults else Fault()
        if fault.hang:
            await trio.sleep_forever()
        if fault.status:
            await reply.send(fault.status, fault.body, fault.headers)
        elif self.token and request.headers.get("authorization") != self.token:
            await reply.send(401, b"", {"www-authenticate": 'Basic realm="mesos-agent-readonly"'})
        elif self.leader:
            await reply.send(307, b"", {"location": self.leader + request.path})
        elif (request.method, request.path) in {("GET", "/state"), ("GET", "/state.json")}:
            await self._json(reply, self.state if self.has_read_registry else _EMPTY_STATE, fault)
        elif (request.method, request.path) != ("POST", "/api/v1"):
            await reply.send(404)
        else:
            await self._call(request, reply, fault)

    async def _call(self, request: Request, reply: Reply, fault: Fault) -> None:
        call = request.json
        kind = call.get("type") if isinstance(call, dict) else None
        if not self.has_read_registry:
            await reply.send(503, b"Master has not finished recovery")
        elif request.headers.get("content-type") != "application/json":
            await reply.send(415, b"Expecting 'Content-Type' of application/json")
        elif kind == "GET_STATE":
            await self._json(reply, self.get_state, fault)
        elif kind == "GET_AGENT" and self.get_agent is not None:
            await self._json(reply, self.get_agent, fault)
        elif kind == "SUBSCRIBE" and self.history:
            await self._stream(reply, fault)
        else:
            await reply.send(501 if kind else 400, b"Failed to validate call")

    @staticmethod
    async def _json(reply: Reply, document: object, fault: Fault) -> None:
        body = document if isinstance(document, bytes) else json.dumps(document).encode()
        await reply.send(200, body, {"content-type": "application/json"}, fault)

    async def _stream(self, reply: Reply, fault: Fault) -> None:
        send, receive = trio.open_memory_channel[bytes | None](1000)
        first = b"".join(encode_record(json.dumps(event).encode()) for event in self.history)
        self._subscribers.add(send)  # before the answer begins, because its client then counts on getting every event
        try:
            await reply.begin(200, {"content-type": "application/json"})
            await self._pieces(reply, first, fault)
            while True:
                data: bytes | None = encode_record(b'{"type":"HEARTBEAT"}')
                with trio.move_on_after(inf if self.heartbeat_seconds is None else self.heartbeat_seconds):
                    data = await receive.receive()
                if data is None:
                    break
                await self._pieces(reply, data, fault)
            await reply.end()
        finally:
            self._subscribers.discard(send)

    async def _pieces(self, reply: Reply, data: bytes, fault: Fault) -> None:
        if fault.cut_after is not None:
            await reply.write(data[: fault.cut_after])
            raise ConnectionAbortedError
        step = fault.piece or self.piece or len(data)
        for at in range(0, len(data), step):
            await reply.write(data[at : at + step])
            if step < len(data):
                await trio.sleep(fault.pause_seconds)


@asynccontextmanager
async def open_mesos_double(double: MesosDouble, *, port: int = 0) -> AsyncIterator[MesosDouble]:
    """Serve the double on loopback while the block runs."""
    async with open_http_double(double.handle, port=port) as server:
        double._server = server
        yield double


def encode_record(record: bytes) -> bytes:
    """Prefix a record with its length."""
    return b"%d\n%b" % (len(record), record)
