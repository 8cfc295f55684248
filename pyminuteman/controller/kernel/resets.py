"""Resets the connections of backends that were removed, at both ends (:mod:`pyminuteman.host.connections.knocks`).

IPVS only forgets them. A client that is waiting for an answer would hang, and a server would keep the session.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

import trio

from pyminuteman._util.nurseries import open_background
from pyminuteman.host.connections.knocks import knock_at_clients, knock_at_servers
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.netns.namespaces import in_namespace
from pyminuteman.ipvs import ServiceKey
from pyminuteman.ipvs.connections import Connection
from pyminuteman.ipvs.searching.cuts import OPENING
from pyminuteman.vips.model import BackendKey

_FIRST_PAUSE_SECONDS: Final = 0.05
"""IPVS forgets the connections a moment after their destination."""
_LATER_PAUSES_SECONDS: Final = (0.6, 2.0)
"""A packet may be lost, and a client answers only twice a second."""
_ANSWER_SECONDS: Final = 0.2
"""The round trip to a distant client."""
_FIRST_ROUND_MAX_SECONDS: Final = 1.0
"""No other change reaches the kernel while the reconciler waits for a first round."""
_WAITING_MAX: Final = 100_000
_TALLIES_KEPT: Final = 10_000


class Tally(NamedTuple):
    """The connections of one destination that were cut at a time of trio's clock."""

    at: float
    service: ServiceKey
    backend: BackendKey
    connections: int


class Resets:
    """The resets of one network namespace. ``tell`` hears of clients that were left to find out when they next send."""

    def __init__(
        self, tell: Callable[[str], object], netns: str | None = None, limiter: trio.CapacityLimiter | None = None
    ) -> None:
        self._tell, self._netns, self._limiter = tell, netns, limiter
        self.tallies: deque[Tally] = deque(maxlen=_TALLIES_KEPT)
        self._noted: list[Connection] = []
        self._is_complete = True
        self._waiting: list[Connection] = []
        self._in_progress = 0
        self._services: frozenset[ServiceKey] = frozenset()
        """Those whose clients may not have had their first round. The cuts of one service can fall into several syncs."""
        self._wake = trio.Event()
        self._first_round = trio.Event()
        """Set when the connections of the last :meth:`send` have had their first round."""

    def note(self, connections: Sequence[Connection], is_complete: bool) -> None:
        """Note connections that are about to be cut. The thread of a sync calls this, and never during :meth:`send`."""
        self._noted += connections
        self._is_complete &= is_complete

    def send(self) -> frozenset[ServiceKey]:
        """Reset the noted connections soon, now that they are cut. Return their services, and those of recent calls."""
        connections, self._noted = self._noted, []
        if not self._is_complete:
            self._is_complete = True
            self._tell(
                "some connections that were cut may get no reset, because the kernel's list of them was not read in time"
            )
        opened = (connection for connection in connections if connection.state not in OPENING)
        counts = Counter((row.virtual, row.virtual_port, row.destination, row.destination_port) for row in opened)
        for (virtual, virtual_port, address, port), count in counts.items():
            self.tallies.append(
                Tally(trio.current_time(), ServiceKey.tcp(virtual, virtual_port), BackendKey(address, port), count)
            )
        self.reset(connections)
        endpoints = {(connection.virtual, connection.virtual_port) for connection in connections}
        self._services |= {ServiceKey.tcp(*endpoint) for endpoint in endpoints}
        return self._services

    def reset(self, connections: list[Connection]) -> None:
        """Reset connections that are cut already."""
        room = _WAITING_MAX - self._in_progress - len(self._waiting)
        if len(connections) > room:
            self._tell(f"{len(connections) - room:,} connections that were cut get no reset, because there are too many")
            del connections[room:]
        if connections:
            if not self._waiting:
                self._first_round = trio.Event()
            self._waiting += connections
            self._wake.set()

    async def wait_for_first_round(self) -> None:
        """Wait until the clients of the last :meth:`send` have had time to answer. That usually takes a quarter of a second."""
        with trio.move_on_after(_FIRST_ROUND_MAX_SECONDS):
            await self._first_round.wait()
            await trio.sleep(_ANSWER_SECONDS)
        self._services = frozenset()

    async def run(self) -> None:
        """Run until cancelled."""
        async with open_background() as nursery:
            while True:
                await self._wake.wait()
                connections, self._waiting, self._wake = self._waiting, [], trio.Event()
                # In a task of their own, because the address of a removed VIP would not outlast the rounds of earlier ones.
                nursery.start_soon(self._reset, connections, self._first_round)

    async def _reset(self, connections: Sequence[Connection], first_round: trio.Event) -> None:
        self._in_progress += len(connections)
        try:
            # A client that is still connecting would take our SYN for an answer. By the last round it has repeated its own.
            opened = [connection for connection in connections if connection.state not in OPENING]
            await trio.sleep(_FIRST_PAUSE_SECONDS)
            if error := await self._round(knock_at_clients, opened):
                self._tell(f"connections that were cut get their reset only when their clients next send: {error}")
            first_round.set()
            if error := await self._round(knock_at_servers, opened):
                self._tell(f"servers get no reset for the connections that were cut, and may keep their sessions: {error}")
            for pause, knocked in zip(_LATER_PAUSES_SECONDS, (opened, connections), strict=True):
                await trio.sleep(pause)
                await self._round(knock_at_clients, knocked)  # an error is no news now: the address of a removed VIP has gone
                await self._round(knock_at_servers, knocked)
        finally:
            self._in_progress -= len(connections)
            if not self._in_progress and not self._waiting:
                self._services = frozenset()

    async def _round(self, knock: Callable[[Sequence[Connection]], str], connections: Sequence[Connection]) -> str:
        try:
            return await trio.to_thread.run_sync(in_namespace, self._netns, partial(knock, connections), limiter=self._limiter)
        except HostSetupError as failure:
            return str(failure)
