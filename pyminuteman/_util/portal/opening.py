"""One context manager for three kinds of callers: trio, asyncio, and code that blocks."""

import inspect
import select
import threading
import weakref
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import wraps
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final

import trio

from pyminuteman._util.portal.guest import GuestLoop
from pyminuteman._util.portal.handles import Handle, defers_ctrl_c
from pyminuteman._util.portal.latch import SIGNAL_DELAY_SECONDS
from pyminuteman._util.portal.loop import LoopThread, PartLoop, kept_open
from pyminuteman._util.portal.proxies import Caller, Proxy, behind
from pyminuteman.errors import NoTrioLoop

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop


_PATCHED: Final = (
    "a node or a membership needs a real thread and select.epoll, and a monkey patch such as gevent's or eventlet's has "
    "replaced them. Open it in a process without that patch. This process can then reach a daemon, or a node with api=True, "
    "through pyminuteman.api.client.DaemonClient"
)
_OTHER_LOOP: Final = (
    "'async with' works in a task of asyncio or trio, and none runs here. Under Twisted or another event loop, use a plain "
    "'with', and make the calls that wait in a thread, as in deferToThread(node.set_vips, vips)"
)
_OTHER_WAY: Final = (
    "a store runs in the loop of its membership. Under trio, open both with 'async with'. Elsewhere, open neither under trio"
)


@defers_ctrl_c
class Opening[T, BlockingT: Proxy](Handle):
    """Enter it once: with ``async with`` under trio or asyncio, or with ``with`` for methods that block.

    However the block ends, the part is closed in good order, and the block's exception is passed on unchanged. If the part
    itself fails, an async block is cancelled, and the error is raised in its place. A blocking caller gets it at the end of
    the block.

    Any thread or signal handler may call ``__exit__``, any number of times.
    """

    def __init__(
        self,
        part: AbstractAsyncContextManager[T],
        blocking: type[BlockingT],
        closed: Callable[[], Exception],
        rests_on: object = None,
    ) -> None:
        self._rests_on = rests_on
        self._unopened = [part]
        self._blocking, self._closed = blocking, closed
        self._loop: PartLoop | None = None
        self._async: AbstractAsyncContextManager[T] | None = None
        self._is_failure_raised = False

    def _take(self) -> AbstractAsyncContextManager[T]:
        if not hasattr(select, "epoll"):
            raise NoTrioLoop(_PATCHED)
        try:
            return self._unopened.pop()
        except IndexError:
            raise RuntimeError("this context manager was entered before; call the function again to open another") from None

    def _make_loop(self) -> PartLoop:
        if not inspect.isbuiltin(threading.get_ident):  # a green thread would block all others while it waits in epoll
            raise NoTrioLoop(_PATCHED)
        if self._rests_on is None:
            self._loop = LoopThread(self._take())
        elif isinstance(self._rests_on, Proxy):
            _, caller = behind(self._rests_on)
            caller.must_be_home()
            if caller.loop.is_own_thread:  # a log handler, for example, which would wait for itself
                raise NoTrioLoop(_OTHER_WAY)
            self._loop = GuestLoop(self._take(), caller.loop)
        else:
            raise NoTrioLoop(_OTHER_WAY)
        # Nothing can protect the first step of __exit__ from an interrupt.
        weakref.finalize(self, self._loop.stop).atexit = False
        return self._loop

    async def __aenter__(self) -> T:
        if trio.lowlevel.in_trio_task():
            if isinstance(self._rests_on, Proxy):
                raise NoTrioLoop(_OTHER_WAY)
            self._async = kept_open(self._take())
        elif _in_asyncio_task():
            self._async = _from_asyncio(self._make_loop(), self._closed)
        else:
            raise NoTrioLoop(_OTHER_LOOP)
        return await self._async.__aenter__()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        entered, self._async = self._async, None
        try:
            if entered is not None:
                await entered.__aexit__(kind, error, trace)
        finally:
            if self._loop is not None:  # an interrupt may have come before the generator has done this
                self._loop.stop()

    def __enter__(self) -> BlockingT:
        loop = self._make_loop()
        try:
            loop.start()
            loop.opened.block()
            if loop.part is None:
                raise self._closed()  # unless __exit__ has a failure to raise in its place
            return self._blocking(loop.part, Caller(loop, self._closed, blocks=True))
        except BaseException:
            self.__exit__(None, None, None)
            raise

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        if self._async is not None:
            raise RuntimeError("this context manager was entered with 'async with'; cancel that task to close it")
        if self._loop is None:
            return
        try:
            self._loop.close()
        except BaseException:
            self._loop.close()  # the goodbye has deadlines of its own, and only a second interrupt cuts it short
            raise
        if self._loop.failure is not None and not self._is_failure_raised:
            self._is_failure_raised = True
            _raise_failure(self._loop)


