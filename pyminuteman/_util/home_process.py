"""Lets an object notice that it is a copy in a forked child, where nothing keeps it up to date."""

import os
import threading
from collections.abc import Callable
from typing import Final

_INHERITED: Final = (
    "this node was opened before a fork, and works only in the parent process. Open a membership after the fork, "
    "or use pyminuteman.api.client.DaemonClient to reach a daemon or a node with api=True"
)


class HomeProcess:
    """The process in which this object was made.

    A descendant can get the same process id, and a fork in C code, such as uWSGI's, is not counted. So both are compared.
    """

    _forks = 0

    def __init__(self) -> None:
        self._forks_at_start, self._pid = HomeProcess._forks, os.getpid()

    @classmethod
    def count_fork(cls) -> None:
        cls._forks += 1

    @property
    def is_current(self) -> bool:
        return self._forks_at_start == HomeProcess._forks and self._pid == os.getpid()

    def check(self, error: type[Exception]) -> None:
        """Raise ``error`` in a forked child."""
        if not self.is_current:
            raise error(_INHERITED)


os.register_at_fork(after_in_child=HomeProcess.count_fork)


class AfterFork:
    """Calls ``reset`` in each forked child: at the fork or, if that has skipped Python's hooks, in :meth:`catch_up`."""

    def __init__(self, reset: Callable[[], None]) -> None:
        self._reset, self._pid = reset, os.getpid()
        self._locks: dict[int, threading.RLock] = {}
        """By process, because a thread of the parent may have held its own."""
        os.register_at_fork(after_in_child=self._run)

    def catch_up(self) -> None:
        pid = os.getpid()
        if pid != self._pid:
            with self._locks.setdefault(pid, threading.RLock()):
                if pid != self._pid:
                    self._run()

    def _run(self) -> None:
        self._reset()
        self._pid = os.getpid()
