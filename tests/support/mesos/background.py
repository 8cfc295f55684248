"""Lets a blocking test use something that needs trio."""

import contextlib
import queue
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import trio

from tests.support.waiting import PATIENCE_SECONDS


@contextlib.contextmanager
def in_background[T](context: contextlib.AbstractAsyncContextManager[T]) -> Iterator[tuple[T, trio.lowlevel.TrioToken]]:
    """Keep the context open in a new thread, which has the caller's network namespace. Yields its value and the run's token."""
    opened: queue.Queue[tuple[T, trio.lowlevel.TrioToken]] = queue.Queue()
    is_over = threading.Event()

    async def run() -> None:
        async with context as value:
            opened.put((value, trio.lowlevel.current_trio_token()))
            await trio.to_thread.run_sync(is_over.wait, abandon_on_cancel=True)

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(trio.run, run)
        try:
            yield opened.get(timeout=PATIENCE_SECONDS)
        finally:
            is_over.set()
            running.result()
