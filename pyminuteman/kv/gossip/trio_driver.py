"""The gossip engine: a replica on a membership, with trio.

    async with open_membership(...) as membership, open_store(membership, path=Path("/var/lib/minuteman/store.db")) as store:
        await store.put_own("vips/tcp:198.18.0.1:80", b"...")
        async with store.watch("vips/") as watch:
            async for changes in watch: ...

Writes go to all by :meth:`Membership.multicast <pyminuteman.membership.Membership.multicast>`, and comparisons with a
neighbour by :meth:`Membership.unicast <pyminuteman.membership.Membership.unicast>`, both under one topic. All tasks
run within the block of :func:`open_store`.
"""

from __future__ import annotations

import logging
import math
import os
import random
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Final, NoReturn

import trio

from pyminuteman._system.wall_clock import WallOffset
from pyminuteman._util.arguments import check_kind
from pyminuteman._util.event_loop import check_trio
from pyminuteman._util.home_loop import HomeLoop
from pyminuteman._util.home_process import HomeProcess
from pyminuteman._util.nurseries import open_background
from pyminuteman.addresses import NodeId
from pyminuteman.kv.errors import RemoteStoreError, StoreClosed, StoreDatabaseError
from pyminuteman.kv.gossip.codec import decode, encode
from pyminuteman.kv.gossip.messages import LogPart
from pyminuteman.kv.gossip.owner_liveness import Presence
from pyminuteman.kv.gossip.persistence import Batch, StoreDatabase
from pyminuteman.kv.gossip.replica import ALONE_SECONDS, Replica
from pyminuteman.kv.gossip.replication import Broadcast, Output
from pyminuteman.kv.gossip.versions import Actor
from pyminuteman.kv.lapses import Lapses
from pyminuteman.kv.operations import Operation, SharedKey, SharedValue
from pyminuteman.kv.store import NO_NEIGHBOUR, NOT_COMPARED, Changes, Entry, StoreLimits
from pyminuteman.kv.watches import Watches
from pyminuteman.membership import (
    Delivered,
    LocalProtocolError,
    Membership,
    MemberStatus,
)
from pyminuteman.membership.driver.trio_driver import other_contacts

TOPIC: Final = "kv"
_PACKETS_KEPT: Final = 4096
"""Size of the packet queue. On overflow the oldest are dropped, and repaired by a comparison."""
_STORE_INTERVAL_SECONDS: Final = 0.2
"""Minimum time between writes to disk."""
_FORGET_INTERVAL_SECONDS: Final = 60.0
_log = logging.getLogger("pyminuteman.kv")

_PRESENCES: Final = {
    MemberStatus.ALIVE: Presence.ALIVE,
    MemberStatus.SUSPECT: Presence.ALIVE,
    MemberStatus.UNHEARD: Presence.ALIVE,
    MemberStatus.DOWN: Presence.AWAY,
    MemberStatus.LEFT: Presence.LEFT,
}


def presence_of(status: MemberStatus) -> Presence:
    """Map a member's status to its presence. Suspect and unheard members count as alive."""
    return _PRESENCES[status]


