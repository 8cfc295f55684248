"""The store keeps the rules for threads, closing, interrupts and forks of ``docs/reference/library.md``."""

import copy
import pickle
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from random import Random

import pytest
import trio
import trio.testing

from pyminuteman.addresses import Endpoint
from pyminuteman.errors import NoTrioLoop
from pyminuteman.kv import Add, SharedKey, Store, StoreClosed, open_store
from pyminuteman.kv.gossip.persistence import StoreDatabase
from pyminuteman.membership import Membership, open_membership
from tests.support.cancellations import cancelled_at, descriptors
from tests.support.etcd import needs_etcd
from tests.support.etcd_stores import etcd_nodes
from tests.support.interruptions import (
    at_every_point,
    in_another_thread,
    in_forked_child,
    interrupted_at,
    under_signals,
    working_threads,
)
from tests.support.memory_transport import MemoryNetwork
from tests.support.waiting import PATIENCE_SECONDS, until_async

pytestmark = pytest.mark.concurrent

HITS = SharedKey.counter("hits")
WRITES: dict[str, Callable[[Store], Awaitable[object]]] = {
    "put": lambda store: store.put_own("a", b"1"),
    "update": lambda store: store.update(HITS, Add(1)),
    "leave": lambda store: store.leave(),
}


@asynccontextmanager
async def member(network: MemoryNetwork | None = None, number: int = 1) -> AsyncIterator[Membership]:
    transport = (network or MemoryNetwork()).transport(Endpoint("127.0.0.1", number))
    dice = Random(number)  # noqa: S311 - reproducible
    async with open_membership(name=f"node{number}", transport=transport, contacts=["127.0.0.1:1"], rng=dice) as membership:
        yield membership


def in_virtual_time(attempt: Callable[[int], Awaitable[bool]], point: int) -> bool:
    return trio.run(attempt, point, clock=trio.testing.MockClock(autojump_threshold=0))


def read(store: Store) -> None:
    """Writers set and delete all keys of ``pair/`` at once, so a reader never sees only some."""
    assert len({entry.value for entry in store.entries("pair/")}) <= 1
    assert len(store.entries("pair/")) in {0, 20}
    store.get_all("pair/0")
    store.own()
    store.shared()
    store.read(HITS)
    store.metrics()


@pytest.mark.parametrize("kind", WRITES)
def test_a_cancelled_write_reaches_all_or_none(kind: str) -> None:
    async def attempt(point: int) -> bool:
        network = MemoryNetwork()
        async with (
            member(network) as first,
            member(network, 2) as second,
            open_store(first) as store,
            open_store(second) as other,
        ):
            await trio.sleep(5)
            was_reached = await cancelled_at(point, partial(WRITES[kind], store))
            if kind == "leave":
                with pytest.raises(StoreClosed):
                    await store.put_own("b", b"2")
                return was_reached
            await trio.sleep(0.05)  # too short for a comparison to repair it
            assert (other.entries(), other.shared()) == (store.entries(), store.shared())
        return was_reached

    at_every_point(partial(in_virtual_time, attempt))


def test_a_cancelled_block_ends_and_has_stored_every_write(tmp_path: Path) -> None:
    async def attempt(membership: Membership, point: int) -> bool:
        path, before = tmp_path / f"{point}.db", descriptors()
        stores = []

        async def block() -> None:
            async with open_store(membership, path=path) as store:
                stores.append(store)
                for key in "abc":
                    await store.put_own(key, b"1")

        was_reached = await cancelled_at(point, block)
        assert descriptors() <= before
        with StoreDatabase(path) as database:
            stored = {key for log in database.load().logs for key in log.entries}
        assert stored == {key for store in stores for key in store.own()}
        return was_reached

    async def main(point: int) -> bool:
        async with member() as membership:
            return await attempt(membership, point)

    at_every_point(partial(trio.run, main))


def test_an_interrupted_read_changes_nothing() -> None:
    async def main() -> None:
        async with member() as membership, open_store(membership) as store:
            await store.change_own({f"pair/{number}": b"1" for number in range(20)})
            await store.update(HITS, Add(1))
            before = store.entries(), store.shared()

            def attempt(point: int) -> bool:
                was_reached = interrupted_at(point, partial(read, store))
                in_another_thread(partial(read, store))
                assert (store.entries(), store.shared()) == before
                return was_reached

            at_every_point(attempt, step=3)

    trio.run(main)


def test_threads_read_under_signals_while_blocks_end(tmp_path: Path) -> None:
    stores: list[Store] = []

    async def blocks() -> None:
        async with member() as membership, open_store(membership, path=tmp_path / "store.db") as store:
            stores[:] = [store]
            for value in (b"1", None, b"2", b"3") * 20:
                await store.change_own({f"pair/{number}": value for number in range(20)})
                await store.update(HITS, Add(1))

    def read_newest() -> None:
        read(stores[0])

    trio.run(blocks)
    with working_threads(partial(trio.run, blocks), read_newest):
        under_signals(read_newest, count=100, after_each=read_newest, seconds_max=0.01)


async def refuses_forks_copies_and_other_loops(store: Store) -> None:
    def child() -> None:
        assert "before a fork" in store.problem
        for call in (store.entries, store.own, store.shared, store.metrics, partial(store.put_own("a", b"2").send, None)):
            with pytest.raises(StoreClosed, match="before a fork"):
                call()

    await store.put_own("a", b"1")
    in_another_thread(partial(in_forked_child, child))
    with pytest.raises(NoTrioLoop, match="can only be read"):
        in_another_thread(partial(trio.run, store.put_own, "a", b"2"))
    for copied in (copy.copy, copy.deepcopy, pickle.dumps):
        with pytest.raises(TypeError, match="cannot be copied or pickled"):
            copied(store)
    await store.put_own("b", b"1")
    assert store.own() == {"a": b"1", "b": b"1"}


@pytest.mark.trio
async def test_forks_copies_and_other_loops_get_errors_that_say_why(tmp_path: Path) -> None:
    async with member() as membership, open_store(membership, path=tmp_path / "store.db") as store:
        await refuses_forks_copies_and_other_loops(store)


@needs_etcd
@pytest.mark.servers
@pytest.mark.trio
async def test_the_etcd_store_refuses_them_too() -> None:
    async with etcd_nodes() as nodes:
        await refuses_forks_copies_and_other_loops(await nodes.add())


@needs_etcd
@pytest.mark.servers
@pytest.mark.parametrize("kind", WRITES)
def test_the_call_after_a_cancelled_one_is_right_in_etcd(kind: str) -> None:
    async def attempt(point: int) -> bool:
        async with etcd_nodes() as nodes:
            store, other = await nodes.add(), await nodes.add()
            await store.put_own("first", b"1")
            await until_async(lambda: bool(other.entries()))
            was_reached = await cancelled_at(point, partial(WRITES[kind], store))
            with trio.fail_after(PATIENCE_SECONDS):
                if kind == "leave":
                    with suppress(StoreClosed):  # the first call was not cancelled
                        await store.leave()
                else:
                    await store.put_own("a", b"2")
            await until_async(lambda: {entry.key: entry.value for entry in other.entries()} == store.own())
            assert store.own() == ({} if kind == "leave" else {"first": b"1", "a": b"2"})
        return was_reached

    at_every_point(partial(trio.run, attempt), step=7)
