"""Follows Nomad's stream of events, which says what has changed. Without it, the source is slower."""

import json
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from math import inf
from random import Random
from typing import Final, NoReturn

import trio

from pyminuteman.errors import MinutemanError
from pyminuteman.etcd.messages import LineSplitter
from pyminuteman.http_client import HttpClient, HttpResponse
from pyminuteman.sources.backoff import Backoff
from pyminuteman.sources.nomad.answers import MALFORMED, Frame, Report, Service, read_events

_PATH: Final = "/v1/event/stream"
_TOPICS: Final = ("Service", "Allocation")
_SILENCE_SECONDS: Final = 45.0
"""Nomad sends ``{}`` at once, and then at least every 30 s (nomad/event_endpoint.go)."""
_LAG_SECONDS: Final = 0.3
"""How long an event may take longer than the answer to a query. It may come from another server."""
_NO_LINE: Final = -1
_LINE_MAX_BYTES: Final = 64 << 20
_BACKOFF: Final = Backoff(1.0, 10.0)


class Events:
    """The events of one run of a source.

    Attributes:
        is_refused: Whether the last stream has had no line. If the token lacks one namespace, it ends or hangs before that.
        readable: A namespace that the token can read, if the source knows one.
        is_off: Whether a stream of that namespace has had no line either, so that the token is not the cause. None until
            that has been tried.
        has_missed: Whether a stream has ended. The source resets it when it reads all services.
        is_new: Whether a stream has begun. The source resets it when it catches up with the allocations.
        has_begun: Set once the first stream has a line, or has ended.
    """

    def __init__(self, client: HttpClient, query: Mapping[str, str]) -> None:
        self.is_refused = True
        self.readable = "" if query["namespace"] == "*" else query["namespace"]
        self.is_off: bool | None = None
        self.has_missed = False
        self.is_new = False
        self.has_begun = trio.Event()
        self._client = client
        self._query = query
        self._reports: dict[str, Report] = {}
        self._changed: dict[Service, int] = {}
        self._index = _NO_LINE
        self._arrived = trio.lowlevel.ParkingLot()
        self._stream = trio.CancelScope()

    async def follow(self, random: Random) -> NoReturn:
        failures = 0
        while True:
            with trio.CancelScope() as self._stream, suppress(MinutemanError, trio.TooSlowError, *MALFORMED):
                with trio.fail_after(self._client.options.timeout_seconds) as first_line:
                    await self._read(first_line)
            had_lines, self._index = self._index != _NO_LINE, _NO_LINE
            self.has_missed |= had_lines
            if not self._stream.cancelled_caught:
                self.is_refused = not had_lines
                self.has_begun.set()
                self.is_off = not await self._streams(self.readable) if self.is_refused and self.readable else None
                failures = 1 if had_lines else failures + 1
                await trio.sleep(_BACKOFF.wait_seconds(failures, random))

    @asynccontextmanager
    async def _open(self, namespace: str) -> AsyncIterator[HttpResponse]:
        query = {**self._query, "namespace": namespace, "topic": _TOPICS}
        async with self._client.stream("GET", _PATH, query=query, timeout_seconds=_SILENCE_SECONDS) as stream:
            yield stream

    async def _streams(self, namespace: str) -> bool:
        """Whether a stream of one namespace begins. Whatever the cause, Nomad refuses one with status 200 and no line."""
        with trio.move_on_after(self._client.options.timeout_seconds), suppress(MinutemanError):
            async with self._open(namespace) as stream:
                async for _ in stream.chunks():
                    return True
        return False

    async def _read(self, first_line: trio.CancelScope) -> None:
        async with self._open(self._query["namespace"]) as stream:
            lines = LineSplitter(_LINE_MAX_BYTES)
            async for chunk in stream.chunks():
                for line in lines.feed(chunk):
                    first_line.deadline = inf
                    self._take(read_events(json.loads(line)))

    def _take(self, frame: Frame) -> None:
        self._changed |= dict.fromkeys(frame.services, frame.version)
        self._reports |= frame.reports
        self.is_new |= self._index == _NO_LINE
        self._index = max(self._index, frame.version)
        self.is_refused = False
        self.has_begun.set()
        self._arrived.unpark_all()

    async def wait_for_reports(self) -> None:
        """Wait for a report, or for a new stream."""
        while not self._reports and not self.is_new:
            await self._arrived.park()

    def take_reports(self) -> dict[str, Report]:
        """The latest report of each allocation that has changed since the last call."""
        reports, self._reports = self._reports, {}
        return reports

    def reopen(self) -> None:
        self._stream.cancel()

    async def explain(self, index: int) -> bool:
        """Whether the events up to an index have arrived, or do so in a moment."""
        with trio.move_on_after(0 if self.is_refused else _LAG_SECONDS):
            while self._index < index:
                await self._arrived.park()
        return self._index >= index

    def take_changed(self, before: int, index: int) -> set[Service]:
        """The services that have changed since the index ``before``. A new stream also repeats older events.

        Those whose change is newer than the leader's ``index`` are returned once more.
        """
        changed = {service for service, at in self._changed.items() if at > before}
        self._changed = {service: at for service, at in self._changed.items() if at > index}
        return changed
