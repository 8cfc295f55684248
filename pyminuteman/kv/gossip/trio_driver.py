"""The gossip engine: a replica on a membership, with trio.

Writes go to all by :meth:`Membership.multicast <pyminuteman.membership.Membership.multicast>`, and comparisons with a
neighbour by :meth:`Membership.unicast <pyminuteman.membership.Membership.unicast>`, both under one topic. All tasks
run within the block of :func:`~pyminuteman.kv.open_store`.
"""

import logging
import math
from collections.abc import AsyncIterator, Iterable, Mapping, Sized
from contextlib import asynccontextmanager, closing
from functools import partial
from typing import Any, Final, NoReturn, cast

import trio

from pyminuteman._system.wall_clock import WallOffset
from pyminuteman._util.home_loop import HomeLoop
from pyminuteman._util.portal.proxies import proxied_as
from pyminuteman.addresses import NodeId
from pyminuteman.kv.errors import RemoteStoreError, StoreClosed, StoreDatabaseError, StoreUnavailable
from pyminuteman.kv.gossip.codec import decode, encode
from pyminuteman.kv.gossip.messages import LogPart
from pyminuteman.kv.gossip.persistence import Batch, StoreDatabase
from pyminuteman.kv.gossip.replica import Replica
from pyminuteman.kv.gossip.replication import Broadcast, Output
from pyminuteman.kv.gossip.versions import Actor
from pyminuteman.kv.lapses import Lapses
from pyminuteman.kv.operations import Operation, SharedKey, SharedValue, check_shared_key
from pyminuteman.kv.store import NO_NEIGHBOUR, Changes, Entry, StoreLimits, check_own_key
from pyminuteman.kv.watches import Watch, Watches
from pyminuteman.membership import Delivered, LocalProtocolError, Membership
from pyminuteman.membership.driver.trio_driver import ask_unmet_contacts, config_of, missing_contacts, other_contacts

TOPIC: Final = "kv"
_PACKETS_KEPT: Final = 4096
"""Size of the packet queue. On overflow the oldest are dropped, and repaired by a comparison."""
_STORE_INTERVAL_SECONDS: Final = 0.2
"""Minimum time between writes to disk."""
_DISK_PATIENCE_SECONDS: Final = 0.5
"""After this long, :meth:`GossipStore.secure` also asks the neighbours."""
_SECURE_SECONDS: Final = 3.0
_ASK_AGAIN_SECONDS: Final = 0.1
_WARNING_SECONDS: Final = 60.0
_FORGET_INTERVAL_SECONDS: Final = 60.0
_log = logging.getLogger("pyminuteman.kv")


