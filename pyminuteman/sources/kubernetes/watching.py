"""The list-and-watch loop for one kind of Kubernetes object.

1. Lists are paginated, consistent reads (no ``resourceVersion``), so the state never goes back in time.
2. A watch that ends is resumed from the last version received. Bookmarks keep that version recent when little changes.
3. ``410 Gone`` or any other failure causes a new list, because the server's etcd may have been restored. The old objects are
   kept until that list is complete.
4. A watch that the server does not end in time has stalled. Anything may have happened meanwhile, so it causes a new list too.
5. A server that has lost its etcd still serves watches from its cache. So a consistent read of one object precedes each
   resumed watch.
6. Versions are compared only to find a restore, and only if they are numbers. One that has gone back causes a new list. While
   the server's cache is ahead of its etcd, no watch follows, because it would replay the changes that the restore has undone.

Source: "Kubernetes API Concepts" (kubernetes.io/docs/reference/using-api/api-concepts): "Efficient detection of changes",
"Watch bookmarks", "Retrieving large results sets in chunks", "Resource versions".
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from random import Random
from typing import Final, NoReturn

import trio

from pyminuteman._util.nurseries import open_background
from pyminuteman._util.strings import parse_digits
from pyminuteman.errors import MinutemanError
from pyminuteman.etcd.messages import LineSplitter
from pyminuteman.http_client import HttpClient, HttpError
from pyminuteman.sources.backoff import Backoff
from pyminuteman.sources.base import SourceError, SourceStatus, retry_after
from pyminuteman.sources.kubernetes.access import Access, connected
from pyminuteman.sources.kubernetes.objects import Page, Read, Updates, WatchError, read_event, read_page, status_message

OBJECTS_MAX: Final = 100_000
"""Limit per kind. Kubernetes itself is tested with 10,000 Services."""
PAGE_MAX_BYTES: Final = 256 << 20
"""An answer with 500 EndpointSlices of 1,000 endpoints each is that large."""
EVENT_MAX_BYTES: Final = 8 << 20
"""etcd accepts objects of 1.5 MB, which are larger as JSON."""
_LIMIT: Final = 500
_IN_THREAD_BYTES: Final = 64 << 10
"""Larger pages take milliseconds to parse, so a thread does it while health checks and gossip go on."""
_TIMEOUTS_PER_RESPONSE: Final = 6.0
"""Deadline of a whole response, as a multiple of the timeout."""
_MIN_WATCH_SECONDS: Final = 1.0
"""A watch that ends this soon without an event counts as a failure, to avoid a busy loop."""
_WATCHES_APART_SECONDS: Final = 0.25
"""A watch that ends at once after an event or a bookmark is no failure, but must not be repeated without a pause either."""
_FROM_CACHE: Final = {"resourceVersion": "0", "fieldSelector": "metadata.name=pyminuteman-no-such-object"}
"""An empty list with the version of the server's cache, which may ignore a limit."""
_GONE: Final = 410
_NOT_FOUND: Final = 404


@dataclass(frozen=True, slots=True)
class Kind[T]:
    """A resource type, such as ``services``. Of its list ``paths``, the first that the server supports is used."""

    what: str
    paths: tuple[str, ...]
    query: Mapping[str, str]
    read: Read[T]


def _is_older(version: str, other: str) -> bool:
    number, other_number = parse_digits(version), parse_digits(other)
    if number is None or other_number is None:
        return False
    return number < other_number


