"""One node's writes to etcd: under its own lease, in order, each exactly once.

1. Every transaction also updates a fencing token (``lives/OWNER``: a random name of this process, and a write number), and
   requires that the token is unchanged. So a delayed transaction never applies, a duplicate applies once, and after a lost
   reply the number shows whether it applied.
2. Of two processes with one node id, the later wins. The earlier one is fenced: its writes fail until it exits.
3. :attr:`EtcdSession.entries` holds the confirmed entries. Whenever etcd may differ (at the start, after a write with an
   unknown outcome, after losing the lease), it is reconciled before the next write, which undoes unconfirmed changes. At the
   start, the previous process's entries are adopted.
4. The lease outlives the process, so a restart within it is invisible. :meth:`leave` revokes it.
"""

import math
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from random import Random
from typing import Final, NoReturn

import trio

from pyminuteman.addresses import NodeId
from pyminuteman.etcd.client import EtcdClient
from pyminuteman.etcd.errors import EtcdError, EtcdUnavailable, LeaseGone
from pyminuteman.etcd.messages import Compare, Delete, Event, Get, KeyValue, Put, Range, prefix_end
from pyminuteman.etcd.mirror import BYTES_MAX
from pyminuteman.kv.errors import StoreUnavailable
from pyminuteman.kv.etcd.index import StoreKeys
from pyminuteman.kv.etcd.transactions import Change, FencingToken, as_event, cut, size_of

_TOKEN_BITS: Final = 64
_LEASE_MAX: Final = 2**63 - 1
_TRIES: Final = 3
_SWAPS_MAX: Final = 20
"""Compare-and-swap attempts per update of a shared value."""
_SWAP_PAUSE_SECONDS: Final = 0.25
_SWAP_PAUSE_ROUND_TRIPS: Final = 16
"""Pauses between attempts grow to the longer of these two."""
_RETRIES_EXHAUSTED: Final = "repeated write conflicts or lease losses"
_KEEP_ALIVES_PER_LEASE: Final = 3
"""Keep-alives per lease period, so that two may fail."""
_RETRY_SECONDS: Final = (0.2, 0.4)
"""Short, because the lease may be about to end when etcd can be reached again."""


class _TokenChanged(Exception):
    """Nothing was written: an unconfirmed write of ours, or another process during our start, changed the token first."""


