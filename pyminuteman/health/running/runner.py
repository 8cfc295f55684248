"""Runs checks once, with deadlines. C makes those that only connect, and any other has a task while it runs."""

from collections.abc import Callable, Hashable
from math import inf
from typing import Final

import trio

from pyminuteman.health.checks import Check
from pyminuteman.health.running.attempts import Attempt, attempt, failed
from pyminuteman.health.running.connections import Connections, plain_connection

BATCH: Final = 64
"""Checks to start in one turn of the loop. That takes a few milliseconds; heartbeats and rescues share the loop."""
_UNLIMITED: Final = 2**32 - 1
"""The caller decides how many checks run at once."""


class Runner[T: Hashable]:
    """Runs one check at a time for each key. One task starts the checks, calls :meth:`wait` in between, and closes it.

    ``on_end`` gets the outcome of each check that was not cancelled, perhaps before :meth:`start` has returned.
    """

    def __init__(self, on_end: Callable[[T, Attempt], None]) -> None:
        self._on_end = on_end
        self._tasks: dict[T, trio.CancelScope] = {}
        self._connections: Connections[T] = Connections(_UNLIMITED)
        self._collect_at = inf
        self._sleep = trio.CancelScope()

    def start(self, nursery: trio.Nursery, key: T, check: Check, timeout_seconds: float) -> None:
        plain = plain_connection(check)
        if plain is None:
            self._tasks[key] = scope = trio.CancelScope()
            nursery.start_soon(self._run, key, check, timeout_seconds, scope)
            return
        try:
            self._connections.order(key, plain, timeout_seconds, due=-inf)
        except OSError as error:
            self._on_end(key, failed(error, 0.0))
        self._collect()

    def cancel(self, key: T) -> None:
        """End a check without an outcome, if it runs."""
        if key in self._tasks:
            self._tasks.pop(key).cancel()
        else:
            self._connections.cancel(key)
            self._connections.flush()

    async def wait(self, until: float) -> None:
        """Sleep until that time or until a connection ends. Afterwards no answer is unread."""
        with trio.CancelScope(deadline=min(until, self._collect_at)) as self._sleep:
            if self._connections:
                await self._connections.wait()
            else:
                await trio.sleep_forever()
        self._collect()

    def wake(self, at: float) -> None:
        """Make the present :meth:`wait` end no later than that."""
        if at < self._sleep.deadline:  # noqa: PLR1730 - setting a deadline costs far more than reading it
            self._sleep.deadline = at

    def close(self) -> None:
        """Cancel all checks."""
        for key in list(self._tasks):
            self.cancel(key)
        self._connections.close()

    async def _run(self, key: T, check: Check, timeout_seconds: float, scope: trio.CancelScope) -> None:
        if scope.cancel_called:
            return
        with scope:
            last = await attempt(check, timeout_seconds)
        if not scope.cancel_called:  # it may have been cancelled just as its result arrived
            del self._tasks[key]
            self._on_end(key, last)

    def _collect(self) -> None:
        if not self._connections:
            self._collect_at = inf
            return
        self._collect_at = self._connections.advance()
        for key, news in self._connections.take(len(self._connections)):
            self._on_end(key, news.last)
