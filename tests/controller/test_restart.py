"""What a daemon that ends tells the others, on real stores of memberships that talk through memory."""

import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio
import trio.testing

from pyminuteman.addresses import Endpoint
from pyminuteman.controller.controller import RESTARTING as KEY
from pyminuteman.controller.restart import announce_exit, clear_restart
from pyminuteman.kv import GossipStore, StoreUnavailable, open_store
from pyminuteman.membership import Membership, MemberStatus, open_membership
from tests.support.memory_transport import MemoryNetwork
from tests.support.waiting import until_async


@asynccontextmanager
async def node(network: MemoryNetwork, number: int) -> AsyncIterator[tuple[Membership, GossipStore]]:
    async with open_membership(
        name=f"n{number}",
        transport=network.transport(Endpoint("127.0.0.1", number)),
        contacts=[Endpoint("127.0.0.1", 1)],
        rng=random.Random(number),  # noqa: S311 - reproducible
    ) as membership:
        if number > 1:
            await membership.wait_joined(10)
        async with open_store(membership, alone_seconds=0.1) as store:
            await store.wait_ready()
            yield membership, store


@pytest.mark.trio
async def test_a_restart_is_announced_in_time_and_differs_from_leaving() -> None:
    network = MemoryNetwork(delay_seconds=(0.0002, 0.001))
    async with node(network, 1) as (first, seen), node(network, 2):
        async with node(network, 3) as (third, store):
            await store.put_own("vip/a", b"1")
            async with announce_exit(third, store, lambda: False):
                assert seen.get(store.me, KEY) is None
            await until_async(lambda: seen.get(store.me, KEY) == b"")
            assert first.members()[store.me].status is MemberStatus.ALIVE
        await until_async(lambda: first.members()[store.me].status is MemberStatus.DOWN)
        assert seen.get(store.me, "vip/a") == b"1"

        async with node(network, 4) as (fourth, store):
            await store.put_own("vip/a", b"1")
            await until_async(lambda: seen.get(store.me, "vip/a"))
            async with announce_exit(fourth, store, lambda: True):
                pass
            await until_async(lambda: first.members()[store.me].status is MemberStatus.LEFT)
            assert seen.get_all("vip/a").keys() == {third.me.id}


@pytest.mark.trio
async def test_an_end_by_an_error_is_a_restart_too() -> None:
    network = MemoryNetwork(delay_seconds=(0.0002, 0.001))
    async with node(network, 1) as (_, seen), node(network, 2) as (second, store):
        with pytest.raises(ZeroDivisionError):
            async with announce_exit(second, store, lambda: False):
                raise ZeroDivisionError
        await until_async(lambda: seen.get(store.me, KEY) == b"")


class Refusing:
    """A store that cannot be written to at first."""

    def __init__(self, store: GossipStore) -> None:
        self.store, self.refusals = store, 2
        self.me, self.read = store.me, store.read

    async def delete_own(self, key: str) -> bool:
        if self.refusals:
            self.refusals -= 1
            raise StoreUnavailable("by the test")
        return await self.store.delete_own(key)


def test_the_restart_announcement_is_withdrawn_despite_store_errors() -> None:
    async def run() -> None:
        async with node(MemoryNetwork(), 1) as (_, store), trio.open_nursery() as nursery:
            await store.put_own(KEY, b"")
            ready = trio.Event()
            nursery.start_soon(clear_restart, Refusing(store), ready)
            await trio.sleep(10)
            assert store.own() == {KEY: b""}
            ready.set()
            await until_async(lambda: not store.own())

    trio.run(run, clock=trio.testing.MockClock(autojump_threshold=0))
