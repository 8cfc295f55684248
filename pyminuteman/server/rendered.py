"""Response bodies rendered in a thread and cached briefly."""

import time
from collections.abc import Awaitable, Callable, Iterable
from hashlib import blake2b
from typing import Final

import trio

from pyminuteman.server.answers import TAG_BYTES, Body

_THREADS: Final = 2
_FRESH_SECONDS: Final = 0.25
"""Cache lifetime while the version is unchanged."""
_TURN_SECONDS: Final = 0.001
"""A rendering thread releases the GIL this often; otherwise the event loop waits out the switch interval."""
_PAUSE_SECONDS: Final = 0.0001
_PIECE_BYTES: Final = 256 * 1024
"""Large enough for its own memory mapping (:mod:`pyminuteman.daemon.heap`), small enough to copy quickly."""


def gather(pieces: Iterable[bytes]) -> Body:
    """Join small pieces into larger chunks and compute the ETag. Call in a thread."""
    chunks: list[bytes] = []
    waiting: list[bytes] = []
    size = 0
    digest = blake2b(digest_size=TAG_BYTES)

    def flush() -> None:
        chunks.append(b"".join(waiting))
        digest.update(chunks[-1])
        waiting.clear()

    ends_at = time.perf_counter() + _TURN_SECONDS
    for piece in pieces:
        waiting.append(piece)
        size += len(piece)
        if size >= _PIECE_BYTES:
            flush()
            size = 0
        if time.perf_counter() >= ends_at:
            time.sleep(_PAUSE_SECONDS)
            ends_at = time.perf_counter() + _TURN_SECONDS
    flush()
    return Body(tuple(chunks), f'"{digest.hexdigest()}"')


async def in_thread[T](make: Callable[[T], Iterable[bytes]], observation: T, limiter: trio.CapacityLimiter) -> Body:
    """Render ``make(observation)`` in a worker thread."""

    def work() -> Body:
        return gather(make(observation))

    return await trio.to_thread.run_sync(work, limiter=limiter, abandon_on_cancel=True)


class CachedBody[T]:
    """The cached body of one route.

    Args:
        observe: Takes a snapshot of the node.
        make: Renders the snapshot in chunks; runs in a thread and must touch nothing else.
        fresh_seconds: Cache lifetime.
        version: A change in its result invalidates the cache.
    """

    def __init__(
        self,
        observe: Callable[[], Awaitable[T]],
        make: Callable[[T], Iterable[bytes]],
        *,
        fresh_seconds: float = _FRESH_SECONDS,
        version: Callable[[], object] = lambda: None,
    ) -> None:
        self._observe, self._make = observe, make
        self._fresh_seconds, self._version = fresh_seconds, version
        self._lock = trio.Lock()
        self._threads = trio.CapacityLimiter(_THREADS)
        self._answer = Body()
        self._made_at = -float("inf")
        self._cached_version: object = None

    async def get(self) -> Body:
        """Return the body, rendering it if stale. Concurrent callers wait, then check freshness again."""
        async with self._lock:
            version = self._version()
            if trio.current_time() - self._made_at >= self._fresh_seconds or version != self._cached_version:
                began = trio.current_time()
                self._answer, self._made_at = Body(), -float("inf")  # free the old body first
                self._answer = await in_thread(self._make, await self._observe(), self._threads)
                self._made_at, self._cached_version = began, version
            return self._answer
