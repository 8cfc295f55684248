"""Nurseries whose exceptions reach the caller as they were raised, not in an exception group."""

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager

import trio


@contextmanager
def bare_errors() -> Iterator[None]:
    """Raise a group's first error if all are of its type: concurrent tasks often fail alike."""
    try:
        yield
    except BaseExceptionGroup as group:
        # An error beside cancellations is raised alone. No cancellation is lost: trio raises it again at the next checkpoint.
        errors = group.split(trio.Cancelled)[1] or group
        error: BaseException = errors
        while isinstance(error, BaseExceptionGroup):
            error = error.exceptions[0]
        if errors.split(type(error))[1] is not None:
            raise
        raise error from error.__cause__


@asynccontextmanager
async def open_background() -> AsyncIterator[trio.Nursery]:
    """Open a nursery that is cancelled when the block ends.

    Whatever the block raises is passed on unchanged, ``KeyboardInterrupt`` and ``SystemExit`` included. A task that fails
    cancels the block, and its error is raised instead.
    """
    error: BaseException | None = None
    try:
        with bare_errors():
            async with trio.open_nursery() as nursery:
                try:
                    yield nursery
                except BaseException as raised:
                    if _has_cancellation(raised):  # it may be this nursery's own, which only the nursery can catch
                        raise
                    error = raised
                nursery.cancel_scope.cancel()
    except trio.Cancelled:
        if error is None:
            raise
    if error is not None:
        raise error


def _has_cancellation(error: BaseException) -> bool:
    return isinstance(error, trio.Cancelled) or (isinstance(error, BaseExceptionGroup) and bool(error.subgroup(trio.Cancelled)))