class EtcdSession:
    """The writing side of a store.

    Attributes:
        entries: This node's confirmed entries. Read-only.
        problem: Why writes may fail; empty when all is well.
        writes, failures, conflicts, losses: Counts of commits, failed requests, lost compare-and-swaps, and lost leases.
    """

    def __init__(
        self,
        client: EtcdClient,
        keys: StoreKeys,
        owner: NodeId,
        rng: Random,
        *,
        lease_seconds: float,
        entries_max: int,
        on_commit: Callable[[Sequence[Event]], object],
        on_failure: Callable[[], object] = lambda: None,
    ) -> None:
        self.entries: dict[str, bytes] = {}
        self.problem = "nothing was written to etcd yet"
        self.writes = self.failures = self.conflicts = self.losses = 0
        self._client = client
        self._keys = keys
        self._owner = owner
        self._rng = rng
        self._lease_seconds = max(1, math.ceil(lease_seconds))
        self._entries_max = entries_max
        self._on_commit = on_commit
        self._on_failure = on_failure
        self._token = FencingToken(f"{rng.getrandbits(_TOKEN_BITS):016x}")
        self._token_key = keys.token(owner)
        self._lease = 0
        self._ttl = 1
        self._is_begun = False
        self._is_reconciled = False
        self._is_fenced = False
        self._lock = trio.Lock()
        self._wake = trio.Event()

    # -- writes --------------------------------------------------------------------------------------------------------

    async def change_own(self, changes: Mapping[str, bytes | None]) -> None:
        """Put or delete (None) own entries. Raises StoreUnavailable if that fails or the outcome is unknown."""
        async with self._turn():
            different = [(key, value) for key, value in changes.items() if self.entries.get(key) != value]
            for part in cut(different, lambda pair: len(pair[0].encode()) + len(pair[1] or b"")):
                await self._commit(partial(self._own_changes, part))
                self._confirm(part)

    async def change_shared(
        self, key: bytes, look: Callable[[], KeyValue | None], make: Callable[[KeyValue | None], bytes | None]
    ) -> bool:
        """Compare-and-swap a shared key to ``make(current)``, where None deletes. ``look()`` returns the cached value.

        ``make`` runs again after each conflict. If it raises, or all attempts conflict (the result is then False), nothing was
        changed. Raises StoreUnavailable if the write fails or its outcome is unknown.
        """
        async with self._turn():
            current = look()
            for tried in range(_SWAPS_MAX):
                value = make(current)
                changes: list[Change] = []
                if value is not None:
                    changes = [Put(key, value)]
                elif current is not None:
                    changes = [Delete(key)]
                compare = Compare(key, 0 if current is None else current.mod_revision)
                began = trio.current_time()
                done, current = await self._commit(partial(list, changes), compare)
                if done:
                    return True
                self.conflicts += 1
                await trio.sleep(self._rng.uniform(0, _swap_pause(tried, trio.current_time() - began, self._lease_seconds)))
            return False

    @asynccontextmanager
    async def _turn(self) -> AsyncIterator[None]:
        """Serialise writes. Those queued behind a failed write fail with it, instead of each waiting for its own timeout."""
        failures = self.failures
        async with self._lock:
            if self.failures != failures:
                raise StoreUnavailable(f"nothing was changed: {self.problem}")
            await self._ensure_reconciled()
            yield

    async def leave(self) -> None:
        """Delete this node's entries, revoke the lease, and stop writing.

        Raises:
            StoreUnavailable: That failed; the entries expire with the lease.
        """
        async with self._lock:
            try:
                if self._is_begun and not self._is_fenced:
                    await self._ensure_reconciled()  # or an unconfirmed write would make our token look like another's
                    await self._withdraw()
            except trio.Cancelled:
                self._is_reconciled = False  # a second call finds out how far this one came
                raise
            except (EtcdError, StoreUnavailable) as error:
                self._stop_writing()
                raise StoreUnavailable(f"this node's entries remain until its lease ends: {error}") from None
            self._stop_writing()

    def _stop_writing(self) -> None:
        self._is_fenced = True
        self.problem = "this node has left the store"
        self.entries.clear()

    async def _withdraw(self) -> None:
        mine = self._keys.of_owner(self._owner)
        ours = [Compare(self._token_key, self._token.revision)]
        taken = await self._client.transact(ours, [Delete(mine, prefix_end(mine)), Delete(self._token_key)])
        if taken.succeeded:
            with suppress(LeaseGone):
                await self._client.revoke(self._lease)

    # -- keeping the lease --

    async def run(self) -> NoReturn:
        """Keep the lease and the entries alive, retrying with jitter."""
        while True:
            self._wake = trio.Event()
            pause = math.inf
            try:
                if not self._is_fenced:
                    await self._keep()
                    pause = max(self._ttl, 1) / _KEEP_ALIVES_PER_LEASE
            except StoreUnavailable:
                # Nothing ends this pause, because every failure sets the event, and so has this one.
                await trio.sleep(self._rng.uniform(*_RETRY_SECONDS))
                continue
            with trio.move_on_after(pause):
                await self._wake.wait()

    async def _keep(self) -> None:
        async with self._lock:
            await self._ensure_reconciled()
            try:
                self._ttl = await self._client.keep_alive(self._lease)
                if not self._ttl:
                    self._lease_lost()
                elif _revision(await self._client.range(self._token_key)) != self._token.revision:
                    self._is_reconciled = False  # another process, or a cancelled write
            except EtcdError as error:
                self._fail(error)
            await self._ensure_reconciled()
            self.problem = ""

    def _lease_lost(self) -> None:
        self.losses += 1
        self._lease, self._ttl, self._is_reconciled = 0, 1, False

    def _fail(self, error: EtcdError) -> NoReturn:
        self.failures += 1
        self._is_reconciled = False
        self.problem = str(error)
        self._on_failure()
        self._wake.set()
        if isinstance(error, EtcdUnavailable):
            raise StoreUnavailable(f"etcd cannot be reached, so the change may or may not have been made: {error}") from None
        raise StoreUnavailable(f"etcd refused the change: {error}") from None

    # -- transactions --

    async def _commit(self, make: Callable[[], list[Change]], compare: Compare | None = None) -> tuple[bool, KeyValue | None]:
        """Commit ``make()``, retrying once. It is a callable because the retry may use a new lease."""
        try:
            return await self._write(make(), compare)
        except LeaseGone:  # nothing was written; retry under a new lease
            self._lease_lost()
        except _TokenChanged:  # likewise
            self._is_reconciled = False
        except EtcdError as error:
            self._fail(error)
        await self._ensure_reconciled()
        try:
            return await self._write(make(), compare)
        except _TokenChanged:
            self._fail(EtcdUnavailable(_RETRIES_EXHAUSTED))
        except EtcdError as error:
            self._fail(error)

    async def _write(self, changes: Sequence[Change], compare: Compare | None) -> tuple[bool, KeyValue | None]:
        """Run one transaction. If ``compare`` fails, return False and the key's current value.

        After LeaseGone or _TokenChanged nothing was written. After any other EtcdError the outcome is unknown.
        """
        token, mine = self._token.next(), Compare(self._token_key, self._token.revision)
        compares, reads = [mine, *filter(None, [compare])], [Get(self._token_key), *([Get(compare.key)] if compare else [])]
        try:
            answer = await self._client.transact(compares, [Put(self._token_key, token, self._lease), *changes], reads)
        except trio.Cancelled:
            self._is_reconciled = False
            self._wake.set()
            raise
        revision = answer.header.revision
        if not answer.succeeded:
            current = _only(answer.found[0])
            if current is None:
                raise LeaseGone("its lease has expired")
            if current.value == token:  # it was sent twice, and this is the answer to the second
                revision = current.mod_revision
            elif current.mod_revision == self._token.revision:
                return False, _only(answer.found[1])
            elif self._is_begun and not self._token.is_in(current.value):
                self._fence()
            else:
                raise _TokenChanged
        self._token.revision = revision
        self.writes += 1
        self._on_commit([as_event(change, revision) for change in changes])
        return True, None

    def _fence(self) -> NoReturn:
        self._is_fenced = True
        self.problem = (
            f"another process writes as node {self._owner}, so this one stopped writing; give each its own state directory"
        )
        raise StoreUnavailable(f"nothing was changed: {self.problem}")

    # -- reconciliation ------------------------------------------------------------------------------------------------

    async def _ensure_reconciled(self) -> None:
        if self._is_fenced:
            raise StoreUnavailable(f"nothing was changed: {self.problem}")
        for _ in range(_TRIES):
            if self._is_reconciled:
                return
            try:
                await self._reconcile()
            except LeaseGone:
                self._lease_lost()
            except _TokenChanged:
                continue
            except EtcdError as error:
                self._fail(error)
        if not self._is_reconciled:
            self._fail(EtcdUnavailable(_RETRIES_EXHAUSTED))

    async def _reconcile(self) -> None:
        current = _only(await self._client.range(self._token_key))
        if self._is_begun and current is not None and not self._token.is_in(current.value):
            self._fence()
        self._token.revision = 0 if current is None else current.mod_revision
        await self._take_lease(0 if current is None else current.lease)
        prefix = self._keys.of_owner(self._owner)
        items, _, _ = await self._client.read_prefix(prefix, most_keys=self._entries_max, most_bytes=BYTES_MAX)
        found = {item.key: item for item in items}
        entries = self.entries
        if not self._is_begun:
            entries = {key[len(prefix) :].decode(errors="replace"): item.value for key, item in found.items()}
        wanted = {self._keys.own(self._owner, key): value for key, value in entries.items()}
        changes: list[Change] = [Delete(key) for key in found.keys() - wanted.keys()]
        changes += [
            Put(key, value, self._lease) for key, value in wanted.items() if not _is_same(found.get(key), value, self._lease)
        ]
        for part in cut(changes, size_of) if changes else [[]]:
            await self._write(part, None)
        self.entries, self._is_begun, self._is_reconciled, self.problem = entries, True, True, ""

    async def _take_lease(self, last: int) -> None:
        """Reuse the previous process's lease if it is alive and has our TTL; otherwise get a new one."""
        if not self._lease and last and await self._client.keep_alive(last) == self._lease_seconds:
            self._lease, self._ttl = last, self._lease_seconds
        if not self._lease:
            lease = self._rng.randrange(1, _LEASE_MAX)
            self._ttl = await self._client.grant(lease, self._lease_seconds)
            self._lease = lease

    def _own_changes(self, changes: Sequence[tuple[str, bytes | None]]) -> list[Change]:
        raw = [(self._keys.own(self._owner, key), value) for key, value in changes]
        return [Delete(key) if value is None else Put(key, value, self._lease) for key, value in raw]

    def _confirm(self, changes: Sequence[tuple[str, bytes | None]]) -> None:
        for key, value in changes:
            if value is None:
                self.entries.pop(key, None)
            else:
                self.entries[key] = value


def _swap_pause(tried: int, round_trip_seconds: float, lease_seconds: float) -> float:
    """The longest pause after a conflict.

    A node with queued updates keeps winning until its queue is empty, at one round trip each, so pauses scale with the round
    trip. They delay keep-alives, so the scaling stops where all pauses together would take half of the lease.
    """
    scaled = min(_SWAP_PAUSE_ROUND_TRIPS * round_trip_seconds, lease_seconds / 2 / _SWAPS_MAX)
    return min(max(0.001, round_trip_seconds) * 2.0**tried, max(_SWAP_PAUSE_SECONDS, scaled))


def _is_same(item: KeyValue | None, value: bytes, lease: int) -> bool:
    return item is not None and item.value == value and item.lease == lease


def _only(found: Range | None) -> KeyValue | None:
    return found.items[0] if found is not None and found.items else None


def _revision(found: Range) -> int:
    return found.items[0].mod_revision if found.items else 0
