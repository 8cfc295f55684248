"""Stand-ins for objects that live in a :class:`~pyminuteman._util.portal.loop.LoopThread`, with their attributes and methods.

Every access runs in the loop's thread. An async method gives a coroutine of asyncio, or blocks. A method that returns an
async iterator gives a :class:`Stream`.
"""

from __future__ import annotations

import inspect
import queue
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, ValuesView
from contextlib import contextmanager
from functools import partial, wraps
from typing import TYPE_CHECKING, Any, Concatenate, Final, Generic, ParamSpec, Self, TypeVar

import trio

from pyminuteman._util.home_process import HomeProcess
from pyminuteman._util.portal.loop import LoopEnded, LoopThread

T = TypeVar("T")
P = ParamSpec("P")


class Caller:
    """Runs async functions in a loop's thread for a caller that blocks, or for one on asyncio.

    ``closed`` makes the error for calls that come too late. Calls in a forked child raise an error of the same class.
    """

    def __init__(self, loop: LoopThread, closed: Callable[[], Exception], *, blocks: bool) -> None:
        self.loop: Final = loop
        self.blocks: Final = blocks
        self.home: Final = HomeProcess()
        self._closed = closed
        self._error = type(closed())

    def must_be_home(self) -> None:
        self.home.check(self._error)

    def call(self, function: Callable[[], T]) -> T:
        self.must_be_home()
        return self.loop.call(function)

    def block(self, function: Callable[[], Awaitable[T]]) -> T:
        self.must_be_home()
        future = self.loop.submit(function)
        try:
            return future.result()
        finally:
            future.cancel()  # after Ctrl-C

    async def wait(self, function: Callable[[], Awaitable[T]]) -> T:
        import asyncio  # noqa: PLC0415 - slow to import, and already there if this is called

        self.must_be_home()
        return await asyncio.wrap_future(self.loop.submit(function))

    @contextmanager
    def explaining(self, closed: Callable[[], Exception] | None = None) -> Iterator[None]:
        """Replace :class:`LoopEnded` with the error that users know."""
        try:
            yield
        except LoopEnded:
            error = (closed or self._closed)()
            raise error from (self.loop.ended.result() if self.loop.ended.done() else None)


class Proxy:
    """A stand-in for ``target``. Any thread may use it."""

    _target: Any
    _caller: Caller

    def __init__(self, target: object, caller: Caller) -> None:
        vars(self).update(_target=target, _caller=caller)

    def __init_subclass__(cls, of: type | None = None) -> None:
        """Make a property of each annotated name, with the docstring that it has in ``of``, the class of the target."""
        super().__init_subclass__()
        for name in inspect.get_annotations(cls) if of else ():
            text = getattr(of, name).__doc__ if hasattr(of, name) else ""
            setattr(cls, name, property(partial(cls._read, name=name), partial(cls._write, name=name), doc=text or ""))

    def _read(self, name: str) -> Any:
        return self._caller.call(partial(getattr, self._target, name))

    def _write(self, value: object, name: str) -> None:
        self._caller.call(partial(setattr, self._target, name, value))

    def __dir__(self) -> list[str]:
        return dir(self._target)

    if not TYPE_CHECKING:  # a type checker would accept any name

        def __getattr__(self, name: str) -> Any:
            if name.startswith("_"):  # copy and pickle ask for such names before there is a target
                raise AttributeError(name)
            if inspect.isfunction(getattr(type(self._target), name, None)):
                return self._method(getattr(self._target, name))
            return self._read(name)

        def __setattr__(self, name: str, value: object) -> None:
            self._write(value, name)

    def _method(self, method: Callable[..., Any]) -> Callable[..., Any]:
        caller = self._caller

        def bound(arguments: tuple[Any, ...], keywords: dict[str, Any]) -> Callable[[], Any]:
            return partial(method, *map(_copied, arguments), **{name: _copied(value) for name, value in keywords.items()})

        def call(*arguments: Any, **keywords: Any) -> Any:
            result = caller.call(bound(arguments, keywords))
            return Stream(result, caller) if isinstance(result, AsyncIterator) else result

        def block(*arguments: Any, **keywords: Any) -> Any:
            with caller.explaining():
                return caller.block(bound(arguments, keywords))

        async def wait(*arguments: Any, **keywords: Any) -> Any:
            with caller.explaining():
                return await caller.wait(bound(arguments, keywords))

        chosen = call if not inspect.iscoroutinefunction(method) else block if caller.blocks else wait
        return wraps(method)(chosen)