class GossipStore:
    """A :class:`~pyminuteman.kv.store.Store` replicated on every node, returned by :func:`open_store`."""

    def __init__(self, membership: Membership, replica: Replica, database: StoreDatabase | None) -> None:
        self._home = HomeLoop("store", StoreClosed)
        self._membership = membership
        self._replica = replica
        self._clock = WallOffset()
        self._database = database
        self._watches = Watches(replica.limits.watch_keys_max)
        self._inbox = membership.subscribe(TOPIC, size=_PACKETS_KEPT)
        self._sooner = trio.Event()
        self._wake_at = math.inf
        self._ready = trio.Event()
        self._unstored = trio.Event()
        self._closed = False
        self._malformed = self._unknown = self._faults = self._write_failures = 0
        self._disk_problem = ""

    def __reduce__(self) -> NoReturn:
        raise self._home.copy_refused()

    # Reads

    @property
    def me(self) -> NodeId:
        return self._replica.me.node

    @property
    def limits(self) -> StoreLimits:
        return self._replica.limits

    @property
    def lapses(self) -> Lapses:
        """For the node's own use."""
        return self._replica.lapses

    @property
    def loss(self) -> str:
        """Internal. What was wrong with the database, until another node has restored its contents."""
        if self._database is None or not self._replica.has_lost:
            return ""
        return self._database.loss

    async def wait_failed(self) -> None:
        """Internal. Gossip has no server that could fail."""
        await trio.sleep_forever()

    @property
    def problem(self) -> str:
        if self._home.is_inherited:
            return self._home.why_inherited
        if self._closed:
            return "the store has ended"
        if not self._replica.is_ready:
            return NOT_COMPARED
        if self._membership.active_view:
            return self._disk_problem
        if self._membership.members() or other_contacts(self._membership):
            return self._disk_problem or NO_NEIGHBOUR
        return self._disk_problem

    @property
    def is_complete(self) -> bool:
        return self._replica.is_ready

    async def wait_ready(self) -> None:
        """Wait for the initial sync, or for ``alone_seconds`` without a neighbour. Raises StoreClosed once the store ends."""
        self._home.check()
        await self._ready.wait()
        self._must_be_open()

    def own(self) -> dict[str, bytes]:
        return self._home.locked(self._replica.own)

    def get(self, owner: NodeId, key: str) -> bytes | None:
        return self._home.locked(lambda: self._replica.owners.get(owner, key))

    def get_all(self, key: str) -> dict[NodeId, bytes]:
        return self._home.locked(lambda: self._replica.owners.get_all(key))

    def get_each(self, keys: Iterable[str]) -> list[Mapping[NodeId, bytes]]:
        """Internal. Like :meth:`get_all` for many keys. The results must not be changed, and their owners are in no order."""
        return self._home.locked(lambda: self._replica.owners.get_each(keys))

    def keys(self, prefix: str) -> list[str]:
        """Internal. The keys of :meth:`entries`."""
        return self._home.locked(lambda: self._replica.owners.keys(prefix))

    def entries(self, prefix: str = "") -> list[Entry]:
        return self._home.locked(lambda: self._replica.owners.entries(prefix))

    def read(self, key: SharedKey) -> SharedValue | None:
        return self._home.locked(lambda: self._replica.read(key))

    def shared(self, prefix: str = "") -> dict[SharedKey, SharedValue]:
        return self._home.locked(lambda: self._replica.shared.values(prefix))

    @asynccontextmanager
    async def watch(self, prefix: str = "") -> AsyncIterator[AsyncIterator[Changes]]:
        self._home.check()
        with self._watches.watch(prefix) as watch:
            yield watch

    def metrics(self) -> dict[str, int | float]:
        return self._home.locked(self._metrics)

    def _metrics(self) -> dict[str, int | float]:
        return {
            **self._replica.metrics(),
            "store_packets_dropped_total": self._inbox.dropped,
            "store_payloads_malformed_total": self._malformed,
            "store_messages_unknown_total": self._unknown,
            "store_internal_faults_total": self._faults,
            "store_write_failures_total": self._write_failures,
            "store_watch_overflows_total": self._watches.overflows,
        }

    # Writes

    async def put_own(self, key: str, value: bytes) -> None:
        await self.change_own({key: value})

    async def delete_own(self, key: str) -> bool:
        present = self.get(self.me, key) is not None
        await self.change_own({key: None})
        return present

    @trio.lowlevel.enable_ki_protection  # Ctrl-C then waits until the replica is whole again
    async def change_own(self, changes: Mapping[str, bytes | None]) -> None:
        self._must_be_open()
        outputs = self._home.locked(lambda: self._replica.change_own(changes))
        await self._publish(outputs)

    @trio.lowlevel.enable_ki_protection
    async def update(self, key: SharedKey, *operations: Operation) -> SharedValue | None:
        check_kind("key", key, SharedKey, 'a SharedKey, such as SharedKey(Kind.COUNTER, "hits")')
        self._must_be_open()
        self._replica.wall_offset = self._clock.read()
        outputs = self._home.locked(lambda: self._replica.update(key, operations, trio.current_time()))
        value = self._replica.read(key)
        await self._publish(outputs)
        return value

    async def _publish(self, outputs: Iterable[Output]) -> None:
        """Send a write even if its caller is cancelled. Other nodes would miss it until the next comparison."""
        with trio.CancelScope(shield=True):  # sending never waits for the network
            await self._perform(outputs)
        await trio.lowlevel.checkpoint()

    async def leave(self) -> None:
        """Leave the cluster, which makes the other nodes drop our entries."""
        self._must_be_open()
        try:
            await self._membership.leave()
        finally:  # the membership says goodbye even if it is cancelled
            self._close()

    def _must_be_open(self) -> None:
        if self._closed:
            raise StoreClosed("the store has ended")
        self._home.check()

    # Lifecycle, called by open_store

    async def run(self, entries: Mapping[str, bytes], task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        membership, replica = self._membership, self._replica
        with membership.notifications() as notifications:
            now = trio.current_time()
            for node, member in membership.members().items():
                replica.notice(node, member.record.epoch, presence_of(member.status), now)
            replica.neighbours([peer.id for peer in membership.active_view], now)
            outputs = replica.start(now, entries)
            if membership.me.epoch != replica.me.epoch:  # it was taken while the database loaded, before we listened
                outputs = replica.change_epoch(membership.me.epoch)
            task_status.started()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._run_timers)
                nursery.start_soon(self._run_packets)
                nursery.start_soon(self._run_forgetting)
                if self._database is not None:
                    nursery.start_soon(self._run_disk, self._database)
                await self._perform(outputs)
                async for notification in notifications:
                    outputs = self._home.locked(partial(self._replica.on_membership, notification, trio.current_time()))
                    await self._perform(outputs)

    def end(self) -> None:
        self._close()
        self._inbox.close()

    def _close(self) -> None:
        self._closed = True
        self._ready.set()
        self._watches.end()

    async def store(self, database: StoreDatabase) -> None:
        """Write pending changes to disk."""
        if self._home.is_inherited:  # the database is the parent's
            return
        replica = self._replica
        batch = Batch(replica.owners.take_unstored(), replica.shared.take_unstored())
        if not any(batch):
            return
        try:
            with trio.CancelScope(shield=True):  # nobody else would write this batch
                await trio.to_thread.run_sync(database.write, batch)
        except StoreDatabaseError as error:
            self._write_failures += 1
            if not self._disk_problem:
                _log.warning("%s: will retry", error)
            self._disk_problem = f"{error}. Free some space on that disk, or make it writable"
            replica.owners.unstored.update((log.owner, None) for log in batch.logs)
            replica.shared.unstored.update(key for key, _ in batch.states)
        else:
            self._disk_problem = ""

    async def _run_packets(self) -> None:
        async for packet in self._inbox:
            try:
                outputs = self._take(packet)
            except RemoteStoreError as error:
                self._malformed += 1
                _log.debug("from %s: %s", packet.id.origin.short, error)
            except Exception:  # noqa: BLE001 - a bug triggered by a peer's message must not crash every node
                self._faults += 1
                _log.exception("a fault in pyminuteman, please report it; this was dropped: %.1000r", packet)
            else:
                await self._perform(outputs)

    def _take(self, packet: Delivered) -> list[Output]:
        sender = packet.id.origin
        is_unicast = packet.id.number == 0
        message = decode(packet.payload, origin=None if is_unicast else Actor(sender, packet.id.epoch))
        if message is None:
            self._unknown += 1
            return []
        if not is_unicast and isinstance(message, LogPart) and message.owner != sender:
            raise RemoteStoreError("a node may multicast only its own log")
        return self._home.locked(lambda: self._replica.handle(message, sender, trio.current_time()))

    async def _run_timers(self) -> None:
        while True:
            self._sooner = trio.Event()
            self._wake_at = self._replica.next_wake
            with trio.move_on_at(self._wake_at):
                await self._sooner.wait()
            self._replica.wall_offset = self._clock.read()
            outputs = self._home.locked(lambda: self._replica.wake(trio.current_time()))
            await self._perform(outputs)

    async def _run_forgetting(self) -> None:
        while True:
            await trio.sleep(_FORGET_INTERVAL_SECONDS)
            self._home.locked(lambda: self._replica.forget(self._membership.members().keys()))

    async def _run_disk(self, database: StoreDatabase) -> None:
        while True:
            await self._unstored.wait()
            self._unstored = trio.Event()
            await self.store(database)
            await trio.sleep(_STORE_INTERVAL_SECONDS)
            if self._disk_problem:
                self._unstored.set()

    async def _perform(self, outputs: Iterable[Output]) -> None:
        """Wake local watchers and tasks, then send the outputs."""
        owners, shared = self._replica.owners, self._replica.shared
        if owners.changed or shared.changed:
            own, values = owners.changed, shared.changed
            owners.changed, shared.changed = set(), set()
            self._watches.put(own, values)
        if owners.unstored or shared.unstored:
            self._unstored.set()
        if self._replica.is_ready:
            self._ready.set()
        if self._replica.next_wake < self._wake_at:
            self._sooner.set()
        me = self._membership.me
        origin = Actor(me.id, me.epoch)
        try:
            for output in outputs:
                if isinstance(output, Broadcast):
                    await self._membership.multicast(TOPIC, encode(output.message, origin=origin))
                else:
                    await self._membership.unicast(output.to, TOPIC, encode(output.message))
        except LocalProtocolError:
            if not self._closed:
                _log.debug("this node has left: nothing more can be published")


