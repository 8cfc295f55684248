"""The etcd engine of the store: for sites that already run etcd.

For example::

    async with open_etcd_store(["http://10.0.0.1:2379", "http://10.0.0.2:2379"], me) as store:
        await store.put_own("vips/tcp:198.18.0.1:80", b"...")

In addition to the invariants in :mod:`pyminuteman.kv.store`:

1. Reads use a local copy, updated by a watch (:mod:`pyminuteman.etcd.mirror`). While etcd is unreachable the copy is kept and
   :attr:`EtcdStore.problem` is set.
2. A write is committed, and in the copy, when the call returns. While etcd is unreachable, writes time out with
   :class:`~pyminuteman.kv.errors.StoreUnavailable`.
3. Own entries are attached to the node's lease, which outlives the process by ``lease_seconds`` unless the node reopens the
   store. :meth:`EtcdStore.leave` deletes them immediately.
4. etcd serialises updates of shared values, so each sees all earlier ones.

``session`` writes, with the help of ``transactions`` and ``values``. ``index`` has the layout of the keys.

Needs httpx2, from the extra ``etcd``.
"""

import math
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from random import Random
from typing import Any, Final, NoReturn, cast

import trio

from pyminuteman._util.home_loop import HomeLoop
from pyminuteman._util.nurseries import open_background
from pyminuteman.addresses import NodeId
from pyminuteman.errors import ConfigurationError
from pyminuteman.etcd.client import EtcdClient, EtcdCredentials
from pyminuteman.etcd.errors import EtcdError
from pyminuteman.etcd.messages import Event, KeyValue
from pyminuteman.etcd.mirror import PrefixMirror
from pyminuteman.http_client import HttpOptions
from pyminuteman.kv.errors import RemoteStoreError, StoreClosed, StoreUnavailable, TooManyKeys, ValueTooLarge
from pyminuteman.kv.etcd.index import StoreIndex, StoreKeys
from pyminuteman.kv.etcd.session import EtcdSession
from pyminuteman.kv.etcd.values import changed, decode_value, encode_value
from pyminuteman.kv.lapses import Lapse, Lapses, Version
from pyminuteman.kv.operations import Operation, SharedKey, SharedValue, check_key, check_operation, check_shared_key
from pyminuteman.kv.store import Changes, Entry, StoreLimits, check_own_changes, check_own_key
from pyminuteman.kv.watches import Watches

_TOKENS_MAX: Final = 100_000
_RETRY_SECONDS: Final = (0.25, 1.0)
TIMEOUT_SECONDS: Final = 3.0


