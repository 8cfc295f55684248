"""A source fed by Python code in the same process. For ``push:`` see ``push_server``."""

from __future__ import annotations

import threading
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from typing import Final

import trio

from pyminuteman._util.arguments import check_kind
from pyminuteman._util.event_loop import check_trio
from pyminuteman.sources.base import LatestState, SourceError, SourceState, SourceStatus
from pyminuteman.vips.model import VIP

_READERS_MAX: Final = 16


def state_of(vips: Iterable[VIP], whose: str) -> SourceState:
    """The state that has these VIPs. Raises SourceError if two have the same key."""
    listed = tuple(vips)
    for vip in listed:
        check_kind("state", vip, VIP, "a collection of VIP")
    state = SourceState.of(listed)
    if state.problems:
        raise SourceError(f"{whose} {state.problems[0]}")
    return state


class PushSource:
    """A source fed by Python code, from any thread or event loop. It yields nothing before the first push."""

    def __init__(self, name: str = "push:") -> None:
        self.name = name
        self.status = SourceStatus(counters={"pushes": 0, "states": 0})
        self._last: SourceState | None = None
        self._readers: dict[LatestState, trio.lowlevel.TrioToken] = {}
        self._lock = threading.Lock()

    def push(self, state: SourceState | Iterable[VIP]) -> bool:
        """Replace the desired state, and return whether it changed. It does not block.

        Raises:
            SourceError: Two VIPs have the same key. Nothing was changed.
        """
        if not isinstance(state, SourceState):
            state = state_of(state, self.name)
        here = trio.lowlevel.current_trio_token() if trio.lowlevel.in_trio_run() else None
        with self._lock:
            has_changed = state != self._last
            self.status.counters["pushes"] += 1
            self.status.counters["states"] += has_changed
            if has_changed:
                self._last = state
            if here is not None and not self._readers:
                self.status.good(trio.current_time())
            for reader, loop in self._readers.items():
                if loop is here:
                    self._deliver(reader)
                else:
                    loop.run_sync_soon(self._deliver, reader)
        return has_changed

    def _deliver(self, reader: LatestState) -> None:
        """Hand the newest state to a reader, in the reader's loop."""
        if self._last is not None:
            self.status.good(trio.current_time())
            reader.put(self._last)

    @asynccontextmanager
    async def states(self) -> AsyncIterator[AsyncIterator[SourceState]]:
        """Yield states, starting with the newest. Raises SourceError if there are already 16 readers."""
        check_trio("a source")
        latest = LatestState()
        with self._lock:
            if len(self._readers) >= _READERS_MAX:
                raise SourceError(f"{self.name} has {_READERS_MAX} readers already")
            self._readers[latest] = trio.lowlevel.current_trio_token()
            self._deliver(latest)
        try:
            yield latest
        finally:
            with self._lock:
                del self._readers[latest]
