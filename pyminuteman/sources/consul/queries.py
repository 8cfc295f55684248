"""Consul's blocking queries. They follow rules 2 to 6 of :mod:`pyminuteman.sources.consul.source`."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from hashlib import blake2b
from random import Random
from typing import Final, NoReturn

import trio

from pyminuteman._util.strings import parse_digits
from pyminuteman.errors import MinutemanError
from pyminuteman.http_client import HttpClient, HttpError, without_secrets
from pyminuteman.sources.backoff import Backoff
from pyminuteman.sources.base import SourceStatus, parse_json
from pyminuteman.sources.consul.answers import QueryIndex
from pyminuteman.sources.consul.options import ConsulOptions

LEADER: Final = "leader"
"""The name of a lost leader in :attr:`Queries.failing`."""
_NO_LEADER: Final = "the Consul server has lost its leader, so its answers may be old; try 'consul operator raft list-peers'"
_CONTACT_MAX_MILLISECONDS: Final = 15_000
"""With Consul's default timing, a follower gives up on a silent leader within ten seconds."""
_BODY_MAX_BYTES: Final = 64 << 20
_POLL_SECONDS: Final = 1.0
"""Polling interval when Consul returns no index, so that queries cannot block."""


@dataclass(frozen=True, slots=True)
class Query:
    """A query, without the parameters that all queries share."""

    path: str
    wait_seconds: float
    query: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Answer:
    """A response from Consul.

    Attributes:
        index: ``X-Consul-Index``.
        is_whole: False if ACLs filtered the results; None if unknown. An agent that answers from its own view
            (``use_streaming_backend``, on by default) never reports filtering (``HealthView.Result``).
    """

    body: bytes
    index: str | None
    is_whole: bool | None

    @property
    def digest(self) -> bytes:
        return blake2b(self.body, digest_size=16, salt=b"partial" if self.is_whole is False else b"").digest()


@dataclass(slots=True, eq=False)
class _Watch:
    """A query that is repeated. ``digest`` is that of the answer in use, and cancelling ``scope`` restarts the query."""

    what: str
    request: Callable[[], Query]
    cursor: QueryIndex = field(default_factory=QueryIndex)
    digest: bytes = b""
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)


