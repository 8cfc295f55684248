"""A source fed by Python code in the same process. For ``push:`` see ``push_server``."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from typing import Final

import trio

from pyminuteman.arguments import check_kind
from pyminuteman.event_loop import check_trio
from pyminuteman.sources.base import LatestState, SourceError, SourceState, SourceStatus
from pyminuteman.vips.model import VIP

_READERS_MAX: Final = 16


class PushSource:
    """A source fed by Python code. It yields nothing before the first push."""

    def __init__(self, name: str = "push:") -> None:
        self.name = name
        self.status = SourceStatus(counters={"pushes": 0, "states": 0})
        self._last: SourceState | None = None
        self._readers: list[LatestState] = []

    def push(self, state: SourceState | Iterable[VIP]) -> bool:
        """Replace the desired state, and return whether it changed. Call this from trio; it does not block.

        Raises:
            SourceError: Two VIPs have the same key. Nothing was changed.
        """
        check_trio("push")
        if not isinstance(state, SourceState):
            vips = tuple(state)
            for vip in vips:
                check_kind("state", vip, VIP, "a collection of VIP")
            state = SourceState.of(vips)
            if state.problems:
                raise SourceError(f"{self.name} {state.problems[0]}")
        self.status.counters["pushes"] += 1
        self.status.good(trio.current_time())
        if state == self._last:
            return False
        self.status.counters["states"] += 1
        self._last = state
        for reader in self._readers:
            reader.put(state)
        return True

    @asynccontextmanager
    async def states(self) -> AsyncIterator[AsyncIterator[SourceState]]:
        """Yield states, starting with the newest. Raises SourceError if there are already 16 readers."""
        check_trio("a source")
        if len(self._readers) >= _READERS_MAX:
            raise SourceError(f"{self.name} has {_READERS_MAX} readers already")
        latest = LatestState()
        if self._last is not None:
            latest.put(self._last)
        self._readers.append(latest)
        try:
            yield latest
        finally:
            self._readers.remove(latest)
