"""A source fed by Python code in the same process. For ``push:`` see ``push_server``."""

import threading
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from functools import partial
from typing import Final

import trio

from pyminuteman._util.arguments import check_kind
from pyminuteman._util.event_loop import check_trio
from pyminuteman._util.home_process import HomeProcess
from pyminuteman._util.locks import holding
from pyminuteman.sources.base import LatestState, SourceError, SourceState, SourceStatus
from pyminuteman.vips.model import VIP

_READERS_MAX: Final = 16

_REPORTED_VIP = (
    "expected pyminuteman.VIP objects, such as VIP.tcp(address, port, backends). What vips() returns is another class of "
    "that name, which reports the state of a whole cluster. Keep your own list, and pass that"
)


def state_of(vips: Iterable[VIP], whose: str) -> SourceState:
    """The state that has these VIPs. Raises SourceError if two have the same key."""
    listed = tuple(vips)
    for vip in listed:
        if type(vip).__name__ == "VIP" and not isinstance(vip, VIP):
            raise TypeError(_REPORTED_VIP)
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
        self._lock = threading.RLock()  # a signal handler may push during a push
        self._readers_home = HomeProcess()

    def push(self, state: SourceState | Iterable[VIP]) -> bool:
        """Replace the desired state, and return whether it changed. It does not block.

        Raises:
            SourceError: Two VIPs have the same key, or this is a forked child and the readers are in the parent. Nothing was
                changed.
        """
        self._check_process()
        if not isinstance(state, SourceState):
            state = state_of(state, self.name)
        return holding(self._lock, partial(self._replace, state))

    def _replace(self, state: SourceState) -> bool:
        here = trio.lowlevel.current_trio_token() if trio.lowlevel.in_trio_run() else None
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

    def _check_process(self) -> None:
        if self._readers and not self._readers_home.is_current:
            raise SourceError(f"{self.name} was opened before a fork, and works only in the parent process")

    def _deliver(self, reader: LatestState) -> None:
        """Hand the newest state to a reader, in the reader's loop."""
        if self._last is not None:
            self.status.good(trio.current_time())
            reader.put(self._last)

    @asynccontextmanager
    async def states(self) -> AsyncIterator[AsyncIterator[SourceState]]:
        """Yield states, starting with the newest. Raises SourceError if there are already 16 readers."""
        check_trio("a source")
        self._check_process()
        latest = LatestState()
        with self._lock:
            self._readers_home = HomeProcess()
            if len(self._readers) >= _READERS_MAX:
                raise SourceError(f"{self.name} has {_READERS_MAX} readers already")
            self._readers[latest] = trio.lowlevel.current_trio_token()
            self._deliver(latest)
        try:
            yield latest
        finally:
            with self._lock:
                del self._readers[latest]