@asynccontextmanager
async def open_store(
    membership: Membership,
    *,
    limits: StoreLimits | None = None,
    path: str | os.PathLike[str] | None = None,
    alone_seconds: float = ALONE_SECONDS,
    rng: random.Random | None = None,
) -> AsyncIterator[GossipStore]:
    """Run a replica of the cluster's store for the duration of the block.

    This node's entries on disk are republished immediately, so delete any that are outdated. Other nodes drop them when it
    leaves, or a lease after it goes down; ending the block alone withdraws nothing.

    Args:
        membership: This node's membership. It carries one store at a time, and must outlive it.
        limits: The same on all nodes.
        path: The database file, created if missing. With None nothing is stored, and each start syncs from the other nodes.
        alone_seconds: After this long without a neighbour, the node assumes that it is the first and becomes ready. Set it
            above the time to join; with contacts, await ``membership.wait_joined()`` first.
        rng: For reproducible tests.

    Raises:
        NoTrioLoop: Trio does not run here; the text says how to run it under asyncio.
        StoreDatabaseError: The database is of a later release, or cannot be used.
    """
    check_trio("open_store")
    me = membership.me
    replica = Replica(
        Actor(me.id, me.epoch),
        limits=limits or StoreLimits(),
        rng=rng or random.Random(),  # noqa: S311 - when to compare, and with whom
        wall_offset=WallOffset().read(),
        alone_seconds=alone_seconds,
    )
    home, database = HomeProcess(), None
    entries: dict[str, bytes] = {}
    if path is not None:
        database = await trio.to_thread.run_sync(StoreDatabase, Path(path))
    try:
        if database is not None:
            stored = await trio.to_thread.run_sync(database.load)
            entries = replica.restore(stored.logs, stored.states, trio.current_time())
            if database.loss:
                replica.note_loss()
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
