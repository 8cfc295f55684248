"""Opens the stream of events, and reads it event by event."""

from pathlib import Path

import trio

from tests.api.wire import http, read_until


class Reader:
    """A stream of events, and what was read of it beyond what was asked for."""

    def __init__(self, stream: trio.SocketStream, rest: bytes) -> None:
        self.stream, self.rest = stream, rest
        self.aclose = stream.aclose

    async def until(self, end: bytes) -> bytes:
        if end not in self.rest:
            self.rest += await read_until(self.stream, end)
        found, end, self.rest = self.rest.partition(end)
        return found + end


async def opened(path: Path, target: str = "/v1/events", **headers: str) -> Reader:
    stream = await trio.open_unix_socket(str(path))
    await stream.send_all(http("GET", target, Connection="keep-alive", **headers))
    head, mark, rest = (await read_until(stream, b"retry: 2000")).partition(b"retry: 2000")
    assert mark
    assert b"200" in head.splitlines()[0]
    assert b"text/event-stream" in head
    return Reader(stream, rest)
