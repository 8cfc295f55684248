"""Keeps a part open in a trio task of its own, and runs that task in a thread of its own where the caller has no trio."""

import _thread
import logging
import math
import os
import sys
import threading
import time
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import partial
from typing import Any, Final

import trio

from pyminuteman._util.home_process import HomeProcess
from pyminuteman._util.locks import holding
from pyminuteman._util.nurseries import open_background
from pyminuteman._util.portal.latch import Latch

_log = logging.getLogger("pyminuteman")
_JOIN_SECONDS: Final = 1.0
"""The thread has nothing left to do by then. Without a limit, a signal handler could wait for the join that it interrupted."""


@asynccontextmanager
async def kept_open[T](part: AbstractAsyncContextManager[T]) -> AsyncIterator[T]:
    """Enter a part so that it closes in good order however the block ends.

    Its tasks outlive a cancelled block, because they are needed to say goodbye. Only a cancellation that begins after the end
    of the block cuts that short.
    """
    scope, closing, closed = trio.CancelScope(), trio.Event(), trio.Event()

    @trio.lowlevel.enable_ki_protection
    async def keep(*, task_status: trio.TaskStatus[T]) -> None:
        try:
            with scope:
                async with part as opened:
                    # After a cancellation, started() hands nothing over, and nobody would ever set ``closing``.
                    await trio.lowlevel.checkpoint_if_cancelled()
                    scope.shield = True
                    task_status.started(opened)
                    await closing.wait()
        finally:
            closed.set()

    async with open_background() as nursery:
        try:
            opened: Any = await nursery.start(keep)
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


class Call[T]:
    """One call's way back from the loop's thread."""

    _result: T

    def __init__(self) -> None:
        self.done: Final = Latch()
        self.scope: Final = trio.CancelScope()
        self._error: BaseException | None = None

    def run(self, function: Callable[[], T]) -> None:
        try:
            self._result = function()
        except BaseException as error:  # noqa: BLE001 - raised in the caller's thread
            self._error = error
        self.done.set()

    async def run_async(self, function: Callable[[], Awaitable[T]], before: trio.Event, begun: trio.Event) -> None:
        self._error = LoopEnded()  # unless it comes to an end of its own
        try:
            # Trio runs new tasks in a random order, which would let an older set_vips overwrite a newer one.
            await before.wait()
            begun.set()
            with self.scope:
                self._result = await function()
                self._error = None
        except Exception as error:  # noqa: BLE001 - raised in the caller's thread
            self._error = error
        finally:
            self.done.set()

    def refuse(self) -> None:
        self._error = LoopEnded()
        self.done.set()

    def result(self) -> T:
        if self._error is not None:
            raise self._error
        return self._result


class _Bell:
    """Wakes the loop. The descriptor is closed with the last reference, and so never under a caller that still rings."""

    _descriptor = -1

    def __init__(self) -> None:
        self._descriptor = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)

    def ring(self) -> None:
        os.eventfd_write(self._descriptor, 1)

    async def wait(self) -> None:
        await trio.lowlevel.wait_readable(self._descriptor)
        os.eventfd_read(self._descriptor)

    def __del__(self, close: Callable[[int], None] = os.close) -> None:  # at exit, the module's names may be gone
        if self._descriptor >= 0:
            close(self._descriptor)


class PartLoop(ABC):
    """Keeps a part open on trio, and runs calls from other threads until :meth:`stop`.

    Attributes:
        opened: Set once ``part`` is there, or could not be opened.
        ended: Set once the part is closed. ``failure`` is then the error that ended it, or None.
    """

    def __init__(self, opening: AbstractAsyncContextManager[Any]) -> None:
        self.opened: Final = Latch()
        self.ended: Final = Latch()
        self.home: Final = HomeProcess()
        self.part: Any = None
        self.failure: BaseException | None = None
        self._opening = opening
        self._calls: trio.Nursery | None = None
        self._last_begun = trio.Event()
        self._last_begun.set()
        self._has_begun = self._is_stopped = False

    @property
    @abstractmethod
    def is_own_thread(self) -> bool: ...

    @abstractmethod
    def start(self) -> None:
        """Begin to open the part."""

    @abstractmethod
    def stop(self) -> None:
        """Begin to close the part."""

    @abstractmethod
    def soon(self, job: Callable[[], object]) -> bool:
        """Have the thread call a function that raises nothing. Return False if it never will."""

    @abstractmethod
    def call[T](self, function: Callable[[], T]) -> T:
        """Call a function that does not wait, in the loop's thread. Once the loop has ended, it is called here."""

    @property
    def _is_reachable(self) -> bool:
        """The thread is gone in a forked child, and frozen while the interpreter shuts down."""
        return self.home.is_current and not sys.is_finalizing()

    @property
    def is_running(self) -> bool:
        """After :meth:`stop`, whether there is an end to wait for. ``Thread.is_alive`` can be wrong after an interrupt."""
        return self._has_begun and not self.ended.is_set and self._is_reachable

    def close(self) -> None:
        """Close the part, and wait for that."""
        self.stop()
        if self.is_running and not self.is_own_thread:
            self.ended.block()

    def block[T](self, function: Callable[[], Awaitable[T]]) -> T:
        """Run an async function in the loop. Calls begin in the order in which they were made.

        An interrupt cancels the call, and the end of the loop gives :class:`LoopEnded`.
        """
        call: Call[T] = Call()
        try:
            self._submit(call, function)
            call.done.block()
        except BaseException:
            self.soon(call.scope.cancel)
            raise
        return call.result()

    async def wait[T](self, function: Callable[[], Awaitable[T]]) -> T:
        """Like :meth:`block`, under asyncio."""
        call: Call[T] = Call()
        try:
            self._submit(call, function)
            await call.done.wait()
        except BaseException:
            self.soon(call.scope.cancel)
            raise
        return call.result()

    def _submit[T](self, call: Call[T], function: Callable[[], Awaitable[T]]) -> None:
        if not self.soon(partial(self._begin, call, function)):
            raise LoopEnded

    # The rest runs in the thread.

    def _begin[T](self, call: Call[T], function: Callable[[], Awaitable[T]]) -> None:
        if self._calls is None:
            call.refuse()
            return
        before, self._last_begun = self._last_begun, trio.Event()
        self._calls.start_soon(call.run_async, function, before, self._last_begun)

    def run_beside(self, task: Callable[[], Awaitable[None]]) -> bool:
        """Start a task that is cancelled before the part closes. Return False if that has begun."""
        if self._calls is not None:
            self._calls.start_soon(task)
        return self._calls is not None

    async def _keep_open(self) -> None:
        async with kept_open(self._opening) as self.part, open_background() as calls:
            try:
                self._calls = calls
                self.opened.set()
                await trio.sleep_forever()
            finally:
                self._calls = None

    def _fail(self, error: BaseException, what: str) -> None:
        self.failure = error
        if self.opened.is_set and not self._is_stopped:
            # A caller without an event loop cannot be interrupted, and learns of it only with its next call.
            _log.error("%s has stopped because of an error: %s", what, error)


