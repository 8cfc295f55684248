"""Finds out whether the services at floating addresses work through this host.

A holder must not give its addresses up on a guess, and a standby has no clients to learn from. So a TCP service that is in
doubt, here or on another node, is tried with a real connection. While no service is in doubt, nothing is sent.
"""

from __future__ import annotations

import socket
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import Final, NoReturn

import trio

from pyminuteman.controller.floating.peers import SERVICES_MAX
from pyminuteman.ipvs import Protocol, ServiceKey

_CONNECT_SECONDS: Final = 1.5
"""It allows for one lost packet, which TCP repeats after a second."""
_PAUSE_SECONDS: Final = 0.5


class SelfTests:
    """The self-tests of one node. For use in one trio loop."""

    def __init__(self) -> None:
        self._doubted: Collection[ServiceKey] = ()
        self._results: dict[ServiceKey, bool] = {}
        self._pause_seconds = _PAUSE_SECONDS
        self._wanted = trio.Event()

    def judge(self, doubted: Mapping[ServiceKey, bool], crowd: int) -> dict[ServiceKey, bool]:
        """Have these services tried, and return for those with a result whether they work.

        ``doubted`` says of each whether it has a working backend on this host. Other protocols than TCP are judged by that
        alone.
        """
        self._doubted = [key for key in doubted if key.protocol is Protocol.TCP][:SERVICES_MAX]
        self._results = {key: works for key, works in self._results.items() if key in self._doubted}
        self._pause_seconds = max(_PAUSE_SECONDS, crowd / 10)  # backends that are in trouble get few more connections
        if self._doubted:
            self._wanted.set()
        return {key: works for key, works in doubted.items() if key not in self._doubted} | self._results

    async def run(self) -> NoReturn:
        while True:
            await self._wanted.wait()
            self._wanted = trio.Event()
            async with trio.open_nursery() as nursery:
                for key in self._doubted:
                    nursery.start_soon(self._try, key)
            await trio.sleep(self._pause_seconds)

    async def _try(self, key: ServiceKey) -> None:
        try:
            client = trio.socket.socket(key.family, socket.SOCK_STREAM)
        except OSError:  # this process lacks a resource, which says nothing about the service
            return
        works = False
        with client, suppress(OSError), trio.move_on_after(_CONNECT_SECONDS):
            await client.connect((key.address, key.port))
            works = True
        self._results[key] = works
