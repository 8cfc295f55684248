"""Resets the connections of backends that were removed, so that a client which is waiting for an answer does not hang.

IPVS only forgets them. A reset needs the client's sequence number, but TCP can find that out by itself (RFC 9293, 3.5.1): we
send a SYN from the VIP's endpoint to the client's. The client answers with an acknowledgement (RFC 5961, 4.2), which meets no
connection here, and so this host's kernel sends the reset. A connection that IPVS still has passes it on, and is not harmed.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from errno import EACCES
from functools import cache, partial
from typing import Final

import trio

from pyminuteman._system.local_addresses import is_assigned
from pyminuteman._util.nurseries import open_background
from pyminuteman.addresses import format_endpoint
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.filter.sets import RESET_MARK
from pyminuteman.host.namespaces import in_namespace
from pyminuteman.ipvs import ServiceKey
from pyminuteman.ipvs.connections import Connection

_TCP_REPAIR: Final = 19
_FIRST_PAUSE_SECONDS: Final = 0.05
"""IPVS forgets the connections a moment after their destination."""
_LATER_PAUSES_SECONDS: Final = (0.6, 2.0)
"""A packet may be lost, and a client answers only twice a second."""
_ANSWER_SECONDS: Final = 0.2
"""The round trip to a distant client."""
_FIRST_ROUND_MAX_SECONDS: Final = 1.0
"""No other change reaches the kernel while the reconciler waits for a first round."""
_WAITING_MAX: Final = 100_000


class Resets:
    """The resets of one network namespace. ``tell`` hears of clients that were left to find out when they next send."""

    def __init__(
        self, tell: Callable[[str], object], netns: str | None = None, limiter: trio.CapacityLimiter | None = None
    ) -> None:
        self._tell, self._netns, self._limiter = tell, netns, limiter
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
        room = _WAITING_MAX - self._in_progress - len(self._waiting)
        if len(connections) > room:
            self._tell(f"{len(connections) - room:,} connections that were cut get no reset, because there are too many")
            del connections[room:]
        if connections:
            if not self._waiting:
                self._first_round = trio.Event()
            self._waiting += connections
            self._wake.set()
        endpoints = {(connection.virtual, connection.virtual_port) for connection in connections}
        self._services |= {ServiceKey.tcp(*endpoint) for endpoint in endpoints}
        return self._services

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
            await trio.sleep(_FIRST_PAUSE_SECONDS)
            if error := await self._round(connections):
                self._tell(f"connections that were cut get their reset only when their clients next send: {error}")
            first_round.set()
            for pause in _LATER_PAUSES_SECONDS:
                await trio.sleep(pause)
                await self._round(connections)  # an error is no news now: the address of a removed VIP has gone
        finally:
            self._in_progress -= len(connections)
            if not self._in_progress and not self._waiting:
                self._services = frozenset()

    async def _round(self, connections: Sequence[Connection]) -> str:
        try:
            return await trio.to_thread.run_sync(in_namespace, self._netns, partial(_knock, connections), limiter=self._limiter)
        except HostSetupError as failure:
            return str(failure)


def _knock(connections: Sequence[Connection]) -> str:
    """Send each client a SYN. Return the last error, if any."""
    error, is_local = "", cache(is_assigned)
    for connection in connections:
        try:
            with socket.socket(socket.AF_INET6 if ":" in connection.virtual else socket.AF_INET) as sock:
                sock.setblocking(False)
                # Only in repair mode can a port be bound at which a server of this host listens on all addresses.
                sock.setsockopt(socket.IPPROTO_TCP, _TCP_REPAIR, 1)
                sock.bind((connection.virtual, connection.virtual_port))
                sock.setsockopt(socket.IPPROTO_TCP, _TCP_REPAIR, 0)
                # The mark lets it pass the guard, which covers the VIP and the source address of a sticky VIP's local clients.
                if connection.client == connection.virtual or is_local(connection.client):
                    sock.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, RESET_MARK)
                with suppress(BlockingIOError, ConnectionRefusedError):
                    sock.connect((connection.client, connection.client_port))
        except OSError as failure:
            hint = "; a port below 1024 needs CAP_NET_BIND_SERVICE" if failure.errno == EACCES else ""
            error = f"{format_endpoint(connection.virtual, connection.virtual_port)}: {failure.strerror}{hint}"
    return error
