"""Unwraps exception groups, so that errors keep their message and exit code."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def bare_errors() -> Iterator[None]:
    """Raise a group's first error if all are of its type: concurrent tasks often fail alike."""
    try:
        yield
    except BaseExceptionGroup as group:
        error: BaseException = group
        while isinstance(error, BaseExceptionGroup):
            error = error.exceptions[0]
        if group.split(type(error))[1] is not None:
            raise
        raise error from None
