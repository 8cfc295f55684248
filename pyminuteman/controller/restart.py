"""Tells the cluster why this node is about to fall silent.

The own entry ``restarting/daemon`` keeps the others from taking the silence for a host failure. ``restarting/host`` takes this
host's backends out, and leaves its VIPs alone. Like all own entries they expire a lease after the node went missing; a node
that never returns then counts as dead. A killed daemon or failed host announces nothing.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from typing import Final

import trio

from pyminuteman.controller.controller import RESTARTING, SHUTTING_DOWN
from pyminuteman.kv import Store, StoreError
from pyminuteman.membership import Membership

_ANNOUNCE_SECONDS: Final = 0.3
_REPAIR_SECONDS: Final = 0.1
"""Time for neighbours that missed the announcement to request it."""
_LEAVE_SECONDS: Final = 10.0
_RETRY_SECONDS: Final = 2.0
_log = logging.getLogger("pyminuteman.daemon")


@asynccontextmanager
async def announce_exit(membership: Membership, store: Store, leaves: Callable[[], bool]) -> AsyncIterator[None]:
    """On exit from the block, even by an error, announce a restart; or leave the cluster if ``leaves()`` is true.

    The membership and the store must outlive the block.
    """
    membership.leave_at_end = False
    try:
        yield
    finally:
        with suppress(StoreError):  # the failure detector is the fallback
            if leaves():
                _log.info("leaving the cluster for good")
                membership.leave_at_end = True
                with trio.move_on_after(_LEAVE_SECONDS):
                    await store.leave()
            else:
                _log.info("stopping for a restart")
                with trio.move_on_after(_ANNOUNCE_SECONDS):
                    await store.put_own(RESTARTING, b"")
                    await trio.sleep(_REPAIR_SECONDS)


async def announce_shutdown(membership: Membership, store: Store) -> None:
    """Have the other nodes take this host's backends out until its daemon starts again.

    Call it within :func:`announce_exit`.
    """
    _log.info("the host is shutting down")
    with suppress(StoreError), trio.move_on_after(_ANNOUNCE_SECONDS):  # the failure detector is the fallback
        await store.put_own(SHUTTING_DOWN, b"%d" % membership.me.epoch)


async def clear_restart(store: Store, ready: trio.Event) -> None:
    """Withdraw the previous run's announcements once the node is ready."""
    await ready.wait()
    while True:
        with suppress(StoreError):
            await store.delete_own(RESTARTING)
            await store.delete_own(SHUTTING_DOWN)
            return
        await trio.sleep(_RETRY_SECONDS)
