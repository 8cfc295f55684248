"""Finds the leader among several servers.

Redirects are followed only to configured servers, or anyone who can answer for a master could send us, and our token,
anywhere. Other redirects are reported, since they suggest that the configuration lacks a server.
"""

from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any, Final, Self
from urllib.parse import urlsplit

import trio

from pyminuteman._util.urls import hide_secrets
from pyminuteman.addresses import format_endpoint
from pyminuteman.errors import ConfigurationError
from pyminuteman.http_client import HttpClient, HttpError, HttpOptions, HttpResponse, without_secrets
from pyminuteman.sources.base import SourceError, parse_json

_REDIRECTS: Final = frozenset({301, 302, 303, 307, 308})
_SHOWN: Final = 100
_DEFAULT_PORTS: Final = {"http": 80, "https": 443}


class Servers:
    """Clients of redundant servers, with failover. An async context manager.

    Raises:
        ConfigurationError: There is no URL, or one is invalid or repeated.
    """

    def __init__(self, urls: Sequence[str], options: HttpOptions) -> None:
        if not urls:
            raise ConfigurationError(None, "url", "is missing: at least one URL such as http://127.0.0.1:5051")
        self._clients = [HttpClient(url, options) for url in urls]
        self._places = [_place(client.base_url, "") for client in self._clients]
        if len(set(self._places)) < len(self._places):
            raise ConfigurationError(None, "url", "names one server twice")
        self._at = 0
        self._stack = AsyncExitStack()

    async def __aenter__(self) -> Self:
        for client in self._clients:
            await self._stack.enter_async_context(client)
        return self

    async def __aexit__(self, *_error: object) -> None:
        await self._stack.aclose()

    def __str__(self) -> str:
        return without_secrets(self._clients[self._at].base_url)

    @asynccontextmanager
    async def stream(self, method: str, path: str, **request: Any) -> AsyncIterator[HttpResponse]:
        """Call :meth:`~pyminuteman.http_client.HttpClient.stream` on the leader.

        Raises:
            HttpError: The request failed; the next one goes to the next server.
            SourceError: The leader is not configured, or the redirects loop.
        """
        async with AsyncExitStack() as stack:
            yield await self._open(stack, method, path, **request)

    async def _open(self, stack: AsyncExitStack, method: str, path: str, **request: Any) -> HttpResponse:
        for _ in self._clients:
            try:
                return await stack.enter_async_context(self._clients[self._at].stream(method, path, **request))
            except HttpError as error:
                if error.status not in _REDIRECTS or not error.location:
                    self.try_next()
                    raise
                self._follow(error.location)
        self.try_next()
        raise SourceError(f"each of the {len(self._clients)} servers says that another one is the leader")

    async def json(self, method: str, path: str, *, deadline_seconds: float, **request: Any) -> Any:
        """Like :meth:`stream`, but parse the body. Also raises SourceError on a timeout or invalid JSON."""
        asked = str(self)
        body: bytes | None = None
        with trio.move_on_after(deadline_seconds):
            async with self.stream(method, path, **request) as response:
                try:
                    body = await response.read()
                except HttpError:
                    self.try_next()
                    raise
        if body is None:
            self.try_next()
            raise SourceError(f"{asked}{path}: no complete answer within {deadline_seconds:g} s")
        return await parse_json(body, asked)

    def try_next(self) -> None:
        self._at = (self._at + 1) % len(self._clients)

    def _follow(self, location: str) -> None:
        try:
            place = _place(location, self._clients[self._at].base_url)
        except ValueError:
            here = str(self)
            self.try_next()
            raise SourceError(f"{here} redirects to {hide_secrets(location)[:_SHOWN]!r}, which is not a URL") from None
        if place not in self._places:
            here, there = str(self), format_endpoint(*place)
            self.try_next()
            raise SourceError(f"{here} says that {there} is the leader, but that is not one of the configured servers")
        self._at = self._places.index(place)


def _place(url: str, base: str) -> tuple[str, int]:
    """Return a URL's host and port, or raise ValueError. Mesos's ``//host:5050/api/v1`` takes the scheme of ``base``."""
    parts = urlsplit(url)
    if not parts.hostname:
        parts = urlsplit(base)  # a path: the same server
    scheme = parts.scheme or urlsplit(base).scheme
    return parts.hostname or "", parts.port or _DEFAULT_PORTS.get(scheme, 0)
