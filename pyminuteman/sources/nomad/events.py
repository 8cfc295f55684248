"""Follows Nomad's stream of events, which says which services have changed. Without it, the source is only slower."""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from math import inf
from random import Random
from typing import Final, NoReturn

import trio

from pyminuteman.errors import MinutemanError
from pyminuteman.etcd.messages import LineSplitter
from pyminuteman.http_client import HttpClient
from pyminuteman.sources.backoff import Backoff
from pyminuteman.sources.nomad.answers import MALFORMED, Service, read_events

_PATH: Final = "/v1/event/stream"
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
        has_missed: Whether a stream has ended. The source resets it when it reads all services.
        has_begun: Set once the first stream has a line, or has ended.
    """

    def __init__(self, client: HttpClient, query: Mapping[str, str]) -> None:
        self.is_refused = True
        self.has_missed = False
        self.has_begun = trio.Event()
        self._client = client
        self._query = {**query, "topic": "Service"}
        self._changed: dict[Service, int] = {}
        self._index = _NO_LINE
        self._arrived = trio.Event()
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
                failures = 1 if had_lines else failures + 1
                await trio.sleep(_BACKOFF.wait_seconds(failures, random))

    async def _read(self, first_line: trio.CancelScope) -> None:
        async with self._client.stream("GET", _PATH, query=self._query, timeout_seconds=_SILENCE_SECONDS) as stream:
            lines = LineSplitter(_LINE_MAX_BYTES)
            async for chunk in stream.chunks():
                for line in lines.feed(chunk):
                    first_line.deadline = inf
                    self._take(*read_events(json.loads(line)))

    def _take(self, index: int, services: list[Service]) -> None:
        self._changed |= dict.fromkeys(services, index)
        self._index = max(self._index, index)
        self.is_refused = False
        self.has_begun.set()
        self._arrived.set()

    def reopen(self) -> None:
        self._stream.cancel()

    async def explain(self, index: int) -> bool:
        """Whether the events up to an index have arrived, or do so in a moment."""
        with trio.move_on_after(0 if self.is_refused else _LAG_SECONDS):
            while self._index < index:
                self._arrived = trio.Event()
                await self._arrived.wait()
        return self._index >= index

    def take_changed(self, before: int, index: int) -> set[Service]:
        """The services that have changed since the index ``before``. A new stream also repeats older events.

        Those whose change is newer than the leader's ``index`` are returned once more.
        """
        changed = {service for service, at in self._changed.items() if at > before}
        self._changed = {service: at for service, at in self._changed.items() if at > index}
        return changed
