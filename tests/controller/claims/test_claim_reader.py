"""What a node hears of claims, from the stores of two nodes."""

import gc
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager

import pytest

from pyminuteman._util.pieces import at_once as finish
from pyminuteman._util.time_slice import in_slices
from pyminuteman.addresses import Endpoint
from pyminuteman.controller.claims.entries import ClaimTable, encode
from pyminuteman.controller.claims.reader import ClaimReader
from pyminuteman.kv import StoreLimits, open_store
from pyminuteman.kv.store import Changes, Store
from pyminuteman.membership import open_membership
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend, VIPKey
from tests.support.controller.lone_controller import Node
from tests.support.controller.replica_reader import ReplicaReader
from tests.support.patience import PATIENT_CONFIG
from tests.support.waiting import until_async

EVERYTHING = Changes(everything=True)


def claim(number: int, *backends: str, source: str = "file") -> Claim:
    key = VIPKey.tcp(f"11.0.{number // 250}.{number % 250 + 1}", 80)
    return Claim(VIP(key, tuple(Backend(backend, 80) for backend in backends)), source)


@asynccontextmanager
async def stores() -> AsyncIterator[tuple[Store, Store]]:
    """Of two nodes that know each other."""
    limits = StoreLimits(own_keys_max=50_000)
    async with (
        open_membership(name="a", bind=Endpoint("127.0.0.1", 0), config=PATIENT_CONFIG) as first,
        open_membership(name="b", bind=Endpoint("127.0.0.1", 0), config=PATIENT_CONFIG, contacts=[first.me.endpoint]) as second,
        open_store(first, limits=limits, alone_seconds=0.1) as one,
        open_store(second, limits=limits, alone_seconds=0.1) as two,
    ):
        yield one, two


async def until_known(store: Store, entries: int) -> None:
    await until_async(lambda: len(store.entries("vip/")) == entries)


def places(table: ClaimTable) -> dict[str, set[str]]:
    return {f"{claim.node[:4]} {claim.vip.key}": {backend.address for backend in claim.vip.backends} for claim in table.all()}


@pytest.fixture
def no_collection() -> Iterator[None]:
    """Looking for garbage among all objects of the test run would take longer than what is measured."""
    gc.disable()
    yield
    gc.enable()


@pytest.mark.trio
async def test_the_claim_table_matches_the_store_with_or_without_slicing() -> None:
    async with stores() as (one, two):
        tables = ClaimTable(), ClaimTable()
        whole, sliced = (ClaimReader(one, table) for table in tables)
        a, b = str(one.me)[:4], str(two.me)[:4]
        await one.change_own(encode([claim(1, "10.0.0.1"), claim(2, "10.0.0.1")]))
        await two.change_own(encode([claim(1, "10.0.0.2", "10.0.0.3")]))
        await until_known(one, 7)
        for found, change, expected in (
            (EVERYTHING, {}, {f"{a} tcp://11.0.0.2:80": {"10.0.0.1"}, f"{a} tcp://11.0.0.3:80": {"10.0.0.1"}}),
            (None, dict.fromkeys(encode([claim(2, "10.0.0.1")])), {f"{a} tcp://11.0.0.2:80": {"10.0.0.1"}}),
            (EVERYTHING, dict.fromkeys(encode([claim(1, "10.0.0.1")])), {}),
        ):
            await one.change_own(change)
            changes = found or Changes(own=frozenset(change) | {"unhealthy/10.0.0.1:80"})
            finish(whole.update(changes))
            await in_slices(sliced.update(changes))
            others = {f"{b} tcp://11.0.0.2:80": {"10.0.0.2", "10.0.0.3"}}
            assert places(tables[0]) == places(tables[1]) == expected | others


@pytest.mark.trio
async def test_local_claims_mask_store_entries() -> None:
    async with stores() as (one, _):
        table = ClaimTable()
        reader = ClaimReader(one, table)
        told, here = encode([claim(1, "10.0.0.1")]), encode([claim(1, "10.0.0.9")])
        await one.change_own(told)
        await in_slices(reader.update(EVERYTHING))
        assert reader.set_local(here, ())
        await in_slices(reader.update(EVERYTHING))
        (kept,) = places(table).values()
        assert kept == {"10.0.0.1", "10.0.0.9"}, "the head and a backend are said here, the other backend is heard"
        assert not reader.set_local(here, ())
        assert not reader.set_local({}, [*told, *here]), "it stands until it is heard"
        await in_slices(reader.update(Changes(own=frozenset(told))))
        await one.change_own(dict.fromkeys(told))
        await in_slices(reader.update(EVERYTHING))
        assert reader.set_local(here, ())
        assert reader.set_local({}, ())
        assert places(table) == {}


@pytest.mark.trio
async def test_a_large_update_yields_and_repeating_it_decodes_nothing() -> None:
    async with stores() as (one, _):
        table = ClaimTable()
        reader = ClaimReader(one, table)
        await one.change_own(encode([claim(number, *(f"10.0.0.{row}" for row in range(1, 10))) for number in range(1000)]))
        touched = [len(table.take_touched()) for _ in reader.update(EVERYTHING)]
        touched.append(len(table.take_touched()))
        assert len(table) == 1000
        assert sum(touched) >= 1000
        assert max(touched) <= 100, "it pauses after a small part of the work"
        await in_slices(reader.update(EVERYTHING))
        assert table.take_touched() == set()


def test_a_stored_entry_does_not_replace_a_local_one_with_the_same_key() -> None:
    stored = claim(1, "10.0.0.1")
    local = Claim(stored.vip.with_backends([Backend("10.0.0.1", 80, weight=7)]), stored.source)
    table = ClaimTable()
    reader = ClaimReader(ReplicaReader(Node(own=encode([stored])).replica), table)
    reader.set_local(encode([local]), ())
    finish(reader.update(EVERYTHING))
    (kept,) = table.all()
    assert [backend.weight for backend in kept.vip.backends] == [7]