class EtcdStore:
    """A :class:`~pyminuteman.kv.store.Store` backed by etcd, returned by :func:`open_etcd_store`."""

    def __init__(
        self, client: EtcdClient, prefix: str, me: NodeId, *, limits: StoreLimits, random: Random, idle_seconds: float
    ) -> None:
        self._home = HomeLoop("store", StoreClosed)
        self._me = me
        self._limits = limits
        self._rng = random
        self._client = client
        self._keys = StoreKeys(prefix)
        self._mirror = PrefixMirror(
            client,
            self._keys.prefix,
            random,
            most_keys=limits.entries_max + limits.shared_keys_max + _TOKENS_MAX,
            idle_seconds=idle_seconds,
        )
        self._index = StoreIndex(self._keys)
        self._indexed_revision = 0
        self._lapses = Lapses(self._version_of)
        self._watches = Watches(limits.watch_keys_max)
        self._session = EtcdSession(
            client,
            self._keys,
            me,
            random,
            lease_seconds=limits.lease_seconds,
            entries_max=limits.entries_max,
            on_commit=self._on_commit,
            on_failure=self._on_failure,
        )
        self._failed = trio.Event()
        self._ready = trio.Event()
        self._is_complete = False
        self._closed = False
        self._was_leave_cancelled = False
        self._reading_problem = "nothing was read from etcd yet"
        self._reading_failures = 0

    def __reduce__(self) -> NoReturn:
        raise self._home.copy_refused()

    # Reads

    @property
    def me(self) -> NodeId:
        return self._me

    @property
    def limits(self) -> StoreLimits:
        return self._limits

    @property
    def lapses(self) -> Lapses:
        """For the node's own use."""
        return self._lapses

    @property
    def loss(self) -> str:
        """Internal. This engine has no file that could be damaged."""
        return ""

    async def secure(self) -> str:
        """Internal. etcd has committed a write before it returns."""
        await trio.lowlevel.checkpoint()
        return ""

    async def wait_failed(self) -> None:
        """Internal. Wait until a request to etcd has failed since the last call."""
        await self._failed.wait()
        self._failed = trio.Event()

    def _on_failure(self) -> None:
        self._failed.set()

    def _version_of(self, owner: NodeId) -> Version | None:
        return (0, self._indexed_revision) if self._keys.token(owner) in self._mirror.contents else None

    @property
    def problem(self) -> str:
        if self._home.is_inherited:
            return self._home.why_inherited
        if self._closed:
            return "the store has ended"
        return self._reading_problem or self._session.problem

    @property
    def is_complete(self) -> bool:
        """Whether the first full read from etcd has finished."""
        return self._is_complete

    async def wait_ready(self, seconds: float = math.inf) -> None:
        """Wait for the first full read from etcd. Raises StoreClosed if the store has ended."""
        self._home.check()
        with trio.move_on_after(seconds):
            await self._ready.wait()
        self._must_be_open()
        if not self._ready.is_set():
            raise StoreUnavailable(f"the store is not ready after {seconds:g} s: {self.problem}")

    def own(self) -> dict[str, bytes]:
        return self._home.locked(lambda: dict(self._session.entries))

    def get(self, owner: NodeId, key: str) -> bytes | None:
        check_own_key(key, owner)
        return self._home.locked(lambda: self._index.get(owner, key))

    def get_all(self, key: str) -> dict[NodeId, bytes]:
        check_own_key(key)
        return self._home.locked(lambda: self._index.get_all(key))

    def get_each(self, keys: Iterable[str]) -> list[Mapping[NodeId, bytes]]:
        """Internal. Like :meth:`get_all` for many keys."""
        return self._home.locked(lambda: [self._index.get_all(key) for key in keys])

    def keys(self, prefix: str) -> list[str]:
        """Internal. The keys of :meth:`entries`."""
        return self._home.locked(lambda: self._index.keys(prefix))

    def entries(self, prefix: str = "") -> list[Entry]:
        return self._home.locked(lambda: self._index.entries(prefix))

    def read[V: SharedValue](self, key: SharedKey[V, Any]) -> V | None:
        check_shared_key(key)
        return cast("V | None", self._home.locked(lambda: self._index.read(key)))

    def shared(self, prefix: str = "") -> dict[SharedKey, SharedValue]:
        return self._home.locked(lambda: self._index.shared(prefix))

    @asynccontextmanager
    async def watch(self, prefix: str = "") -> AsyncIterator[AsyncIterator[Changes]]:
        self._home.check()
        with self._watches.watch(prefix) as watch:
            yield watch

    def metrics(self) -> dict[str, int | float]:
        return self._home.locked(self._metrics)

    def _metrics(self) -> dict[str, int | float]:
        session, mirror = self._session, self._mirror
        return {
            "store_entries": self._index.entries_count,
            "store_own_entries": len(session.entries),
            "store_shared_values": self._index.shared_count,
            "store_invalid_total": self._index.invalid,
            "store_watch_overflows_total": self._watches.overflows,
            "store_etcd_reading_failures_total": self._reading_failures,
            "store_etcd_readings_total": mirror.readings,
            "store_etcd_watches_total": mirror.watches,
            "store_etcd_compactions_total": mirror.compactions,
            "store_etcd_failovers_total": self._client.failovers,
            "store_etcd_writes_total": session.writes,
            "store_etcd_write_failures_total": session.failures,
            "store_etcd_conflicts_total": session.conflicts,
            "store_etcd_leases_lost_total": session.losses,
        }

    # Writes

    async def put_own(self, key: str, value: bytes) -> None:
        await self.change_own({key: value})

    async def delete_own(self, key: str) -> bool:
        present = key in self._session.entries
        await self.change_own({key: None})
        return present

    async def change_own(self, changes: Mapping[str, bytes | None]) -> None:
        """Put or delete (None) own entries, as in :meth:`pyminuteman.kv.store.Store.change_own`.

        More than 127 changes, or a megabyte, take several transactions. If one fails, the earlier ones stay committed.
        """
        self._must_be_open()
        check_own_changes(changes, self._session.entries, self._index.entries_count, self._limits)
        await self._session.change_own(changes)

    async def update[V: SharedValue, C: Operation](self, key: SharedKey[V, C], *operations: C) -> V | None:
        check_shared_key(key)
        self._must_be_open()
        check_key(key.name)
        for operation in operations:
            check_operation(key.kind, operation)
        raw = self._keys.shared(key)
        seen = self.read(key)
        after: SharedValue | None = None

        def make(current: KeyValue | None) -> bytes | None:
            nonlocal after
            before = _read(key, current)
            after = changed(before, operations)
            was_assigned_meanwhile = isinstance(before, bytes) and before != seen
            if after is None and was_assigned_meanwhile:
                after = before  # a removal takes only what its caller has seen, as with gossip
            encoded = None if after is None else encode_value(after)
            if encoded is not None and len(encoded) > self._limits.shared_value_max_bytes:
                raise ValueTooLarge(
                    f"{key}: {len(encoded)} bytes; a shared value may have at most {self._limits.shared_value_max_bytes}"
                )
            if after is not None and before is None and self._index.shared_count >= self._limits.shared_keys_max:
                raise TooManyKeys(
                    f"there are {self._index.shared_count} shared values already. Remove some, or raise shared_keys_max"
                )
            return encoded

        if not await self._session.change_shared(raw, partial(self._mirror.contents.get, raw), make):
            raise StoreUnavailable(f"nothing was changed: every attempt to update {key} conflicted with another writer")
        return cast("V | None", after)

    async def leave(self) -> None:
        """Delete this node's entries immediately, and close the store. If this is cancelled, you may call it again.

        Raises:
            StoreUnavailable: etcd is unreachable; the entries expire with the lease.
        """
        if self._was_leave_cancelled:
            self._home.check()
        else:
            self._must_be_open()
        self.end()
        try:
            await self._session.leave()
        except trio.Cancelled:
            self._was_leave_cancelled = True
            raise

    def _must_be_open(self) -> None:
        if self._closed:
            raise StoreClosed("the store has ended")
        self._home.check()

    # Lifecycle, called by open_etcd_store

    async def run(self) -> NoReturn:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._session.run)
            while True:
                try:
                    await self._mirror.follow(self._on_change)
                except EtcdError as error:
                    self._reading_failures += 1
                    self._reading_problem = f"the data may be out of date: {error}"
                    self._on_failure()
                await trio.sleep(self._rng.uniform(*_RETRY_SECONDS))

    def end(self) -> None:
        """Close the store. Idempotent."""
        self._was_leave_cancelled = False
        self._closed = True
        self._ready.set()
        self._watches.end()

    def _on_change(self, changed: set[bytes]) -> None:
        # A node that was cut off from etcd loses the entries of an earlier revision than the others do.
        for owner, entries in self._index.lapsing(changed, self._mirror.contents).items():
            self._lapses.add(Lapse(owner, (0, self._indexed_revision), entries), trio.current_time())
        self._indexed_revision = self._mirror.contents.revision
        own, shared = self._home.locked(lambda: self._index.change(changed, self._mirror.contents))
        self._reading_problem = ""
        self._is_complete = True
        self._ready.set()
        self._watches.put(own, shared)

    def _on_commit(self, events: Sequence[Event]) -> None:
        own, shared = self._home.locked(lambda: self._index.change(self._mirror.contents.ahead(events), self._mirror.contents))
        self._watches.put(own, shared)


