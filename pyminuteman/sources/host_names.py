"""Resolves the host names of backends, and refreshes them periodically."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import trio

from pyminuteman._system.lookup import addresses_of
from pyminuteman.addresses import HostPort

REFRESH_SECONDS: Final = 30.0
_DEADLINE_SECONDS: Final = 3.0
"""Deadline per round, so that a silent name server does not delay the state for longer."""
_THREADS: Final = 8
"""A separate thread limit: stuck lookups must not starve the daemon's other threads."""


class HostNames:
    """A cache of one address per host name. A failed lookup keeps the previous address."""

    def __init__(self) -> None:
        self._addresses: dict[str, str] = {}
        self._wanted: frozenset[str] = frozenset()
        self._threads = trio.CapacityLimiter(_THREADS)

    def address(self, name: str) -> str | None:
        return self._addresses.get(name)

    async def want(self, names: Iterable[str]) -> None:
        """Set the names to track, and resolve the new ones. :meth:`changed` retries failures."""
        before, self._wanted = self._wanted, frozenset(names)
        self._addresses = {name: address for name, address in self._addresses.items() if name in self._wanted}
        await self._look_up(self._wanted - before)

    async def changed(self) -> None:
        """Refresh periodically until an address changes."""
        while True:
            await trio.sleep(REFRESH_SECONDS)
            before = dict(self._addresses)
            await self._look_up(self._wanted)
            if self._addresses != before:
                return

    async def _look_up(self, names: Iterable[str]) -> None:
        async with trio.open_nursery() as nursery:
            nursery.cancel_scope.deadline = trio.current_time() + _DEADLINE_SECONDS
            for name in names:
                nursery.start_soon(self._resolve, name)

    async def _resolve(self, name: str) -> None:
        try:
            rows = await trio.to_thread.run_sync(addresses_of, HostPort(name, 0), abandon_on_cancel=True, limiter=self._threads)
        except OSError:
            return
        addresses = sorted((row.address for row in rows), key=lambda address: ":" in address)  # IPv4 first: most VIPs are
        if addresses and self._addresses.get(name) not in addresses:  # keep the current address: it has connections
            self._addresses[name] = addresses[0]
