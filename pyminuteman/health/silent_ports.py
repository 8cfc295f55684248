"""Runs the UDP checks that expect no reply, by the rules of :mod:`pyminuteman.health.refusals`."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from errno import ECONNREFUSED
from typing import Final
from weakref import WeakValueDictionary

import trio

from pyminuteman._system.forks import close_on_fork
from pyminuteman.addresses import format_endpoint
from pyminuteman.health.checks import Check, CheckFailed, ConnectionRefused
from pyminuteman.health.exchanges import DatagramCheck, exchange
from pyminuteman.health.refusals import HostErrors, Refusals
from pyminuteman.health.wrapped import unwrapped

_CONTROL_PORT: Final = 0
"""No program can listen there, so none is disturbed."""
_REPEAT_PAUSE_SECONDS: Final = 0.001
"""Between two repeated datagrams of all checks together, which bounds the cost. A burst would have only one chance."""


class SilentPorts:
    """What the checks of one monitor share."""

    def __init__(self) -> None:
        self.insisting = 0
        self._hosts: WeakValueDictionary[str, HostErrors] = WeakValueDictionary()

    def port_of(self, check: Check) -> SilentPort | None:
        """What to run in place of a check; None unless it is a UDP check that expects no reply."""
        check = unwrapped(check)
        if not isinstance(check, DatagramCheck):
            return None
        if check.expect is not None:
            return None
        return SilentPort(check, Refusals(self._hosts.setdefault(check.address, HostErrors())), self)


class SilentPort:
    """A UDP check that remembers its refusals."""

    def __init__(self, check: DatagramCheck, refusals: Refusals, shared: SilentPorts) -> None:
        self.refusals = refusals
        self._check = check
        self._shared = shared

    async def run(self) -> None:
        try:
            await self._ask()
        except CheckFailed:
            self.refusals.note_refusal(trio.current_time())
            raise
        if self.refusals.stands(trio.current_time()):
            place = format_endpoint(self._check.address, self._check.port)
            raise ConnectionRefused(f"{place}: it refused a datagram, and has shown no sign of life since")

    async def _ask(self) -> None:
        check, refusals = self._check, self.refusals
        insists = refusals.insists
        async with exchange(check.address, check.port, socket.SOCK_DGRAM, check.send) as sock:
            with _control(check.address) if refusals.take_control(trio.current_time()) else nullcontext() as control:
                with trio.move_on_after(check.wait_seconds):
                    await (self._insist(sock) if insists else sock.recv(1))
                    refusals.note_reply()
                    return
                refusals.note_silence(
                    trio.current_time(),
                    insisted_seconds=check.wait_seconds if insists else 0.0,
                    is_control_refused=None if control is None else _is_refused(control),
                )

    async def _insist(self, sock: trio.socket.SocketType) -> None:
        """Send until there is a reply or an error."""
        self._shared.insisting += 1
        try:
            while True:
                with trio.move_on_after(_REPEAT_PAUSE_SECONDS * self._shared.insisting):
                    await sock.recv(1)
                    return
                await sock.send(b"")  # empty, because a collector would store each copy of a message
        finally:
            self._shared.insisting -= 1


@contextmanager
def _control(address: str) -> Iterator[socket.socket]:
    """A socket that has sent a control."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with close_on_fork(socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)) as sock:
        with suppress(OSError):  # this host's firewall may forbid it, which says nothing about the backend
            sock.connect((address, _CONTROL_PORT))
            sock.send(b"")
        yield sock


def _is_refused(control: socket.socket) -> bool:
    return control.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) == ECONNREFUSED
