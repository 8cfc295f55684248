"""Lets any thread read an object that runs in a trio loop, and refuses the uses that cannot work."""

import threading
from collections.abc import Callable

import trio

from pyminuteman._util.home_process import HomeProcess
from pyminuteman._util.locks import holding
from pyminuteman.errors import NoTrioLoop


class HomeLoop:
    """The loop and the process in which an object was opened. ``what`` names it in errors, as in "store"."""

    def __init__(self, what: str, error: type[Exception]) -> None:
        self._what, self._error = what, error
        self._process = HomeProcess()
        self._token = trio.lowlevel.current_trio_token()
        self._lock = threading.RLock()

    @property
    def is_inherited(self) -> bool:
        """Whether this is a forked child, where nothing keeps the object up to date."""
        return not self._process.is_current

    @property
    def why_inherited(self) -> str:
        return f"this {self._what} was opened before a fork, and works only in the parent process. Open one after the fork"

    def locked[T](self, call: Callable[[], T]) -> T:
        """Make a call that reads or changes the object's state, while no other thread does."""
        if not self._process.is_current:
            raise self._error(self.why_inherited)
        return holding(self._lock, call)

    def check(self) -> None:
        """Raise unless the caller runs in the object's loop, as it must to change the object or to wait for it."""
        if self.is_inherited:
            raise self._error(self.why_inherited)
        here = trio.lowlevel.current_trio_token() if trio.lowlevel.in_trio_run() else None
        if here is not self._token:
            raise NoTrioLoop(
                f"outside of the trio loop that opened it, a {self._what} can only be read. Nothing was changed. "
                "From another thread, make this call with trio.from_thread"
            )

    def copy_refused(self) -> TypeError:
        return TypeError(
            f"a {self._what} cannot be copied or pickled, because it runs in one loop. Pass on what you read of it"
        )
