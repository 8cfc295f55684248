"""Setup and teardown of a :class:`GossipStore`."""

import os
import random
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from pathlib import Path
from typing import Final
from weakref import WeakKeyDictionary, WeakSet

import trio

from pyminuteman._system.wall_clock import WallOffset
from pyminuteman._util.arguments import check_kind
from pyminuteman._util.home_process import HomeProcess
from pyminuteman._util.nurseries import open_background
from pyminuteman._util.portal.opening import for_any_caller
from pyminuteman._util.portal.proxies import Proxy, behind
from pyminuteman.kv.errors import StoreClosed, StoreError
from pyminuteman.kv.gossip.blocking import BlockingStore
from pyminuteman.kv.gossip.first_sync import ALONE_SECONDS
from pyminuteman.kv.gossip.persistence import StoreDatabase
from pyminuteman.kv.gossip.replica import Predecessors, Replica
from pyminuteman.kv.gossip.trio_driver import GossipStore
from pyminuteman.kv.gossip.versions import Actor
from pyminuteman.kv.store import StoreLimits
from pyminuteman.membership import BlockingMembership, Membership

_predecessors: Final[WeakKeyDictionary[Membership, Predecessors]] = WeakKeyDictionary()
_carriers: Final[WeakSet[Membership]] = WeakSet()
"""The memberships that have an open store."""


@for_any_caller(BlockingStore, closed=partial(StoreClosed, "the store has ended"), rests_on="membership")
async def open_store(
    membership: Membership | BlockingMembership,
    *,
    limits: StoreLimits | None = None,
    path: str | os.PathLike[str] | None = None,
    alone_seconds: float = ALONE_SECONDS,
    rng: random.Random | None = None,
) -> AsyncIterator[GossipStore]:
    """Run a replica of the cluster's store for the duration of the block.

    Use ``async with`` under asyncio or trio, or ``with`` for a :class:`BlockingStore`. This node's entries on disk are
    republished immediately, so delete any that are outdated. Other nodes drop them when it leaves, or a lease after it goes
    down; ending the block alone withdraws nothing.

    Args:
        membership: This node's membership. It carries one store at a time, and must outlive it.
        limits: The same on all nodes.
        path: The database file, created if missing. With None nothing is stored, and each start syncs from the other nodes.
        alone_seconds: After this long without a neighbour, a store is ready if it has saved data or its member has no contacts.
        rng: For reproducible tests.

    Raises:
        NoTrioLoop: Only one of the membership and the store is opened under trio.
        StoreDatabaseError: The database is of a later release, or cannot be used.
        StoreError: The membership has an open store already.
    """
    member = behind(membership)[0] if isinstance(membership, Proxy) else membership
    check_kind("membership", member, Membership, "what open_membership gives")
    check_kind("limits", limits, StoreLimits | None, "a StoreLimits")
    async with running_store(member, limits=limits, path=path, alone_seconds=alone_seconds, rng=rng) as store:
        yield store


@asynccontextmanager
async def running_store(
    membership: Membership,
    *,
    limits: StoreLimits | None = None,
    path: str | os.PathLike[str] | None = None,
    alone_seconds: float = ALONE_SECONDS,
    rng: random.Random | None = None,
    is_of_node: bool = False,
) -> AsyncIterator[GossipStore]:
    """Like :func:`open_store`, in the membership's trio loop. A node's store never waits for data that is not coming."""
    with _carried_by(membership) as predecessors:
        replica = Replica(
            Actor(membership.me.id, membership.me.epoch),
            limits=limits or StoreLimits(),
            rng=rng or random.Random(),  # noqa: S311 - when to compare, and with whom
            wall_offset=WallOffset().read(),
            alone_seconds=alone_seconds,
            is_of_node=is_of_node,
            predecessors=predecessors,
        )
        home = HomeProcess()
        database = None if path is None else await trio.to_thread.run_sync(StoreDatabase, Path(path))
        try:
            entries = {} if database is None else await _restore(replica, database)
            store = GossipStore(membership, replica, database)
            try:
                async with open_background() as nursery:
                    await nursery.start(store.run, entries)
                    yield store
            finally:
                store.end()
                if database is not None:
                    await store.store(database)
        finally:
            if database is not None and home.is_current:  # closing writes to the file
                database.close()


@contextmanager
def _carried_by(membership: Membership) -> Iterator[Predecessors]:
    if membership in _carriers:
        raise StoreError("this membership has an open store already. Share that one, or close it first")
    _carriers.add(membership)
    try:
        yield _predecessors.setdefault(membership, Predecessors())
    finally:
        _carriers.discard(membership)


async def _restore(replica: Replica, database: StoreDatabase) -> dict[str, bytes]:
    stored = await trio.to_thread.run_sync(database.load)
    replica.first_sync.has_saved = stored.is_complete
    if database.loss:
        replica.note_loss()
    return replica.restore(stored.logs, stored.states, trio.current_time())
