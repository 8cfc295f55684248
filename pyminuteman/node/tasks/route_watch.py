"""Has the source addresses of the packet filter follow the host's routes: see :mod:`pyminuteman.host.filter.sources`."""

from __future__ import annotations

import socket
from contextlib import suppress
from functools import partial
from math import inf
from typing import Final, NoReturn

import trio

from pyminuteman.controller.event_log import EventLog
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.interfaces.routing import Routing, is_news, watch_routing
from pyminuteman.host.kernel_calls.netlink import DATAGRAM_MAX_BYTES
from pyminuteman.host.lost_sources import LostSources
from pyminuteman.host.setup import HostSetup

_REST_FACTOR: Final = 4
"""While routes keep changing, the pause after each reading is so many times as long as the reading."""
_REST_MAX_SECONDS: Final = 5.0
_RETRY_SECONDS: Final = 5.0
_RETURN_SECONDS: Final = 3.0
"""A source address that returns within this time keeps its UDP flows."""


async def watch_routes(setup: HostSetup, events: EventLog) -> NoReturn:
    """Run until cancelled. The tunnels are then masqueraded again, which follows a new address without a daemon."""
    try:
        while True:
            with suppress(OSError), watch_routing() as watch:  # it is opened first, so that no change is missed
                await _follow(setup, watch, events)
            await trio.sleep(_RETRY_SECONDS)  # this process has run out of descriptors
    finally:
        with trio.CancelScope(shield=True):  # the tools have a time limit
            await trio.to_thread.run_sync(partial(setup.follow_routes, goes_on=False))


async def _follow(setup: HostSetup, watch: socket.socket, events: EventLog) -> NoReturn:
    lost, forget_at = LostSources(), inf
    while True:
        began = trio.current_time()
        routing, sources = await trio.to_thread.run_sync(partial(setup.follow_routes, goes_on=True))
        if routing is not None:
            lost.note(routing, sources)
            forget_at = min(forget_at, began + _RETURN_SECONDS) if lost.is_due else inf
        await trio.sleep(min(_REST_MAX_SECONDS, _REST_FACTOR * (trio.current_time() - began)))
        while True:
            if trio.current_time() >= forget_at:
                forget_at = inf
                await _forget_flows(lost, events)
            if _has_news(watch, routing):
                break
            with trio.move_on_at(forget_at):
                await trio.lowlevel.wait_readable(watch)


async def _forget_flows(lost: LostSources, events: EventLog) -> None:
    try:
        await trio.to_thread.run_sync(lost.forget_flows)
    except HostSetupError as error:
        events.emit("host", str(error))


def _has_news(watch: socket.socket, routing: Routing | None) -> bool:
    """Take the waiting messages. The socket's buffer limits how many there are."""
    has_news = False
    while True:
        try:
            datagram = watch.recv(DATAGRAM_MAX_BYTES)
        except BlockingIOError:
            return has_news
        except OSError:  # the buffer has overflowed, so messages are lost
            has_news = True
        else:
            has_news = has_news or routing is None or is_news(datagram, routing)
