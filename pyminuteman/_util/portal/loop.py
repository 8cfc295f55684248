"""Keeps a part open in a trio task of its own, and runs that task in a thread of its own where the caller has no trio."""

from __future__ import annotations

import logging
import math
import sys
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import Future, InvalidStateError
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from typing import Any, Final, TypeVar

import trio

from pyminuteman._util.nurseries import open_background

T = TypeVar("T")
_log = logging.getLogger("pyminuteman")


@asynccontextmanager
async def kept_open(part: AbstractAsyncContextManager[T]) -> AsyncIterator[T]:
    """Enter a part so that it closes in good order however the block ends.

    Its tasks outlive a cancelled block, because they are needed to say goodbye. Only a cancellation that begins after the end
    of the block cuts that short.
    """
    scope, closing, closed = trio.CancelScope(), trio.Event(), trio.Event()

    async def keep(*, task_status: trio.TaskStatus[T]) -> None:
        try:
            with scope:
                async with part as opened:
                    scope.shield = True
                    task_status.started(opened)
                    await closing.wait()
        finally:
            closed.set()

    async with open_background() as nursery:
        opened: Any = await nursery.start(keep)
        try:
            yield opened
        finally:
            scope.shield = trio.current_effective_deadline() == -math.inf  # which means: the block is cancelled
            closing.set()
            with trio.CancelScope(shield=scope.shield):
                await closed.wait()


class _MonotonicClock(trio.abc.Clock):
    """Trio's own clock has a random offset. With this one, the caller can compare our times with ``time.monotonic()``."""

    def start_clock(self) -> None:
        pass

    def current_time(self) -> float:
        return time.monotonic()  # noqa: TID251 - this is the clock

    def deadline_to_sleep_time(self, deadline: float) -> float:
        return deadline - self.current_time()


class LoopEnded(Exception):
    """The part was closed before a call had ended."""


class LoopThread:
    """A thread that opens a part on trio, and runs calls from other threads until :meth:`stop`.

    Trio touches signal handlers and the wake-up descriptor only in the main thread, so the program keeps its own.

    Attributes:
        opened: Resolves to the part, or to None if it was not opened.
        ended: Resolves once the part is closed, to the error that ended it, or to None.
    """

    def __init__(self, part: AbstractAsyncContextManager[Any]) -> None:
        self.opened: Final[Future[Any]] = Future()
        self.ended: Final[Future[BaseException | None]] = Future()
        self._part = part
        self._token: trio.lowlevel.TrioToken | None = None
        self._scope = trio.CancelScope()
        self._calls: trio.Nursery | None = None
        self._last_begun = trio.Event()
        self._last_begun.set()
        self._is_stopped = False
        # A daemon thread, so that a program which never leaves the block can still end.
        self._thread = threading.Thread(target=self._main, name="pyminuteman", daemon=True)

    def start(self) -> None:
        self._thread.start()

    @property
    def is_running(self) -> bool:
        """Whether the thread can still answer. It cannot in a forked child, or while the interpreter shuts down."""
        return self._thread.is_alive() and not sys.is_finalizing()

    def stop(self) -> None:
        """Begin to close the part."""
        self._is_stopped = True  # before the token is read: the loop does the two in the opposite order
        self._soon(self._scope.cancel)

    def join(self) -> None:
        """Wait for the end of the thread, which takes no time once :attr:`ended` has resolved."""
        if self.is_running:
            self._thread.join()

    def call(self, function: Callable[[], T]) -> T:
        """Call a function that does not wait, in the loop's thread. Once the loop has ended, it is called here."""
        future: Future[T] = Future()

        def run() -> None:
            try:
                future.set_result(function())
            except Exception as error:  # noqa: BLE001 - raised in the caller's thread
                future.set_exception(error)

        if threading.current_thread() is self._thread or not self._soon(run):
            return function()
        return future.result()

    def submit(self, function: Callable[[], Awaitable[T]]) -> Future[T]:
        """Run an async function in the loop. Calls begin in the order in which they were made.

        Cancelling the future cancels the call, and the end of the loop gives :class:`LoopEnded`.
        """
        future: Future[T] = Future()
        scope = trio.CancelScope()

        def fail(error: Exception) -> None:
            with suppress(InvalidStateError):  # it is cancelled, or has its result
                future.set_exception(error)

        def start() -> None:
            if self._calls is None:
                fail(LoopEnded())
                return
            before, self._last_begun = self._last_begun, trio.Event()
            self._calls.start_soon(run, before, self._last_begun)

        async def run(before: trio.Event, begun: trio.Event) -> None:
            try:
                # Trio runs new tasks in a random order, which would let an older set_vips overwrite a newer one.
                await before.wait()
                begun.set()
                with scope:
                    result = await function()
                    with suppress(InvalidStateError):
                        future.set_result(result)
            except Exception as error:  # noqa: BLE001 - raised in the caller's thread
                fail(error)
            finally:
                fail(LoopEnded())

        future.add_done_callback(lambda _: future.cancelled() and self._soon(scope.cancel))
        if not self._soon(start):
            fail(LoopEnded())
        return future

    def _soon(self, function: Callable[[], object]) -> bool:
        """Have the loop call a function; return False if it is not running. Trio calls every function that it has accepted."""
        if self._token is None or not self.is_running:
            return False
        try:
            self._token.run_sync_soon(function)
        except trio.RunFinishedError:
            return False
        return True

    def _main(self) -> None:
        failure = None
        try:
            trio.run(self._run, clock=_MonotonicClock())
        except BaseException as error:  # noqa: BLE001 - raised in the caller's thread
            failure = error
            if self.opened.done() and not self._is_stopped:
                # A caller without an event loop cannot be interrupted, and learns of it only with its next call.
                _log.error("the node has stopped because of an error: %s", error)
        self.ended.set_result(failure)
        if not self.opened.done():
            self.opened.set_result(None)

    async def _run(self) -> None:
        self._token = trio.lowlevel.current_trio_token()
        if self._is_stopped:
            return
        with self._scope:
            async with kept_open(self._part) as opened, open_background() as calls:
                try:
                    self._calls = calls
                    self.opened.set_result(opened)
                    await trio.sleep_forever()
                finally:
                    self._calls = None
