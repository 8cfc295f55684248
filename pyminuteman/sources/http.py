"""VIPs from a URL: a JSON document that is polled.

Requests are conditional on the ETag (RFC 9110, section 8.8), but only for a while: nginx makes it from a file's size and time,
so two documents can share one. ``Retry-After`` is honoured for up to ten minutes.

Needs httpx2, from the extra ``sources``.
"""

import os
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from hashlib import blake2b
from random import Random
from typing import Final, NamedTuple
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
        self._options = options
        self._polling = _Polling(
            path=urlunsplit(("", "", parts.path or "/", parts.query, "")),
            interval_seconds=interval_seconds,
            deadline_seconds=deadline_seconds,
            backoff=backoff or Backoff(),
            random=random or Random(os.urandom(16)),  # noqa: S311 - for jitter
        )
        self.status = SourceStatus(counters={"not_modified": 0, "bytes": 0})
        HttpClient(self._base, options)  # validate early

    def states(self) -> AbstractAsyncContextManager[AsyncIterator[SourceState]]:
        return feeding(_Poller(self, self._polling).run)

    def conversation(self) -> HttpClient:
        """Create a client, reloading the TLS files."""
        return HttpClient(self._base, self._options)


class _Polling(NamedTuple):
    """What to ask for, and how often."""

    path: str
    interval_seconds: float
    deadline_seconds: float
    backoff: Backoff
    random: Random

    @property
    def tag_seconds(self) -> float:
        """For how long an ETag is trusted."""
        return min(_TAG_INTERVALS * self.interval_seconds, _DOWNLOAD_SECONDS - self.interval_seconds)


class _Poller:
    """One reader of a source, with its connection and the last document."""

    def __init__(self, source: HttpSource, polling: _Polling) -> None:
        self._source = source
        self._polling = polling
        self._connection = AsyncExitStack()
        self._client: HttpClient | None = None
        self._tag = ""
        self._tag_expires_at = 0.0
        self._digest = b""
        self._last: SourceState | None = None

    async def run(self, latest: LatestState) -> None:
        polling = self._polling
        try:
            await poll(
                self._fetch,
                latest,
                self._source.status,
                interval_seconds=polling.interval_seconds,
                backoff=polling.backoff,
                random=polling.random,
            )
        finally:
            await self._disconnect()

    async def _fetch(self) -> SourceState | None:
        """The document's state; None if the server says that it has not changed."""
        seconds = self._polling.deadline_seconds
        try:
            with trio.fail_after(seconds):
                return await self._read()
        except trio.TooSlowError:
            await self._disconnect()
            raise SourceError(f"{self._source.name}: no complete answer within {seconds:g} seconds") from None
        except MinutemanError:
            await self._disconnect()
            raise

    async def _connect(self) -> HttpClient:
        if self._client is None:
            self._client = await self._connection.enter_async_context(self._source.conversation())
        return self._client

    async def _disconnect(self) -> None:
        """Close the client, so that the next attempt reconnects and reloads its certificates."""
        self._client = None
        await self._connection.aclose()

    async def _read(self) -> SourceState | None:
        counters = self._source.status.counters
        download = await self._download()
        if download is None:
            counters["not_modified"] += 1
            return None
        body, tag = download
        counters["bytes"] += len(body)
        digest = (await trio.to_thread.run_sync(blake2b, body)).digest()
        if digest != self._digest:
            previous = self._last.vips if self._last else ()
            self._last = await trio.to_thread.run_sync(read_json, body, self._source.name, previous, abandon_on_cancel=True)
            self._digest = digest
        self._tag_expires_at = trio.current_time() + self._polling.tag_seconds
        self._tag = tag if tag.isascii() and tag.isprintable() else ""  # others cannot be sent
        return self._last

    async def _download(self) -> tuple[bytes, str] | None:
        """The document and its ETag; None if it still has the last one."""
        client = await self._connect()
        if trio.current_time() >= self._tag_expires_at:
            self._tag = ""
        headers = {"accept": "application/json"}
        if self._tag:
            headers["if-none-match"] = self._tag
        try:
            async with client.stream("GET", self._polling.path, headers=headers) as response:
                return await response.read(DOCUMENT_MAX_BYTES), response.headers.get("etag", "")
        except HttpError as error:
            if error.status == _NOT_MODIFIED and self._tag:
                return None
            if error.location:
                advice = f"it has moved to {without_secrets(error.location)}: redirects are not followed, so configure that URL"
                raise SourceError(f"{error} ({advice})") from None
            raise


def from_spec(spec: SourceSpec) -> HttpSource:
    """``https://host/vips.json``. Options follow a ``#``: ``interval``, ``deadline`` and the common HTTP ones."""
    return HttpSource(
        spec.place,
        spec.http(),
        interval_seconds=spec.seconds("interval", _INTERVAL_SECONDS, 0.1),
        deadline_seconds=spec.seconds("deadline", _DEADLINE_SECONDS, 0.1, 3600),
    )
