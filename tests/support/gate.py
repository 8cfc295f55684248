"""A gate on the way to a server: when it closes, every connection is cut, and new ones wait until it opens."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from urllib.parse import urlsplit

import trio

from pyminuteman._util.nurseries import open_background

_BYTES = 1 << 16


class Gate:
    """Passes bytes on.

    Attributes:
        url: Where it is; else that of the server.
    """

    def __init__(self, url: str, port: int) -> None:
        parts = urlsplit(url)
        assert parts.hostname
        assert parts.port
        self.url = f"{parts.scheme}://127.0.0.1:{port}"
        self._server = parts.hostname, parts.port
        self._opened = trio.Event()
        self._closed = trio.Event()
        self.open()

    def open(self) -> None:
        self._closed = trio.Event()
        self._opened.set()

    def close(self) -> None:
        self._opened = trio.Event()
        self._closed.set()

    async def serve(self, client: trio.SocketStream) -> None:
        async with client:
            await self._opened.wait()
            closed = self._closed
            async with await trio.open_tcp_stream(*self._server) as server, trio.open_nursery() as nursery:
                nursery.start_soon(_pass_on, client, server, nursery)
                nursery.start_soon(_pass_on, server, client, nursery)
                await closed.wait()
                nursery.cancel_scope.cancel()


async def _pass_on(source: trio.SocketStream, target: trio.SocketStream, nursery: trio.Nursery) -> None:
    try:
        while data := await source.receive_some(_BYTES):
            await target.send_all(data)
    except trio.BrokenResourceError, trio.ClosedResourceError:
        pass
    nursery.cancel_scope.cancel()


@asynccontextmanager
async def open_gate(url: str) -> AsyncIterator[Gate]:
    """One that stands open."""
    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    gate = Gate(url, listeners[0].socket.getsockname()[1])
    async with open_background() as nursery:
        nursery.start_soon(trio.serve_listeners, gate.serve, listeners)
        yield gate
