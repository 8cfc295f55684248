"""Resolves the host names of agents, and caches their addresses.

Name servers rotate their answers, so the lowest address is always chosen, IPv4 first.
"""

from __future__ import annotations

from collections.abc import Iterable
from math import inf
from typing import Final

import trio

from pyminuteman.addresses import IPV4, IPV6, format_address, parse_address

_NAMES_MAX: Final = 100_000
_MAX_LOOKUPS: Final = 16
_KEPT_SECONDS: Final = 60.0
_FAILURE_KEPT_SECONDS: Final = 10.0


class HostAddresses:
    """A cache of resolved host names. ``deadline_seconds`` limits each call of :meth:`look_up` as a whole.

    Attributes:
        failures: The number of lookups that found no address.
        several: The number of lookups that found more than one.
    """

    def __init__(self, deadline_seconds: float = 5.0) -> None:
        self._deadline = deadline_seconds
        self._known: dict[str, tuple[str | None, float]] = {}
        self.failures = 0
        self.several = 0

    async def look_up(self, names: Iterable[str]) -> dict[str, str]:
        """Resolve names, omitting those without an address. A failed lookup keeps the previous address."""
        now = trio.current_time()
        wanted = sorted(set(names))[:_NAMES_MAX]
        limit = trio.CapacityLimiter(_MAX_LOOKUPS)
        with trio.move_on_after(self._deadline):
            async with trio.open_nursery() as nursery:
                for name in wanted:
                    if self._known.get(name, (None, -inf))[1] <= now:
                        nursery.start_soon(self._look_up, name, limit)
        entries = {name: self._known.get(name, (None, 0.0)) for name in wanted}
        self._known = {name: entry for name, entry in self._known.items() if name in entries}
        return {name: address for name, (address, _) in entries.items() if address is not None}

    async def _look_up(self, name: str, limit: trio.CapacityLimiter) -> None:
        async with limit:
            try:
                rows = await trio.socket.getaddrinfo(name, None, type=trio.socket.SOCK_STREAM)
            except (OSError, UnicodeError):
                rows = []
        addresses = sorted(
            {parse_address(str(row[4][0])) for row in rows if row[0] in {IPV4, IPV6} and "%" not in str(row[4][0])}
        )
        kept = _KEPT_SECONDS if addresses else _FAILURE_KEPT_SECONDS
        self.failures += not addresses
        self.several += len(addresses) > 1
        address = format_address(addresses[0][1]) if addresses else self._known.get(name, (None, 0.0))[0]
        self._known[name] = (address, trio.current_time() + kept)
