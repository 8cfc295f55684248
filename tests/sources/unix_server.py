"""An HTTP server on a Unix socket, which works on a virtual clock because such a socket delivers at once."""

import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from itertools import pairwise
from pathlib import Path

import trio

from pyminuteman.http_client import HttpOptions
from pyminuteman.sources.base import Source, SourceState
from tests.support.servers.http_double import Handler, HttpDouble, Request
from tests.support.virtual_time import running


class UnixServer(HttpDouble):
    """``http`` has the options that lead a client here, whatever the host of its URL."""

    def __init__(self, handler: Handler, path: Path) -> None:
        super().__init__(handler, 0)
        self.path, self.http = path, HttpOptions(unix_socket=path)

    def asked(self, path: str) -> list[Request]:
        return [request for request in self.requests if request.path.endswith(path)]


@asynccontextmanager
async def serving(handler: Handler, directory: Path, tls: ssl.SSLContext | None = None) -> AsyncIterator[UnixServer]:
    server = UnixServer(handler, directory / "http.sock")

    async def serve(stream: trio.SocketStream) -> None:
        await server.serve(stream if tls is None else trio.SSLStream(stream, tls, server_side=True, https_compatible=True))

    with trio.socket.socket(trio.socket.AF_UNIX) as sock:
        await sock.bind(str(server.path))
        sock.listen()
        async with running(partial(trio.serve_listeners, serve, [trio.SocketListener(sock)])):
            yield server


@asynccontextmanager
async def collecting(source: Source) -> AsyncIterator[list[SourceState]]:
    """Read a source in the background, into a list of all its states."""
    found: list[SourceState] = []

    async def read() -> None:
        async with source.states() as states:
            async for state in states:
                found.append(state)  # noqa: PERF401 - the test looks at it meanwhile

    async with running(read):
        yield found


def weights(state: SourceState) -> dict[str, int]:
    """The weights of the backends of all VIPs, by address."""
    return {backend.address: backend.weight for vip in state.vips for backend in vip.backends}


def gaps(requests: list[Request]) -> list[float]:
    return [later.at - earlier.at for earlier, later in pairwise(requests)]