class GossipStore:
    """A :class:`~pyminuteman.kv.store.Store` replicated on every node, returned by :func:`~pyminuteman.kv.open_store`."""

    def __init__(self, membership: Membership, replica: Replica, database: StoreDatabase | None) -> None:
        self._home = HomeLoop("store", StoreClosed)
        self._membership = membership
        self._payload_max = config_of(membership).payload_max_bytes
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
        self._is_urgent, self._next_write = trio.Event(), trio.Event()
        self._is_stored_as_complete = replica.first_sync.has_saved
        self._warn_at = -math.inf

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
            return self._replica.first_sync.problem
        if faults := [fault for fault in (self._disk_problem, self._refusal) if fault]:
            return "; ".join(faults)
        if self._membership.active_view:
            return ""
        return NO_NEIGHBOUR if self._membership.members() or other_contacts(self._membership) else ""

    @property
    def _refusal(self) -> str:
        return self._replica.refusal and f"the members' copies differ, because {self._replica.refusal}"

    @property
    def is_complete(self) -> bool:
        return self._replica.is_ready

    async def wait_ready(self, seconds: float = math.inf) -> None:
        """Wait until the cluster's data has arrived. Raises StoreUnavailable after ``seconds``, and StoreClosed at the end."""
        self._home.check()
        with trio.move_on_after(seconds):
            await self._ready.wait()
        self._must_be_open()
        if not self._ready.is_set():
            raise StoreUnavailable(f"the store is not ready after {seconds:g} s: {self.problem}")

    def own(self) -> dict[str, bytes]:
        return self._home.locked(self._replica.own)

    def get(self, owner: NodeId, key: str) -> bytes | None:
        check_own_key(key, owner)
        return self._home.locked(lambda: self._replica.owners.get(owner, key))

    def get_all(self, key: str) -> dict[NodeId, bytes]:
        check_own_key(key)
        return self._home.locked(lambda: self._replica.owners.get_all(key))

    def get_each(self, keys: Iterable[str]) -> list[Mapping[NodeId, bytes]]:
        """Internal. Like :meth:`get_all` for many keys. The results must not be changed, and their owners are in no order."""
        return self._home.locked(lambda: self._replica.owners.get_each(keys))

    def keys(self, prefix: str) -> list[str]:
        """Internal. The keys of :meth:`entries`."""
        return self._home.locked(lambda: self._replica.owners.keys(prefix))

    def entries(self, prefix: str = "") -> list[Entry]:
        return self._home.locked(lambda: self._replica.owners.entries(prefix))

    def read[V: SharedValue](self, key: SharedKey[V, Any]) -> V | None:
        check_shared_key(key)
        return cast("V | None", self._home.locked(lambda: self._replica.read(key)))

    def shared(self, prefix: str = "") -> dict[SharedKey, SharedValue]:
        return self._home.locked(lambda: self._replica.shared.values(prefix))

    def _open_watch(self, prefix: str = "") -> Watch:
        if not self._closed:  # the watch of a closed store only ends, also where its loop has gone
            self._home.check()
        return self._watches.open(prefix)

    @proxied_as(_open_watch)
    @asynccontextmanager
    async def watch(self, prefix: str = "") -> AsyncIterator[AsyncIterator[Changes]]:
        with closing(self._open_watch(prefix)) as watch:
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
    async def update[V: SharedValue, C: Operation](self, key: SharedKey[V, C], *operations: C) -> V | None:
        check_shared_key(key)
        self._must_be_open()
        self._replica.wall_offset = self._clock.read()
        outputs = self._home.locked(lambda: self._replica.update(key, operations, trio.current_time()))
        value = self._replica.read(key)
        await self._publish(outputs)
        return cast("V | None", value)

    async def _publish(self, outputs: Iterable[Output]) -> None:
        """Send a write even if its caller is cancelled. Other nodes would miss it until the next comparison."""
        with trio.CancelScope(shield=True):  # sending never waits for the network
            await self._perform(outputs)
        await trio.lowlevel.checkpoint()

    async def secure(self) -> str:
        """Internal. Wait briefly until the shared values are on the disk or at a neighbour. Return why they are not."""
        if self._database is None:  # nothing of it is meant to outlast the process
            return ""
        written = self._next_write
        self._unstored.set()
        self._is_urgent.set()
        with trio.move_on_after(_SECURE_SECONDS):
            with trio.move_on_after(_DISK_PATIENCE_SECONDS):
                await written.wait()
            agreements = self._replica.agreements
            while self._replica.agreements == agreements:
                neighbours = [peer.id for peer in self._membership.active_view]
                if written.is_set() and not (self._disk_problem and neighbours):
                    return self._disk_problem
                await self._perform(self._home.locked(partial(self._replica.compare, neighbours)))
                await trio.sleep(_ASK_AGAIN_SECONDS)
            return ""
        return self._disk_problem if written.is_set() else f"the disk has not taken it within {_SECURE_SECONDS:g} s"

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
            replica.meet(membership.members().values(), membership.active_view, now)
            outputs = replica.start(now, entries)
            self._follow_contacts(notifications)
            if membership.me.epoch != replica.me.epoch:  # it was taken while the database loaded, before we listened
                outputs = replica.change_epoch(membership.me.epoch)
            task_status.started()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._run_timers, notifications)
                nursery.start_soon(self._run_packets)
                nursery.start_soon(self._run_forgetting)
                if self._database is not None:
                    nursery.start_soon(self._run_disk, self._database)
                await self._perform(outputs)
                async for notification in notifications:
                    outputs = self._home.locked(partial(self._replica.on_membership, notification, trio.current_time()))
                    self._follow_contacts(notifications)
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
        completes = replica.is_ready and not self._is_stored_as_complete
        batch = Batch(replica.owners.take_unstored(), replica.shared.take_unstored(), completes)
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
            self._is_stored_as_complete |= completes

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
        return self._home.locked(
            lambda: self._replica.handle(message, sender, trio.current_time(), is_multicast=not is_unicast)
        )

    def _follow_contacts(self, notifications: Sized) -> None:
        if self._replica.is_ready:
            return
        if len(notifications):  # a contact would count as met before the replica knows of its member
            return
        contacts, missing = other_contacts(self._membership), missing_contacts(self._membership)
        if self._replica.first_sync.follow_contacts(contacts, missing, trio.current_time()):
            ask_unmet_contacts(self._membership)

    async def _run_timers(self, notifications: Sized) -> None:
        while True:
            self._sooner = trio.Event()
            self._wake_at = self._replica.next_wake
            with trio.move_on_at(self._wake_at):
                await self._sooner.wait()
            self._replica.wall_offset = self._clock.read()
            self._follow_contacts(notifications)
            outputs = self._home.locked(lambda: self._replica.wake(trio.current_time()))
            await self._perform(outputs)

    async def _run_forgetting(self) -> None:
        while True:
            await trio.sleep(_FORGET_INTERVAL_SECONDS)
            self._home.locked(lambda: self._replica.forget(self._membership.members().keys()))

    async def _run_disk(self, database: StoreDatabase) -> None:
        while True:
            await self._unstored.wait()
            written = self._next_write
            self._unstored, self._is_urgent, self._next_write = trio.Event(), trio.Event(), trio.Event()
            await self.store(database)
            written.set()
            with trio.move_on_after(_STORE_INTERVAL_SECONDS):
                await self._is_urgent.wait()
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
        if self._replica.is_ready and not self._ready.is_set():
            self._ready.set()
            self._unstored.set()
        if self._replica.refusal and trio.current_time() >= self._warn_at:
            self._warn_at = trio.current_time() + _WARNING_SECONDS
            _log.warning("%s", self._refusal)
        if self._replica.next_wake < self._wake_at:
            self._sooner.set()
        await self._send(outputs)

    async def _send(self, outputs: Iterable[Output]) -> None:
        me = self._membership.me
        origin = Actor(me.id, me.epoch)
        try:
            for output in outputs:
                payload = encode(output.message, origin=origin if isinstance(output, Broadcast) else None)
                if len(payload) > self._payload_max:
                    reason = f"a message of {len(payload)} bytes cannot be sent. Raise the membership's payload_max_bytes"
                    self._replica.note_unsent(reason, trio.current_time())
                elif isinstance(output, Broadcast):
                    await self._membership.multicast(TOPIC, payload)
                else:
                    await self._membership.unicast(output.to, TOPIC, payload)
        except LocalProtocolError:
            if not self._closed:
                _log.debug("this node has left: nothing more can be published")