def for_any_caller[**P, T, BlockingT: Proxy](
    blocking: type[BlockingT], *, closed: Callable[[], Exception], rests_on: str = ""
) -> Callable[[Callable[P, AsyncIterator[T]]], Callable[P, Opening[T, BlockingT]]]:
    """A decorator like ``asynccontextmanager`` for trio code, whose result is an :class:`Opening`.

    ``blocking`` is the class that ``with`` gives. ``closed`` makes the error for calls after the end of the block.
    ``rests_on`` names the first parameter, if that takes another part, in whose loop this one must run.
    """

    def decorate(generator: Callable[P, AsyncIterator[T]]) -> Callable[P, Opening[T, BlockingT]]:
        make = asynccontextmanager(generator)

        @wraps(generator)
        def opening(*arguments: P.args, **keywords: P.kwargs) -> Opening[T, BlockingT]:
            host = (arguments[0] if arguments else keywords.get(rests_on)) if rests_on else None
            return Opening(make(*arguments, **keywords), blocking, closed, host)

        return opening

    return decorate


class _AsyncioProxy(Proxy):
    """It has the methods of its target in every respect, so ``isinstance`` takes it for one."""

    @property  # type: ignore[misc]
    def __class__(self) -> Any:
        return type(self._target)


def _in_asyncio_task() -> bool:
    import asyncio  # noqa: PLC0415 - slow to import, and already there under asyncio

    try:
        return asyncio.current_task() is not None  # Twisted can run a coroutine on asyncio's loop, but without a task
    except RuntimeError:
        return False


@asynccontextmanager
async def _from_asyncio(loop: PartLoop, closed: Callable[[], Exception]) -> AsyncIterator[Any]:
    import asyncio  # noqa: PLC0415 - slow to import, and already there if this is called

    task = asyncio.current_task()
    assert task is not None
    is_inside = is_interrupted = False

    def interrupt() -> None:
        nonlocal is_interrupted
        if is_inside and loop.failure is not None:
            is_interrupted = task.cancel()  # as asyncio.TaskGroup does when one of its tasks fails

    loop.ended.then(interrupt)
    try:
        loop.start()
        _keep_awake(loop, task.get_loop())
        await loop.opened.wait()
        if loop.ended.is_set:
            raise closed()  # unless there is a failure to raise in its place
        is_inside = True
        yield _AsyncioProxy(loop.part, Caller(loop, closed, blocks=False))
    finally:
        is_inside, cancellation = False, None
        loop.stop()
        while loop.is_running and task.get_loop().is_running():
            try:
                await loop.ended.wait()
            except asyncio.CancelledError as again:  # the goodbye has deadlines of its own, and is not cut short
                cancellation = again
        if loop.ended.is_set:
            loop.close()
        if is_interrupted:
            task.uncancel()
        _raise_failure(loop)
        if cancellation is not None:
            raise cancellation


def _keep_awake(loop: PartLoop, caller: AbstractEventLoop) -> None:
    # Python handles a signal only when the main thread runs, and asyncio.run sets no wake-up descriptor. An idle loop would
    # therefore sleep through a Ctrl-C that reaches one of our threads, or arrives as the loop hands them the GIL.
    if not loop.ended.is_set:
        caller.call_later(SIGNAL_DELAY_SECONDS, _keep_awake, loop, caller)


def _raise_failure(loop: PartLoop) -> None:
    if loop.failure is not None:
        raise loop.failure from loop.failure.__cause__
