"""VIPs from a URL: a JSON document that is polled.

Requests are conditional on the ETag (RFC 9110, section 8.8), but only for a while: nginx makes it from a file's size and time,
so two documents can share one. ``Retry-After`` is honoured for up to ten minutes.

Needs httpx2, from the extra ``sources``.
"""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager
from hashlib import blake2b
from random import Random
from typing import Final
from urllib.parse import urlsplit, urlunsplit

import trio

from pyminuteman.errors import ConfigurationError, MinutemanError
from pyminuteman.http_client import HttpClient, HttpError, HttpOptions, without_secrets
from pyminuteman.sources.backoff import Backoff
from pyminuteman.sources.base import LatestState, SourceError, SourceState, SourceStatus, feeding, poll
from pyminuteman.sources.document import DOCUMENT_MAX_BYTES, read_json
from pyminuteman.sources.options import SourceSpec

_INTERVAL_SECONDS: Final = 10.0
_DEADLINE_SECONDS: Final = 60.0
_NOT_MODIFIED: Final = 304
_TAG_INTERVALS: Final = 25
"""For how many polling intervals an ETag is trusted."""
_DOWNLOAD_SECONDS: Final = 280.0
"""The longest time between two downloads, unless the interval is longer. A change then arrives within five minutes."""


class HttpSource:
    """A source that polls a JSON document of VIPs.

    A query in ``url`` is sent unchanged, and is never shown. ``interval_seconds`` (above 0) is the pause between a response
    and the next request; ``deadline_seconds`` limits a whole attempt.

    Raises:
        ConfigurationError: The URL or a TLS file is invalid.
    """

    def __init__(
        self,
        url: str,
        options: HttpOptions | None = None,
        *,
        interval_seconds: float = _INTERVAL_SECONDS,
        deadline_seconds: float = _DEADLINE_SECONDS,
        backoff: Backoff | None = None,
        random: Random | None = None,
    ) -> None:
        self.name = without_secrets(url)
        try:
            parts = urlsplit(url)
        except ValueError:
            raise ConfigurationError(None, self.name, "is not a URL such as https://host/vips.json") from None
        self._base = urlunsplit((parts.scheme, parts.netloc, "", "", ""))
        self._path = urlunsplit(("", "", parts.path or "/", parts.query, ""))
        self._options = options
        self._interval_seconds = interval_seconds
        self._deadline_seconds = deadline_seconds
        self._backoff = backoff or Backoff()
        self._random = random or Random(os.urandom(16))  # noqa: S311 - for jitter
        self.status = SourceStatus(counters={"not_modified": 0, "bytes": 0})
        HttpClient(self._base, options)  # validate early

    def states(self) -> AbstractAsyncContextManager[AsyncIterator[SourceState]]:
        return feeding(_Poller(self).run)

    def conversation(self) -> HttpClient:
        """Create a client, reloading the TLS files."""
        return HttpClient(self._base, self._options)


class _Poller:
    def __init__(self, source: HttpSource) -> None:
        self._source = source
        self._client: HttpClient | None = None
        self._tag = ""
        self._tag_expires_at = 0.0
        self._digest = b""
        self._last: SourceState | None = None

    async def run(self, latest: LatestState) -> None:
        source = self._source
        try:
            await poll(
                self._fetch,
                latest,
                source.status,
                interval_seconds=source._interval_seconds,  # noqa: SLF001 - of this module
                backoff=source._backoff,  # noqa: SLF001
                random=source._random,  # noqa: SLF001
            )
        finally:
            await self._disconnect()

    async def _fetch(self) -> SourceState | None:
        source = self._source
        seconds = source._deadline_seconds  # noqa: SLF001
        try:
            with trio.fail_after(seconds):
                return await self._get()
        except trio.TooSlowError:
            await self._disconnect()
            raise SourceError(f"{source.name}: no complete answer within {seconds:g} seconds") from None
        except MinutemanError:
            await self._disconnect()
            raise

    async def _disconnect(self) -> None:
        """Close the client, so that the next attempt reconnects and reloads its certificates."""
        if self._client is not None:
            client, self._client = self._client, None
            await client.__aexit__(None, None, None)

    async def _get(self) -> SourceState | None:
        source = self._source
        if self._client is None:
            self._client = await source.conversation().__aenter__()
        if trio.current_time() >= self._tag_expires_at:
            self._tag = ""
        headers = {"accept": "application/json"} | ({"if-none-match": self._tag} if self._tag else {})
        try:
            async with self._client.stream("GET", source._path, headers=headers) as response:  # noqa: SLF001
                body = await response.read(DOCUMENT_MAX_BYTES)
                tag = response.headers.get("etag", "")
        except HttpError as error:
            if error.status == _NOT_MODIFIED and self._tag:
                source.status.counters["not_modified"] += 1
                return None
            if error.location:
                moved = without_secrets(error.location)
                raise SourceError(
                    f"{error} (it has moved to {moved}: redirects are not followed, so configure that URL)"
                ) from None
            raise
        source.status.counters["bytes"] += len(body)
        digest = (await trio.to_thread.run_sync(blake2b, body)).digest()
        if digest != self._digest:
            previous = self._last.vips if self._last else ()
            self._last = await trio.to_thread.run_sync(read_json, body, source.name, previous, abandon_on_cancel=True)
            self._digest = digest
        interval = source._interval_seconds  # noqa: SLF001
        self._tag_expires_at = trio.current_time() + min(_TAG_INTERVALS * interval, _DOWNLOAD_SECONDS - interval)
        self._tag = tag if tag.isascii() and tag.isprintable() else ""  # others cannot be sent
        return self._last


def from_spec(spec: SourceSpec) -> HttpSource:
    """``https://host/vips.json``. Options follow a ``#``: ``interval``, ``deadline`` and the common HTTP ones."""
    return HttpSource(
        spec.place,
        spec.http(),
        interval_seconds=spec.seconds("interval", _INTERVAL_SECONDS, 0.1),
        deadline_seconds=spec.seconds("deadline", _DEADLINE_SECONDS, 0.1, 3600),
    )
