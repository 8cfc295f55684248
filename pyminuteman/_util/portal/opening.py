"""One context manager for three kinds of callers: trio, asyncio, and code that blocks."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager
from functools import wraps
from types import TracebackType
from typing import Any, Final, Generic, ParamSpec, TypeVar

import trio

from pyminuteman._util.portal.loop import LoopThread, kept_open
from pyminuteman._util.portal.proxies import Caller, Proxy

T = TypeVar("T")
P = ParamSpec("P")
BlockingT = TypeVar("BlockingT", bound=Proxy)

_SIGNAL_DELAY_SECONDS: Final = 0.25
"""How long a signal can go unnoticed in an idle asyncio program. To a person at the keyboard, this is still at once."""


class Opening(Generic[T, BlockingT]):
    """Enter it once: with ``async with`` under trio or asyncio, or with ``with`` for methods that block.

    However the block ends, the part is closed in good order, and the block's exception is passed on unchanged. If the part
    itself fails, an async block is cancelled, and the error is raised in its place. A blocking caller gets it at the end of
    the block.
    """

    def __init__(
        self, part: AbstractAsyncContextManager[T], blocking: type[BlockingT], closed: Callable[[], Exception]
    ) -> None:
        self._unopened = [part]
        self._blocking, self._closed = blocking, closed

    def _take(self) -> AbstractAsyncContextManager[T]:
        if not self._unopened:
            raise RuntimeError("this context manager was entered before; call the function again to open another")
        return self._unopened.pop()

    async def __aenter__(self) -> T:
        part = self._take()
        self._async = kept_open(part) if trio.lowlevel.in_trio_task() else _from_asyncio(LoopThread(part), self._closed)
        return await self._async.__aenter__()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._async.__aexit__(kind, error, trace)

    def __enter__(self) -> BlockingT:
        loop = LoopThread(self._take())
        self._sync = _from_thread(loop)
        return self._blocking(self._sync.__enter__(), Caller(loop, self._closed, blocks=True))

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self._sync.__exit__(kind, error, trace)


def for_any_caller(
    blocking: type[BlockingT], *, closed: Callable[[], Exception]
) -> Callable[[Callable[P, AsyncIterator[T]]], Callable[P, Opening[T, BlockingT]]]:
    """A decorator like ``asynccontextmanager`` for trio code, whose result is an :class:`Opening`.

    ``blocking`` is the class that ``with`` gives. ``closed`` makes the error for calls after the end of the block.
    """

    def decorate(generator: Callable[P, AsyncIterator[T]]) -> Callable[P, Opening[T, BlockingT]]:
        make = asynccontextmanager(generator)

        @wraps(generator)
        def opening(*arguments: P.args, **keywords: P.kwargs) -> Opening[T, BlockingT]:
            return Opening(make(*arguments, **keywords), blocking, closed)

        return opening

    return decorate


class _AsyncioProxy(Proxy):
    """It has the methods of its target in every respect, so ``isinstance`` takes it for one."""

    @property  # type: ignore[misc]
    def __class__(self) -> Any:
        return type(self._target)


@contextmanager
def _from_thread(loop: LoopThread) -> Iterator[Any]:
    try:
        loop.start()
        if (opened := loop.opened.result()) is not None:
            yield opened
    finally:
        loop.stop()
        loop.join()
        _raise_failure(loop)


@asynccontextmanager
async def _from_asyncio(loop: LoopThread, closed: Callable[[], Exception]) -> AsyncIterator[Any]:
    import asyncio  # noqa: PLC0415 - slow to import, and already there if this is called

    task = asyncio.current_task()
    assert task is not None
    ended = asyncio.wrap_future(loop.ended)
    is_inside = is_interrupted = False

    def interrupt(_: object) -> None:
        nonlocal is_interrupted
        is_interrupted = is_inside and task.cancel()  # as asyncio.TaskGroup does when one of its tasks fails

    def wake_up() -> None:
        # Python handles a signal only when the main thread runs, and asyncio.run sets no wake-up descriptor. An idle loop
        # would therefore sleep through a Ctrl-C that reaches one of our threads, or arrives as the loop hands them the GIL.
        if not ended.done():
            task.get_loop().call_later(_SIGNAL_DELAY_SECONDS, wake_up)

    wake_up()
    ended.add_done_callback(interrupt)
    try:
        loop.start()
        await asyncio.wait([asyncio.wrap_future(loop.opened)])  # unlike a plain await, this cancels no future
        if not loop.ended.done():
            is_inside = True
            yield _AsyncioProxy(loop.opened.result(), Caller(loop, closed, blocks=False))
    finally:
        is_inside, cancellation = False, None
        loop.stop()
        while loop.is_running and not ended.done() and task.get_loop().is_running():
            try:
                await asyncio.wait([ended])
            except asyncio.CancelledError as again:  # the goodbye has deadlines of its own, and is not cut short
                cancellation = again
        if ended.done():
            loop.join()
        if is_interrupted:
            task.uncancel()
        _raise_failure(loop)
        if cancellation is not None:
            raise cancellation


def _raise_failure(loop: LoopThread) -> None:
    if loop.ended.done() and (failure := loop.ended.result()) is not None:
        raise failure from failure.__cause__