class LoopThread(PartLoop):
    """A thread that runs trio for a part.

    A caller only appends to a queue, rings a bell and waits for a :class:`Latch`. All else happens in the thread, which
    signal handlers never interrupt. Trio's ``run_sync_soon`` would not do: it takes a lock that the loop needs in order to end,
    so a handler that closes the part could wait for ever.

    Trio touches signal handlers and the wake-up descriptor only in the main thread, so the program keeps its own.
    """

    def __init__(self, opening: AbstractAsyncContextManager[Any]) -> None:
        super().__init__(opening)
        self._jobs: deque[Callable[[], object]] = deque()
        self._bell: _Bell | None = None
        self._ident: int | None = None
        self._turn_after_end = threading.RLock()
        # A daemon thread, so that a program which never leaves the block can still end.
        self._thread = threading.Thread(target=self._main, name="pyminuteman", daemon=True)

    def start(self) -> None:
        # Thread.start takes locks in Python code. An interrupt there can leave one taken, and on Python 3.14 no thread of
        # the program would ever run again. This documented call is a single step, and no signal handler runs in its thread.
        _thread.start_new_thread(self._start_thread, ())

    def _start_thread(self) -> None:
        try:
            self._thread.start()
        except RuntimeError as error:  # the process may have no more threads
            self.failure = error
            self.ended.set()
            self.opened.set()

    @property
    def is_own_thread(self) -> bool:
        return threading.get_ident() == self._ident

    def stop(self) -> None:
        self._is_stopped = True  # before the bell and ``_has_begun`` are read: the thread does these in the opposite order
        self._ring()

    def close(self) -> None:
        """Close the part, and wait for the end of the thread."""
        super().close()
        if self.is_own_thread:
            return
        if self._has_begun and self.ended.is_set and self._is_reachable:
            self._thread.join(_JOIN_SECONDS)

    def call[T](self, function: Callable[[], T]) -> T:
        if self.is_own_thread or not self._is_reachable:
            return function()
        call: Call[T] = Call()
        if self.soon(partial(call.run, function)):
            call.done.block()
            return call.result()
        self.ended.block()
        return holding(self._turn_after_end, function)

    def soon(self, job: Callable[[], object]) -> bool:
        if self.ended.is_set or not self._is_reachable:
            return False
        try:
            self._jobs.append(job)
            if self._ring():  # the thread drops the bell before its last look at the queue
                return True
        except BaseException:
            self._ring()  # or the job would take effect at some later time
            raise
        try:
            self._jobs.remove(job)
        except ValueError:  # that last look has found it
            return True
        return False

    def _ring(self) -> bool:
        bell = self._bell
        if bell is None or not self._is_reachable:
            return False
        bell.ring()
        return True

    # The rest runs in the thread.

    def _main(self) -> None:
        self._ident = threading.get_ident()
        self._has_begun = True
        try:
            if not self._is_stopped:
                trio.run(self._run, clock=_MonotonicClock())
        except BaseException as error:  # noqa: BLE001 - raised in the caller's thread
            self._fail(error, "the node")
        finally:
            self._bell = None
            self._do_jobs()
            self._ident = None  # a later thread may get the same number
            self.ended.set()
            self.opened.set()

    async def _run(self) -> None:
        scope = trio.CancelScope()
        async with open_background() as nursery:
            nursery.start_soon(self._serve, scope)  # outside the scope, so that reads are answered during the goodbye
            self._bell = _Bell()
            with scope:
                await self._keep_open()

    async def _serve(self, scope: trio.CancelScope) -> None:
        while self._bell is not None:
            self._do_jobs()
            if self._is_stopped:
                scope.cancel()
            await self._bell.wait()

    def _do_jobs(self) -> None:
        with suppress(IndexError):  # at the end, callers take their jobs back
            for _ in range(len(self._jobs)):  # not those that come meanwhile, which could starve the part
                self._jobs.popleft()()
