"""A subscription to a monitor. It queues only the latest state of each backend, so the monitor never waits for it."""

from collections.abc import Hashable, Mapping
from contextlib import suppress
from typing import NoReturn, Self

import trio

from pyminuteman._util.home_process import HomeProcess
from pyminuteman.errors import MinutemanError
from pyminuteman.health.running.target_state import Health


class Changes[K: Hashable]:
    """A subscription to health changes: use :meth:`receive` or ``async for``. Close it, or use ``with``, to unsubscribe.

    Attributes:
        coalesced: States that a later one replaced because they were not read in time.
    """

    def __init__(self, readers: set[Changes[K]]) -> None:
        self.coalesced = 0
        self._pending: dict[K, Health] = {}
        self._wake, self._woken = trio.open_memory_channel[None](1)
        self._readers = readers
        self._home = HomeProcess()
        self._loop: trio.lowlevel.TrioToken | None = None
        self._is_closed = False
        readers.add(self)

    def __reduce__(self) -> NoReturn:
        raise TypeError("a subscription cannot be copied or pickled, because it has one reader. Call changes() again")

    def put(self, key: K, health: Health) -> bool:
        """Queue a state (called by the monitor). Return False if it replaced an unread one."""
        fresh = self._pending.pop(key, None) is None
        self.coalesced += not fresh
        self._pending[key] = health
        if len(self._pending) == 1:
            with suppress(trio.WouldBlock, trio.ClosedResourceError):  # then the reader is woken already
                self._wake.send_nowait(None)
        return fresh

    async def receive(self) -> Mapping[K, Health]:
        """Wait for a change, and return the states of all backends that changed since the last call.

        Raises:
            trio.ClosedResourceError: You closed it, or the monitor has stopped after an interrupt.
        """
        if not self._home.is_current:
            raise MinutemanError("this subscription was made before a fork, and works only in the parent process")
        self._loop = trio.lowlevel.current_trio_token()
        while True:
            if self._is_closed:
                raise trio.ClosedResourceError
            await self._woken.receive()
            if self._pending:
                pending, self._pending = self._pending, {}
                return pending

    def forget(self, key: K) -> None:
        """Drop the unread state of a removed target (called by the monitor)."""
        self._pending.pop(key, None)

    def close(self) -> None:
        """Unsubscribe, from any thread or signal handler. A second call does nothing."""
        self._is_closed = True
        self._readers.discard(self)
        if self._loop is not None:
            with suppress(trio.RunFinishedError):
                self._loop.run_sync_soon(self._end_waits)

    def _end_waits(self) -> None:
        self._woken.close()
        self._wake.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Mapping[K, Health]:
        return await self.receive()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