def _copied(value: object) -> object:
    """Read a collection in the caller's thread, where other tasks may change it while the call is under way."""
    return tuple(value) if isinstance(value, list | Iterator | ValuesView) else value


# Callers without trio catch the standard library's errors. These are trio's too, for the programs that catch those.


class SubscriptionEnded(EOFError, trio.EndOfChannel, trio.ClosedResourceError):
    """The subscription was closed, or its node has ended."""


class NothingToRead(queue.Empty, trio.WouldBlock):
    """The subscription has no item yet."""


class Stream(Proxy, Generic[T]):
    """A subscription. Read it with ``for`` or ``async for``; a ``with`` block closes it.

    A loop over it ends when its node ends, or when any thread closes it.

    A read that is cancelled loses nothing: the loop puts each item into ``_unread``, and the caller takes it from there.
    """

    dropped: int
    """Of a subscription to a topic: the packets that were not read in time."""
    coalesced: int
    """Of a membership's notifications: those that were merged into later ones."""
    _unread: deque[T]
    _turn: trio.Lock

    def __init__(self, target: AsyncIterator[T], caller: Caller) -> None:
        super().__init__(target, caller)
        vars(self).update(_unread=deque(), _turn=trio.Lock())

    async def _fetch(self) -> None:
        async with self._turn:
            if not self._unread:
                try:
                    self._unread.append(await anext(self._target))
                except trio.ClosedResourceError:
                    raise StopAsyncIteration from None

    def _take(self) -> list[T]:
        self._caller.must_be_home()
        try:
            return [self._unread.popleft()]
        except IndexError:
            return []

    def _block(self, end: type[Exception]) -> T:
        while not (taken := self._take()):
            try:
                with self._caller.explaining(StopAsyncIteration):
                    self._caller.block(self._fetch)
            except StopAsyncIteration:
                raise end from None
        return taken[0]

    async def _wait(self, end: type[Exception]) -> T:
        while not (taken := self._take()):
            try:
                with self._caller.explaining(StopAsyncIteration):
                    await self._caller.wait(self._fetch)
            except StopAsyncIteration:
                raise end from None
        return taken[0]

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        return self._block(StopIteration)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        return await self._wait(StopAsyncIteration)

    def receive(self) -> T:
        """Wait for the next item, or raise ``EOFError`` at the end. Under asyncio, await the result."""
        return self._block(SubscriptionEnded) if self._caller.blocks else self._wait(SubscriptionEnded)  # type: ignore[return-value]

    def receive_nowait(self) -> T:
        """Return the next item, or raise ``queue.Empty`` if there is none yet, and ``EOFError`` at the end."""
        try:
            return self._caller.call(lambda: (self._take() or [self._target.receive_nowait()])[0])
        except trio.WouldBlock:
            raise NothingToRead from None
        except (trio.EndOfChannel, trio.ClosedResourceError):
            raise SubscriptionEnded from None

    def __len__(self) -> int:
        return self._caller.call(lambda: len(self._unread) + len(self._target))

    def close(self) -> None:
        """Unsubscribe."""
        if self._caller.home.is_current:  # a forked child may leave its parent's blocks on its way out
            self._caller.call(self._target.close)
        self._unread.clear()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()


# These make the methods of a blocking proxy, which type checkers, help() and mocks can all see.


def blocking(method: Callable[Concatenate[Any, P], Awaitable[T]]) -> Callable[Concatenate[Any, P], T]:
    """An async method without ``await``."""
    return _forwarding(method)


def streaming(method: Callable[Concatenate[Any, P], AsyncIterator[T]]) -> Callable[Concatenate[Any, P], Stream[T]]:
    """A method that subscribes."""
    return _forwarding(method, returns="Stream")


def same(method: Callable[Concatenate[Any, P], T]) -> Callable[Concatenate[Any, P], T]:
    """A method that does not wait."""
    return _forwarding(method)


def _forwarding(method: Callable[..., Any], returns: str = "") -> Callable[..., Any]:
    @wraps(method, assigned=("__module__", "__name__", "__qualname__", "__doc__"))
    def forward(self: Proxy, /, *arguments: Any, **keywords: Any) -> Any:
        return self._method(getattr(self._target, method.__name__))(*arguments, **keywords)

    del forward.__wrapped__  # mocks would follow it, and take the method for an async one
    signature = inspect.signature(method)
    vars(forward)["__signature__"] = signature.replace(return_annotation=returns or signature.return_annotation)
    return forward
