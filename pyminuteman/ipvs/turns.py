"""Lets the threads, signal handlers and forks of a program share a table or a backend.

1. Calls take turns. One from inside another, such as a callback's or a signal handler's, raises :class:`TableBusy`.
2. Resources are released only between calls. If the object is closed during a call, that call releases them at its end.
3. A forked child starts with a free turn, and gives up what it has inherited.
"""

import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import wraps
from typing import Any, Final, NoReturn, cast
from weakref import WeakSet

from pyminuteman._util.home_process import AfterFork
from pyminuteman.ipvs.errors import TableBusy

WAIT_SECONDS: Final = 60.0
"""Loading 100,000 destinations takes about a second. So a longer wait is one for a callback, which may be waiting for us."""


class Turn:
    """Whose turn it is. It does not refer to its table, so a background search can keep it without keeping the table."""

    def __init__(self) -> None:
        self.lock = threading.RLock()
        self.is_taken = False
        self.is_closed = False


class TakesTurns:
    """The base of a class whose methods have :func:`in_turn`."""

    def __init__(self) -> None:
        _forks.catch_up()  # or it would later be taken for inherited
        self._turn: Final = Turn()
        _in_use.add(self)

    def __reduce__(self) -> NoReturn:
        name = type(self).__name__
        raise TypeError(f"this {name} owns a socket, so it cannot be copied or pickled: open another where you need it")

    def _release(self) -> None:
        """Free the resources. This may be called again, also by a signal handler while it runs."""
        raise NotImplementedError

    def _forget_parent(self) -> None:
        """Give up what a forked child must not share with its parent."""
        raise NotImplementedError

    def _close(self) -> None:
        self._turn.is_closed = True  # first, so that the calls which wait for their turn give up
        with suppress(TableBusy, ValueError):  # an empty call, which releases the resources unless another still runs
            in_turn(lambda _: None)(self)


def in_turn[MethodT: Callable[..., Any]](method: MethodT) -> MethodT:
    """Run a method while no other call of its object runs. It raises ValueError once the object is closed."""

    @wraps(method)
    def call(self: TakesTurns, /, *arguments: Any, **keywords: Any) -> Any:
        # Python runs signal handlers only around calls and at the end of a loop's body. So each `finally` begins with what
        # must not be missed. `with lock` will not do: Python 3.14 can be interrupted before the block, with the lock taken.
        _forks.catch_up()
        turn = self._turn
        lock = turn.lock
        try:
            if not lock.acquire(False):
                if sys.is_finalizing():  # a daemon thread is frozen by now, and never ends its call
                    raise TableBusy("the program is ending, and another thread was stopped in a call of this table")
                if not lock.acquire(timeout=WAIT_SECONDS):
                    raise TableBusy(f"another thread has kept this table for {WAIT_SECONDS:g} s: its callback may wait for you")
            if turn.is_taken:
                raise TableBusy("a callback or a signal handler used this table during one of its calls: wait for its end")
            try:
                turn.is_taken = True
                if turn.is_closed:
                    raise ValueError("this table is closed")
                return method(self, *arguments, **keywords)
            finally:
                turn.is_taken = False
                if turn.is_closed:
                    self._release()
        finally:
            try:  # noqa: SIM105 - suppress() is a call, which could be interrupted
                lock.release()
            except RuntimeError:  # the wait has ended without the lock
                pass

    return cast("MethodT", call)


def _after_fork() -> None:
    for owner in list(_in_use):
        owner._forget_parent()  # noqa: SLF001
        turn = owner._turn  # noqa: SLF001
        turn.lock, turn.is_taken = threading.RLock(), False  # the thread that had them does not exist here


_in_use: Final[WeakSet[TakesTurns]] = WeakSet()
_forks: Final = AfterFork(_after_fork)