class Watcher[T]:
    """Keeps the objects of one kind up to date.

    ``on_update`` is called with the updated objects, and whether they are a full list. ``failing`` holds the errors by kind,
    and is shared by a source's watchers; an empty error means not read yet. A watch lasts one to two times ``watch_seconds``.
    """

    def __init__(
        self,
        kind: Kind[T],
        access: Access,
        *,
        status: SourceStatus,
        failing: dict[str, str],
        on_update: Callable[[Updates[T], bool], object],
        watch_seconds: float,
        backoff: Backoff,
        random: Random,
    ) -> None:
        self._kind = kind
        self._access = access
        self._status = status
        self._failing = failing
        self._on_update = on_update
        self._watch_seconds = watch_seconds
        self._backoff = backoff
        self._random = random
        self._failures = 0
        """Consecutive failures."""
        self._watched_to = ""
        """The last version of the last watch."""

    async def run(self) -> NoReturn:
        counters = self._status.counters
        while True:
            try:
                async with connected(self._access) as client:
                    await self._follow(client)
            except MinutemanError as error:
                counters["failures"] += 1
                self._failures += 1
                self._failing[self._kind.what] = reason = self._reason(error)
                self._status.failed(trio.current_time(), reason)
                await trio.sleep(max(retry_after(error), self._backoff.wait_seconds(self._failures, self._random)))

    def _reason(self, error: MinutemanError) -> str:
        """Prefer the server's message, which names the user and the missing permission."""
        message = status_message(error.body) if isinstance(error, HttpError) else ""
        return f"{self._kind.what}: {error.status}: {message}"[:400] if isinstance(error, HttpError) and message else str(error)

    async def _follow(self, client: HttpClient) -> NoReturn:
        while True:
            path, version = await self._list(client)
            if _is_older(version, self._watched_to):
                await self._check_cache(client, path)
            self._watched_to = version
            begun = trio.current_time()
            while version:
                next_at = trio.current_time() + _WATCHES_APART_SECONDS
                version = await self._watch(client, path, version)
                if not version or await self._has_gone_back(client, path, version):
                    break
                await trio.sleep_until(next_at)
            self._status.counters["expired"] += 1
            if trio.current_time() - begun < _MIN_WATCH_SECONDS:
                raise SourceError(f"{self._kind.what}: the list's resource version has already expired (410 Gone)")

    # -- lists --

    async def _list(self, client: HttpClient) -> tuple[str, str]:
        """List and report all objects. Return the path that worked and the version to watch from."""
        for path in self._kind.paths:
            try:
                version = await self._list_at(client, path)
            except HttpError as error:
                if error.status != _NOT_FOUND or path == self._kind.paths[-1]:
                    raise
            else:
                return path, version
        raise AssertionError

    async def _list_at(self, client: HttpClient, path: str) -> str:
        updates: Updates[T] = {}
        query = {**self._kind.query, "limit": str(_LIMIT)}
        while True:
            page = await self._page(client, path, query)
            updates |= page.updates
            if len(updates) > OBJECTS_MAX:
                raise SourceError(f"{self._kind.what}: there are more than {OBJECTS_MAX}")
            if not page.rest:
                break
            if page.rest == query.get("continue"):
                raise SourceError(f"{self._kind.what}: the list does not go on. A proxy may ignore the query's parameters")
            query["continue"] = page.rest
        self._status.counters["lists"] += 1
        self._on_update(updates, True)
        return page.version

    async def _has_gone_back(self, client: HttpClient, path: str, version: str) -> bool:
        """Whether the cluster is now at an older version. This fails if the server cannot read its etcd."""
        page = await self._page(client, path, {"limit": "1"})
        return _is_older(page.version, version)

    async def _check_cache(self, client: HttpClient, path: str) -> None:
        cached = await self._page(client, path, _FROM_CACHE)
        if await self._has_gone_back(client, path, cached.version):
            raise SourceError(f"{self._kind.what}: the API server's cache dates from before a restore of its etcd; restart it")

    async def _page(self, client: HttpClient, path: str, query: Mapping[str, str]) -> Page[T]:
        wait = _TIMEOUTS_PER_RESPONSE * client.options.timeout_seconds
        with trio.move_on_after(wait):
            async with client.stream("GET", path, query=query) as response:
                body = await response.read(PAGE_MAX_BYTES)
            if len(body) > _IN_THREAD_BYTES:
                return await trio.to_thread.run_sync(read_page, body, self._kind.read)
            return read_page(body, self._kind.read)
        raise SourceError(f"{self._kind.what}: no complete list within {wait:g} s")

    # -- watches --

    async def _watch(self, client: HttpClient, path: str, version: str) -> str:
        """Report changes until the watch ends. Return the version to resume from; empty if a new list is needed."""
        wait, lasts = client.options.timeout_seconds, self._watch_seconds * self._random.uniform(1.0, 2.0)
        query = {**self._kind.query, "watch": "true", "resourceVersion": version, "allowWatchBookmarks": "true"}
        query["timeoutSeconds"] = str(max(1, int(lasts)))
        begun, first = trio.current_time(), version
        has_begun = False
        with trio.CancelScope(deadline=begun + wait) as watchdog:
            try:
                async with (
                    client.stream("GET", path, query=query, timeout_seconds=2 * (lasts + wait)) as response,
                    open_background() as nursery,
                ):
                    has_begun = True
                    watchdog.deadline = trio.current_time() + lasts + wait
                    self._status.counters["watches"] += 1
                    nursery.start_soon(self._settle)
                    lines = LineSplitter(EVENT_MAX_BYTES)
                    async for chunk in response.chunks():
                        version = self._apply_events(lines.feed(chunk), version)
            except (HttpError, WatchError) as error:
                if _GONE in {getattr(error, "status", None), getattr(error, "code", None)}:
                    return ""
                if not has_begun or isinstance(error, WatchError):
                    raise
                # The stream broke, but the server may be fine: the next watch will show.
        if not has_begun:
            raise SourceError(f"{self._kind.what}: the watch did not begin within {wait:g} s")
        if watchdog.cancelled_caught:
            return ""
        if version == first and trio.current_time() - begun < min(_MIN_WATCH_SECONDS, lasts / 2):
            raise SourceError(f"{self._kind.what}: the watch ended at once")
        return version

    def _apply_events(self, lines: list[bytes], version: str) -> str:
        """Report these events as one batch; return the latest version."""
        updates: Updates[T] = {}
        try:
            for line in lines:
                event = read_event(line, self._kind.read)
                updates |= event.updates
                version = self._watched_to = event.version
                self._status.counters["events" if event.updates else "bookmarks"] += 1
        finally:
            if updates:
                self._on_update(updates, False)
        self._mark_healthy()
        return version

    async def _settle(self) -> None:
        """Mark a new watch as healthy, even without events. After failures it must stay open for a moment first."""
        if self._failures:
            await trio.sleep(_MIN_WATCH_SECONDS)
        self._mark_healthy()

    def _mark_healthy(self) -> None:
        self._failures = 0
        self._failing.pop(self._kind.what, None)
        if not self._failing:
            self._status.good(trio.current_time())
        elif others := [reason for reason in self._failing.values() if reason]:
            self._status.reason = others[0]
