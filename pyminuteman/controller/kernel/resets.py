"""Resets the connections that ``cut_connections`` has cut, so that a client which is waiting for an answer does not hang.

IPVS only forgets them. A reset needs the client's sequence number, but TCP can find that out by itself (RFC 9293, 3.5.1): we send
a SYN from the VIP's endpoint to the client's. The client answers with an acknowledgement (RFC 5961, 4.2), which meets no
connection here, and so this host's kernel sends the reset. A connection that IPVS still has passes it on, and is not harmed.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NoReturn

import trio

from pyminuteman.addresses import format_endpoint
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.filtering import RESET_MARK
from pyminuteman.host.namespaces import in_namespace
from pyminuteman.ipvs.connections import Connection

_TCP_REPAIR: Final = 19
_PAUSES_SECONDS: Final = (0.05, 0.6, 2.0)
"""IPVS forgets the connections a moment after their destination. A packet may be lost, and a client answers only twice a second."""
_WAITING_MAX: Final = 100_000


class Resets:
    """The resets of one network namespace. ``tell`` hears of clients that were left to find out when they next send."""

    def __init__(
        self, tell: Callable[[str], object], netns: str | None = None, limiter: trio.CapacityLimiter | None = None
    ) -> None:
        self._tell, self._netns, self._limiter = tell, netns, limiter
        self._waiting: list[Connection] = []
        self._wake = trio.Event()

    def add(self, connections: Sequence[Connection]) -> None:
        """Reset these TCP connections soon."""
        room = _WAITING_MAX - len(self._waiting)
        self._waiting += connections[:room]
        if len(connections) > room:
            self._tell(f"{len(connections) - room:,} connections that were cut get no reset, because there are too many")
        self._wake.set()

    async def run(self) -> NoReturn:
        """Run until cancelled."""
        while True:
            await self._wake.wait()
            connections, self._waiting, self._wake = self._waiting, [], trio.Event()
            for pause in _PAUSES_SECONDS:
                await trio.sleep(pause)
                try:
                    error = await trio.to_thread.run_sync(
                        in_namespace, self._netns, partial(_knock, connections), limiter=self._limiter
                    )
                except HostSetupError as failure:
                    error = str(failure)
            if error:
                self._tell(f"connections that were cut get their reset only when their clients next send: {error}")


def _knock(connections: Sequence[Connection]) -> str:
    """Send each client a SYN. Return the last error, if any."""
    error = ""
    for one in connections:
        try:
            with socket.socket(socket.AF_INET6 if ":" in one.virtual else socket.AF_INET) as sock:
                sock.setblocking(False)
                # Only in repair mode can a port be bound at which a server of this host listens on all addresses.
                sock.setsockopt(socket.IPPROTO_TCP, _TCP_REPAIR, 1)
                sock.bind((one.virtual, one.virtual_port))
                sock.setsockopt(socket.IPPROTO_TCP, _TCP_REPAIR, 0)
                if one.client == one.virtual:
                    sock.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, RESET_MARK)
                with suppress(BlockingIOError, ConnectionRefusedError):
                    sock.connect((one.client, one.client_port))
        except OSError as failure:
            hint = "; a port below 1024 needs the drop-in low-ports.conf" if isinstance(failure, PermissionError) else ""
            error = f"{format_endpoint(one.virtual, one.virtual_port)}: {failure.strerror}{hint}"
    return error