def _read(key: SharedKey, item: KeyValue | None) -> SharedValue | None:
    """Decode a shared value. An invalid one counts as absent, and will be overwritten."""
    with suppress(RemoteStoreError):
        return None if item is None else decode_value(key.kind, item.value)
    return None


@asynccontextmanager
async def open_etcd_store(
    endpoints: Sequence[str],
    me: NodeId,
    *,
    prefix: str = "/minuteman/store/",
    limits: StoreLimits | None = None,
    options: HttpOptions | None = None,
    credentials: EtcdCredentials | None = None,
    random: Random | None = None,
    idle_seconds: float = 60.0,
) -> AsyncIterator[EtcdStore]:
    """Open a store in etcd for the duration of the block. It opens even if etcd is unreachable.

    Args:
        endpoints: URLs of the cluster's members, such as ``http://127.0.0.1:2379``.
        me: This node's id. If two processes use the same id, only the later one can write.
        prefix: The key prefix, unique to the cluster. A missing trailing ``/`` is added.
        limits: The same on all nodes. Leases are rounded up to whole seconds, and to etcd's minimum (2 to 3 s).
        options: HTTP options for the connections to etcd.
        credentials: For an etcd with authentication.
        random: For reproducible tests.
        idle_seconds: How long a silently dropped connection goes unnoticed.

    Raises:
        ConfigurationError: No endpoint or no prefix is given, an endpoint is not a URL, or a file of the options is invalid.
    """
    if not prefix.strip("/"):
        raise ConfigurationError(None, "etcd store", "needs a prefix, such as /minuteman/store/")
    prefix = prefix if prefix.endswith("/") else f"{prefix}/"
    options = HttpOptions(timeout_seconds=TIMEOUT_SECONDS) if options is None else options
    async with EtcdClient(endpoints, options, credentials) as client:
        rng = Random() if random is None else random  # noqa: S311 - jitter, and names that nobody else would choose
        store = EtcdStore(client, prefix, me, limits=limits or StoreLimits(), random=rng, idle_seconds=idle_seconds)
        try:
            async with open_background() as nursery:
                nursery.start_soon(store.run)
                yield store
        finally:
            store.end()
