"""Tells the event log when a node has lost all others."""

from collections.abc import Callable
from typing import Final, NoReturn

from pyminuteman._util.ticks import wait_for_tick
from pyminuteman.controller.event_log import EventLog

_POLL_SECONDS: Final = 1.0


async def watch_isolation(isolation: Callable[[], str], events: EventLog) -> NoReturn:
    """Emit an event whenever ``isolation`` begins to give a reason, until cancelled. ``member_up`` marks the end."""
    reported = False
    while True:
        await wait_for_tick(_POLL_SECONDS)
        why = isolation()
        if why and not reported:
            events.emit("isolated", f"this node cannot reach any other node: {why}")
        reported = bool(why)
