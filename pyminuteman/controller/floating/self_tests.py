"""Finds out whether the services at floating addresses work through this host.

A holder must not give its addresses up on a guess, and a standby has no clients to learn from. So a TCP service that is in
doubt, here or on another node, is tried with a real connection. While no service is in doubt, nothing is sent.

This host cannot connect to its own routed VIP, because the server takes the connection's source for its own address. Such a
service works if this host reaches the host of one of its backends.
"""

from __future__ import annotations

import socket
from collections.abc import Mapping, Sequence
from typing import Final, NoReturn

import trio

from pyminuteman._util.verdict import Verdict
from pyminuteman.addresses import Endpoint
from pyminuteman.controller.floating.peers import SERVICES_MAX
from pyminuteman.controller.floating.services import FloatingService
from pyminuteman.ipvs import Protocol, ServiceKey

_CONNECT_SECONDS: Final = 1.5
"""It allows for one lost packet, which TCP repeats after a second."""
_PAUSE_SECONDS: Final = 0.5


class SelfTests:
    """The self-tests of one node. For use in one trio loop."""

    def __init__(self) -> None:
        self._doubted: Mapping[ServiceKey, Sequence[Endpoint]] = {}
        self._results: dict[ServiceKey, bool] = {}
        self._pause_seconds = _PAUSE_SECONDS
        self._wanted = trio.Event()

    def judge(self, doubted: Mapping[ServiceKey, FloatingService], crowd: int) -> dict[ServiceKey, bool]:
        """Have these services tried, and return for those with a result whether they work.

        Other protocols than TCP are judged only by whether they have a working backend on this host.
        """
        tried = [key for key in doubted if key.protocol is Protocol.TCP][:SERVICES_MAX]
        self._doubted = {key: doubted[key].routed_backends for key in tried}
        self._results = {key: works for key, works in self._results.items() if key in self._doubted}
        self._pause_seconds = max(_PAUSE_SECONDS, crowd / 10)  # backends that are in trouble get few more connections
        if self._doubted:
            self._wanted.set()
        untried = {key: service.has_working_backend for key, service in doubted.items() if key not in self._doubted}
        return untried | self._results

    async def run(self) -> NoReturn:
        while True:
            await self._wanted.wait()
            self._wanted = trio.Event()
            async with trio.open_nursery() as nursery:
                for key, routed_backends in self._doubted.items():
                    nursery.start_soon(self._try, key, routed_backends)
            await trio.sleep(self._pause_seconds)

    async def _try(self, key: ServiceKey, routed_backends: Sequence[Endpoint]) -> None:
        verdicts: set[Verdict] = set()

        async def connect(place: Endpoint) -> None:
            # A routed server that listens on the VIP alone refuses connections to its own address.
            verdicts.add(await _connect(key.family, place, refusal_passes=bool(routed_backends)))
            if Verdict.GOOD in verdicts:
                nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            for place in routed_backends or [Endpoint(key.address, key.port)]:
                nursery.start_soon(connect, place)
        if Verdict.GOOD in verdicts:
            self._results[key] = True
        elif Verdict.UNKNOWN not in verdicts:
            self._results[key] = False


async def _connect(family: int, place: Endpoint, *, refusal_passes: bool) -> Verdict:
    try:
        client = trio.socket.socket(family, socket.SOCK_STREAM)
    except OSError:  # this process lacks a resource, which says nothing about the service
        return Verdict.UNKNOWN
    with client, trio.move_on_after(_CONNECT_SECONDS):
        try:
            await client.connect((place.address, place.port))
        except OSError as error:
            return Verdict.of(refusal_passes and isinstance(error, ConnectionRefusedError))
        return Verdict.GOOD
    return Verdict.BAD
