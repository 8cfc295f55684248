"""Tells the cluster why this node is about to fall silent.

The own entry ``restarting/daemon`` keeps the others from taking the silence for a host failure. ``restarting/host`` takes this
host's backends out, and leaves its VIPs alone. Like all own entries they expire a lease after the node went missing; a node
that never returns then counts as dead. A killed daemon or failed host announces nothing.

A node whose kernel will have no VIPs says so in the register ``table-gone/NODE``, so that drains do not wait for it. That is a
shared value, because it must outlast the lease and reach the nodes that are away at the time.
"""

import logging
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from typing import Final

import trio

from pyminuteman.controller.controller import RESTARTING, SHUTTING_DOWN
from pyminuteman.controller.operators.leftovers import table_gone_key
from pyminuteman.kv import Store, StoreError
from pyminuteman.kv.operations import Assign, Remove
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
                _log.info("stopping. The kernel keeps its table, and the other nodes expect this one back")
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
    await announce_table_gone(membership, store)


async def announce_table_gone(membership: Membership, store: Store) -> None:
    """Tell the other nodes that this host forwards nothing until its daemon starts again."""
    with suppress(StoreError), trio.move_on_after(_ANNOUNCE_SECONDS):  # drains then wait, as after a crash
        await store.update(table_gone_key(store.me), Assign(membership.me.epoch.to_bytes(8)))


async def clear_restart(store: Store, ready: trio.Event) -> None:
    """Withdraw the previous run's announcements once the node is ready."""
    await ready.wait()
    while True:
        with suppress(StoreError):
            await store.delete_own(RESTARTING)
            await store.delete_own(SHUTTING_DOWN)
            if store.read(table_gone_key(store.me)) is not None:
                await store.update(table_gone_key(store.me), Remove())
            return
        await trio.sleep(_RETRY_SECONDS)
