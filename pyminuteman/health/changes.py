"""A subscription to a monitor. It queues only the latest state of each backend, so the monitor never waits for it."""

from __future__ import annotations

from collections.abc import Hashable, Mapping
from contextlib import suppress
from typing import Generic, Self, TypeVar

import trio

from pyminuteman.health.target_state import Health

K = TypeVar("K", bound=Hashable)


class Changes(Generic[K]):
    """A subscription to health changes: use :meth:`receive` or ``async for``. Close it, or use ``with``, to unsubscribe.

    Attributes:
        coalesced: States that a later one replaced because they were not read in time.
    """

    def __init__(self, readers: set[Changes[K]]) -> None:
        self.coalesced = 0
        self._pending: dict[K, Health] = {}
        self._wake, self._woken = trio.open_memory_channel[None](1)
        self._readers = readers
        readers.add(self)

    def put(self, key: K, health: Health) -> bool:
        """Queue a state (called by the monitor). Return False if it replaced an unread one."""
        fresh = self._pending.pop(key, None) is None
        self.coalesced += not fresh
        self._pending[key] = health
        with suppress(trio.WouldBlock):  # then the reader is woken already
            self._wake.send_nowait(None)
        return fresh

    async def receive(self) -> Mapping[K, Health]:
        """Wait for a change, and return the states of all backends that changed since the last call.

        Raises:
            trio.ClosedResourceError: You closed it.
        """
        while True:
            await self._woken.receive()
            if self._pending:
                pending, self._pending = self._pending, {}
                return pending

    def forget(self, key: K) -> None:
        """Drop the unread state of a removed target (called by the monitor)."""
        self._pending.pop(key, None)

    def close(self) -> None:
        """Unsubscribe. A second call does nothing."""
        self._readers.discard(self)
        self._wake.close()
        self._woken.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Mapping[K, Health]:
        return await self.receive()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
