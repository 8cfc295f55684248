"""Runs checks with deadlines: those that only connect share one epoll, and any other has a task while it runs."""

from __future__ import annotations

import select
import socket
from collections.abc import Callable, Hashable
from errno import EALREADY
from typing import Final, Generic, NamedTuple, TypeVar

import trio

from pyminuteman._system.forks import close_on_fork
from pyminuteman.health.attempts import Attempt, attempt, failed, timed_out
from pyminuteman.health.checks import Check, TCPCheck
from pyminuteman.health.connector import Socket, conclude, connect, open_socket, plain_connection
from pyminuteman.health.timetable import Timetable

T = TypeVar("T", bound=Hashable)

BATCH: Final = 64
"""Checks to start in one turn of the loop. That takes a few milliseconds; heartbeats and rescues share the loop."""
_ENDS_MAX: Final = 4 * BATCH
"""Checks to end in one turn. If the ends fell behind the starts, timeouts would look like stalls of this process."""


class _Connection(NamedTuple):
    sock: Socket
    check: TCPCheck
    began_at: float
    timeout_seconds: float


class _Epoll:
    """Gives an epoll the weak references that ``close_on_fork`` needs."""

    def __init__(self) -> None:
        self.epoll = select.epoll()

    def fileno(self) -> int:
        return -1 if self.epoll.closed else self.epoll.fileno()


class Runner(Generic[T]):
    """Runs one check at a time for each key. One task starts the checks, calls :meth:`wait` in between, and closes it.

    ``on_end`` gets the outcome of each check that :meth:`start` left running and that was not cancelled.
    """

    def __init__(self, on_end: Callable[[T, Attempt], None]) -> None:
        self._on_end = on_end
        self._tasks: dict[T, trio.CancelScope] = {}
        self._connections: dict[T, _Connection] = {}
        self._keys: dict[int, T] = {}
        """By descriptor."""
        self._deadlines: Timetable[T] = Timetable()
        self._poller: _Epoll | None = None
        self._sleep = trio.CancelScope()

    def start(self, nursery: trio.Nursery, key: T, check: Check, timeout_seconds: float) -> Attempt | None:
        """Start a check. Return its outcome if it has ended at once."""
        plain = plain_connection(check)
        if plain is None:
            self._tasks[key] = scope = trio.CancelScope()
            nursery.start_soon(self._run, key, check, timeout_seconds, scope)
            return None
        try:
            return self._connect(key, plain, timeout_seconds)
        except OSError as error:
            return failed(error, 0.0)

    def cancel(self, key: T) -> None:
        """End a check without an outcome, if it runs."""
        if key in self._tasks:
            self._tasks.pop(key).cancel()
        elif key in self._connections:
            self._remove(key).sock.close()

    def collect(self) -> bool:
        """End connections that have their answer; return whether that was all of them.

        Call this between the starts of a batch, so that the batch's length does not count as the time of an answer.
        """
        if self._poller is None or not self._connections:
            return True
        events = self._poller.epoll.poll(0, _ENDS_MAX)
        if not events:
            return True
        now = trio.current_time()
        for key in [self._keys[descriptor] for descriptor, _ in events]:
            if key not in self._connections:
                continue  # ``on_end`` of another has cancelled it
            sock, check, began_at, _ = self._remove(key)
            last = conclude(sock, check, sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR), now - began_at)
            sock.close()
            self._on_end(key, last)
        return len(events) < _ENDS_MAX

    async def wait(self, until: float) -> bool:
        """Sleep until that time or until a connection ends. Return False if answers are left for the next call."""
        with trio.CancelScope(deadline=min(until, self._deadlines.due)) as self._sleep:
            if self._poller is not None and self._connections:
                await trio.lowlevel.wait_readable(self._poller)
            else:
                await trio.sleep_forever()
        if not self.collect():
            return False  # a connection whose answer is unread has not timed out
        now = trio.current_time()
        for key in self._deadlines.take(now, _ENDS_MAX):
            if key not in self._connections:
                continue  # ``on_end`` of another has cancelled it
            sock, _check, began_at, timeout_seconds = self._remove(key)
            sock.close()
            self._on_end(key, timed_out(timeout_seconds, now - began_at))
        return True

    def wake(self, at: float) -> None:
        """Make the present :meth:`wait` end no later than that."""
        if at < self._sleep.deadline:  # noqa: PLR1730 - setting a deadline costs far more than reading it
            self._sleep.deadline = at

    def close(self) -> None:
        """Cancel all checks."""
        for key in [*self._tasks, *self._connections]:
            self.cancel(key)
        if self._poller is not None:
            trio.lowlevel.notify_closing(self._poller)
            self._poller.epoll.close()
            self._poller = None

    async def _run(self, key: T, check: Check, timeout_seconds: float, scope: trio.CancelScope) -> None:
        if scope.cancel_called:
            return
        with scope:
            last = await attempt(check, timeout_seconds)
        if not scope.cancel_called:  # it may have been cancelled just as its result arrived
            del self._tasks[key]
            self._on_end(key, last)

    def _connect(self, key: T, check: TCPCheck, timeout_seconds: float) -> Attempt | None:
        now = trio.lowlevel.current_clock().current_time
        sock = open_socket(check)
        try:
            began_at = now()
            code = connect(sock, check)
            if code != EALREADY:
                return conclude(sock, check, code, now() - began_at)
            if self._poller is None:
                self._poller = close_on_fork(_Epoll())
            self._poller.epoll.register(sock.fileno(), select.EPOLLOUT)
            self._keys[sock.fileno()] = key
            self._connections[key] = _Connection(sock, check, began_at, timeout_seconds)
            self._deadlines.add(key, began_at + timeout_seconds)
            return None
        finally:
            if key not in self._connections:
                sock.close()

    def _remove(self, key: T) -> _Connection:
        assert self._poller is not None
        connection = self._connections.pop(key)
        descriptor = connection.sock.fileno()
        # Closing is not enough: while a child that is about to call exec has a copy, epoll would go on reporting it.
        self._poller.epoll.unregister(descriptor)
        del self._keys[descriptor]
        self._deadlines.discard(key, connection.began_at + connection.timeout_seconds)
        return connection