class _RateLimiter:
    """A token bucket of size two, as Consul's "Blocking Queries" advises: it delays churn, but not a single change."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._full_at = 0.0

    async def wait(self, jitter: float) -> None:
        await trio.sleep_until(self._full_at - self._seconds)
        self._full_at = max(self._full_at, trio.current_time()) + self._seconds * jitter


class Queries:
    """Runs blocking queries. ``failing`` maps the name of each failing query to its error."""

    def __init__(
        self, client: HttpClient, options: ConsulOptions, status: SourceStatus, random: Random, backoff: Backoff
    ) -> None:
        self._client = client
        self._options = options
        self._status = status
        self._random = random
        self._backoff = backoff
        self.failing: dict[str, str] = {}
        self._watches: list[_Watch] = []
        self._doubt = trio.Event()

    async def follow(
        self,
        what: str,
        request: Callable[[], Query],
        take: Callable[[object, bool | None], bool],
        answered: Callable[[], None],
    ) -> NoReturn:
        """Repeat a query forever.

        Args:
            what: The query's name in :attr:`failing`.
            request: Called before each query.
            take: Called with each changed document and :attr:`Answer.is_whole`. Returning False repeats the query without an
                index, so that it reaches a server, which does report ACL filtering.
            answered: Called after each answer.
        """
        watch = _Watch(what, request)
        self._watches.append(watch)
        try:
            while True:
                with watch.scope:
                    await self._repeat(watch, take, answered)
                watch.scope = trio.CancelScope()
                watch.cursor.reset()
        finally:
            self._watches.remove(watch)

    async def restart_outdated(self) -> None:
        """Restart each query whose answer is no longer Consul's, or raise MinutemanError."""
        for watch in self._watches.copy():
            if not watch.cursor.index:  # it does not block, so it finds out by itself
                continue
            answer = await self.ask_now(watch.request())
            if answer.digest != watch.digest:
                watch.scope.cancel()

    async def ask_now(self, request: Query) -> Answer:
        return await self._ask(request, QueryIndex())

    async def wait_for_doubt(self, seconds: float) -> None:
        """Wait until an answer says that its server is cut off, or until about this time has passed."""
        self._doubt = trio.Event()
        with trio.move_on_after(seconds * self._random.uniform(0.9, 1.0)):
            await self._doubt.wait()

    def retry_seconds(self, failures: int) -> float:
        return self._backoff.wait_seconds(failures, self._random)

    def fail(self, what: str, reason: str) -> None:
        self._status.counters["failures"] += 1
        self.failing[what] = f"{what}: {reason}"
        self._status.failed(trio.current_time(), self.failing[what])

    async def _repeat(self, watch: _Watch, take: Callable[[object, bool | None], bool], answered: Callable[[], None]) -> None:
        counters, what, cursor = self._status.counters, watch.what, watch.cursor
        failures, limiter = 0, _RateLimiter(self._options.pause_seconds)
        while True:
            try:
                answer = await self._ask(watch.request(), cursor)
                is_trusted = cursor.update(answer.index)
                digest = answer.digest
                if is_trusted and digest == watch.digest:
                    counters["unchanged"] += 1
                elif is_trusted:
                    is_trusted = take(await parse_json(answer.body, "Consul"), answer.is_whole)
                    watch.digest = digest if is_trusted else watch.digest
            except MinutemanError as error:
                cursor.reset()
                failures += 1
                self.fail(what, str(error))
                await trio.sleep(self.retry_seconds(failures))
                continue
            failures = 0
            self.failing.pop(what, None)
            answered()
            if not is_trusted:
                cursor.reset()
            counters["index_resets"] += cursor.index == 0
            jitter = self._random.uniform(0.75, 1.25)
            if cursor.index or not is_trusted:
                await limiter.wait(jitter)
            else:
                await trio.sleep(max(self._options.pause_seconds, _POLL_SECONDS) * jitter)

    async def _ask(self, request: Query, cursor: QueryIndex) -> Answer:
        options, wait = self._options, request.wait_seconds
        query = {**request.query, **({"dc": options.datacenter} if options.datacenter else {})}
        if options.consistency == "consistent" or (options.consistency == "stale" and not cursor.needs_leader):
            query[options.consistency] = ""
        timeout = self._client.options.timeout_seconds
        if cursor.index:
            query |= {"index": str(cursor.index), "wait": f"{wait:g}s"}
            timeout += wait + wait / 16  # Consul adds up to a sixteenth as jitter
        self._status.counters["queries"] += 1
        with trio.move_on_after(timeout + self._client.options.timeout_seconds):
            async with self._client.stream("GET", request.path, query=query, timeout_seconds=timeout) as response:
                body = await response.read(_BODY_MAX_BYTES)
                headers = response.headers
                is_whole = headers.get("x-consul-results-filtered-by-acls") != "true"
                is_streamed = cursor.index and headers.get("x-consul-query-backend") == "streaming"
                if not is_streamed:  # an agent's own view says nothing about the servers
                    self._note_leader(headers, has_blocked=bool(cursor.index))
                return Answer(body, headers.get("x-consul-index"), None if is_streamed and is_whole else is_whole)
        raise HttpError(f"{without_secrets(self._client.base_url + request.path)}: no complete answer in time")

    def _note_leader(self, headers: Mapping[str, str], *, has_blocked: bool) -> None:
        """Read the two headers that say how stale an answer is (``SetQueryMeta`` in ``agent/consul/rpc.go``)."""
        silence = parse_digits(headers.get("x-consul-lastcontact", "")) or 0
        is_cut_off = headers.get("x-consul-knownleader") == "false" or silence > _CONTACT_MAX_MILLISECONDS
        if is_cut_off:
            self._doubt.set()
        if has_blocked:  # its headers may date from the beginning of its wait
            return
        if is_cut_off:
            self.fail(LEADER, _NO_LEADER)
        else:
            self.failing.pop(LEADER, None)
