"""Finds out whether the services at floating addresses work through this host.

A holder must not give its addresses up on a guess, and a standby has no clients to learn from. So a TCP service that is in
doubt, here or on another node, is tried with a real connection. While no service is in doubt, nothing is sent.

This host cannot connect to its own routed VIP, because the server takes the connection's source for its own address. So it
connects to the backends. A routed server may refuse or ignore that and still serve the VIP, so such a service is broken only if
no backend's host shows any sign of life.
"""

import socket
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from enum import IntEnum, auto
from functools import partial
from typing import Final, NoReturn

import trio

from pyminuteman._system.local_addresses import address_towards
from pyminuteman.addresses import Endpoint, address_family
from pyminuteman.controller.floating.peers import SERVICES_MAX
from pyminuteman.controller.floating.services import FloatingService
from pyminuteman.controller.neighbours import answers_on_link
from pyminuteman.controller.own_connections import OwnConnection, OwnConnections
from pyminuteman.ipvs import Protocol, ServiceKey

_CONNECT_SECONDS: Final = 1.5
"""It allows for one lost packet, which TCP repeats after a second."""
_PAUSE_SECONDS: Final = 0.5


class _Answer(IntEnum):
    """What an attempt has found, from worst to best."""

    NONE = auto()
    NOT_TRIED = auto()
    """This process lacks a resource, which says nothing about the service."""
    HOST_IS_THERE = auto()
    ACCEPTED = auto()


class SelfTests:
    """The self-tests of one node. For use in one trio loop."""

    def __init__(self, own: OwnConnections) -> None:
        self._own = own
        self._doubted: Mapping[ServiceKey, Sequence[Endpoint]] = {}
        self._answers: dict[ServiceKey, _Answer] = {}
        self._pause_seconds = _PAUSE_SECONDS
        self._wanted = trio.Event()

    def judge(self, doubted: Mapping[ServiceKey, FloatingService], crowd: int) -> dict[ServiceKey, bool]:
        """Have these services tried, and return for those with a result whether they work.

        Other protocols than TCP are judged only by whether they have a working backend on this host.
        """
        tried = [key for key in doubted if key.protocol is Protocol.TCP][:SERVICES_MAX]
        self._doubted = {key: doubted[key].routed_backends for key in tried}
        self._answers = {key: answer for key, answer in self._answers.items() if key in self._doubted}
        self._pause_seconds = max(_PAUSE_SECONDS, crowd / 10)  # backends that are in trouble get few more connections
        if self._doubted:
            self._wanted.set()
        works = {key: service.has_working_backend for key, service in doubted.items() if key not in self._doubted}
        for key, answer in self._answers.items():
            if answer is _Answer.HOST_IS_THERE and not doubted[key].has_working_backend:
                continue  # its servers are at fault, so this node is neither worse nor better than another
            works[key] = answer is not _Answer.NONE
        return works

    async def run(self) -> NoReturn:
        while True:
            await self._wanted.wait()
            self._wanted = trio.Event()
            async with trio.open_nursery() as nursery:
                for key, routed_backends in self._doubted.items():
                    nursery.start_soon(self._try, key, routed_backends)
            await trio.sleep(self._pause_seconds)

    async def _try(self, key: ServiceKey, routed_backends: Sequence[Endpoint]) -> None:
        if routed_backends:
            answer = await _best_of(routed_backends)
        else:
            answer = await _connect(Endpoint(key.address, key.port), if_refused=_Answer.NONE, own=self._own)
        if answer is not _Answer.NOT_TRIED:
            self._answers[key] = answer


async def _best_of(backends: Sequence[Endpoint]) -> _Answer:
    answers = [_Answer.NONE]

    async def note(ask: Callable[[], Awaitable[_Answer]]) -> None:
        answers.append(await ask())
        if answers[-1] is _Answer.ACCEPTED:
            nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        for backend in backends:
            if address_towards(backend.address) == backend.address:  # that this host is there shows nothing
                nursery.start_soon(note, partial(_connect, backend, if_refused=_Answer.NONE))
            else:
                nursery.start_soon(note, partial(_connect, backend, if_refused=_Answer.HOST_IS_THERE))
                nursery.start_soon(note, partial(_ask_neighbour, backend.address))
    return max(answers)


async def _connect(place: Endpoint, *, if_refused: _Answer, own: OwnConnections | None = None) -> _Answer:
    try:
        client = trio.socket.socket(address_family(place.address), socket.SOCK_STREAM)
    except OSError:
        return _Answer.NOT_TRIED
    with client, suppress(OSError), trio.move_on_after(_CONNECT_SECONDS):
        if own is not None:
            try:
                await client.bind(("", 0))
            except OSError:
                return _Answer.NOT_TRIED
            own.add(OwnConnection(client.getsockname()[1], place.address, place.port), trio.current_time())
        try:
            await client.connect((place.address, place.port))
        except ConnectionRefusedError:
            return if_refused
        return _Answer.ACCEPTED
    return _Answer.NONE


async def _ask_neighbour(address: str) -> _Answer:
    """Direct routing needs no more than a server's hardware address, whatever its firewall does with this host's packets."""
    if await answers_on_link(address, _CONNECT_SECONDS):
        return _Answer.HOST_IS_THERE
    return _Answer.NONE
