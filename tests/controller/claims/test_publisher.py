"""What a node says, in a store that does not take all of it."""

import gc
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager
from itertools import pairwise
from typing import Any

import pytest
import trio

from pyminuteman.addresses import Endpoint
from pyminuteman.controller.claims.entries import encode, head_of
from pyminuteman.controller.claims.own import claim_entries
from pyminuteman.controller.claims.publisher import Publisher
from pyminuteman.kv import StoreLimits, open_store
from pyminuteman.kv.errors import StoreUnavailable
from pyminuteman.kv.store import Store
from pyminuteman.membership import open_membership
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend, VIPKey, VIPName


def claim(number: int, backends: int = 1, name: str = "", source: str = "file") -> Claim:
    key = VIPKey.tcp(VIPName(name, "marathon") if name else f"11.0.{number // 250}.{number % 250 + 1}", 80)
    return Claim(VIP(key, tuple(Backend(f"10.0.0.{number}", 80) for number in range(1, backends + 1))), source)


class Log:
    """The events."""

    def __init__(self) -> None:
        self.texts: list[str] = []

    def emit(self, kind: str, text: str, data: Mapping[str, Any]) -> None:
        assert kind == "refused"
        assert data
        self.texts.append(text)


@asynccontextmanager
async def publisher(**limits: int) -> AsyncIterator[tuple[Publisher, Store, Log]]:
    async with (
        open_membership(name="n", bind=Endpoint("127.0.0.1", 0)) as membership,
        open_store(membership, limits=StoreLimits(**limits), alone_seconds=0.1) as store,
    ):
        log = Log()
        yield Publisher(store, log.emit, ("vip/", "unhealthy/")), store, log


@pytest.fixture
def no_collection() -> Iterator[None]:
    """Looking for garbage among all objects of the test run would take longer than what is measured."""
    gc.disable()
    yield
    gc.enable()


@pytest.mark.trio
async def test_an_oversized_claim_is_refused_with_its_backends_and_blocks_no_other() -> None:
    async with publisher(value_max_bytes=100) as (one, store, log):
        good = [claim(number) for number in range(50)]
        bad = [claim(0, 3, name="/" + letter * 200) for letter in "xyz"]
        await store.put_own("other", b"1")
        for _ in range(2):
            assert (
                await one.publish(claim_entries([*good[:25], *bad, *good[25:]]), {"unhealthy/10.0.0.1:80": b"it is down"})
                is None
            )
            assert store.own() == encode(good) | {"unhealthy/10.0.0.1:80": b"it is down", "other": b"1"}
            assert set(one.unpublished) == {str(claim.vip.key) for claim in bad}
            assert [text.count("the limit is 100") for text in log.texts] == [1, 1, 1]
        assert await one.publish(claim_entries(good), {}) is None
        assert store.own() == encode(good) | {"other": b"1"}
        assert not one.unpublished
        await one.publish(claim_entries(bad), {})
        assert len(log.texts) == 6  # it was well in between
        assert store.own() == {"other": b"1"}


@pytest.mark.trio
async def test_a_full_store_keeps_earlier_claims_and_still_updates_them() -> None:
    async with publisher(own_keys_max=10) as (one, store, log):
        first, second, third = claim(1, 4), claim(2, 6), claim(3)
        assert await one.publish(claim_entries([first, second, third]), {}) is None
        assert set(store.own()) == set(list(encode([first, second]))[:10])
        assert set(one.unpublished) == {str(second.vip.key), str(third.vip.key)}
        reason = "this node would have 11 keys; the limit is 10 (store.limits.own_keys_max)"
        assert log.texts == [f"2 VIPs, such as {second.vip.key}, are not published, or not completely: {reason}"]
        heavier = VIP(first.vip.key, tuple(Backend(row.address, 80, 7) for row in first.vip.backends))
        assert await one.publish(claim_entries([Claim(heavier, "file"), second, third]), {}) is None
        assert encode([Claim(heavier, "file")]).items() <= store.own().items()
        assert len(log.texts) == 1
        assert await one.publish(claim_entries([second, third]), {}) is None  # which makes room
        assert store.own() == encode([second, third])
        assert await one.publish(claim_entries([first, third]), {}) is None  # what goes, goes first


@pytest.mark.trio
async def test_a_large_overflow_costs_few_writes_and_events() -> None:
    async with publisher(own_keys_max=1000) as (one, store, log):
        writes = 0
        change = store.change_own

        async def counted(changes: Mapping[str, bytes | None]) -> None:
            nonlocal writes
            writes += 1
            await change(changes)

        store.change_own = counted  # type: ignore[method-assign]
        claims = [claim(number) for number in range(6000)]
        await one.publish(claim_entries(claims), {})
        assert store.own() == encode(claims[:500])
        assert writes < 60
        assert len(one.unpublished) == 5500
        assert len(log.texts) == 1
        writes = 0
        await one.publish(claim_entries(claims), {})
        assert writes < 20, "what has no room is not tried one by one"
        assert len(log.texts) == 1


@pytest.mark.trio
async def test_publishing_is_retried_when_others_may_make_room() -> None:
    async with publisher(entries_max=10) as (one, store, log):
        assert await one.publish(claim_entries([claim(number) for number in range(6)]), {}) == 60.0
        assert len(store.own()) == 10
        assert log.texts[0].endswith("the limit is 10 (store.limits.entries_max)")


@pytest.mark.trio
async def test_a_long_change_lets_others_run_and_takes_no_backend_away_before_the_new_ones_are_there() -> None:
    async with publisher(own_keys_max=30_000) as (one, store, _):
        first = [claim(number, 5) for number in range(3000)]
        other = [Claim(VIP(old.vip.key, (Backend("10.0.1.1", 80),)), "file") for old in first]
        said = claim_entries(first), claim_entries(other)
        await one.publish(said[0], {})
        assert store.own() == encode(first)
        rows = [key for key in {**encode(first[-1:]), **encode(other[-1:])} if key.count("/") > 1]
        new = [key for key in encode(other) if key.count("/") > 1]
        written = [0]

        async def watch(task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
            task_status.started()
            while True:
                await trio.lowlevel.checkpoint()
                written.append(len(store.own().keys() & new))
                assert any(store.get(store.me, key) for key in rows), "the last VIP has backends all the time"

        async with trio.open_nursery() as nursery:
            await nursery.start(watch)
            await one.publish(said[1], {})
            nursery.cancel_scope.cancel()
        assert store.own() == encode(other)
        steps = [after - before for before, after in pairwise([*written, len(new)])]
        assert max(steps) < len(new), "other tasks run between the writes"


@pytest.mark.trio
async def test_an_unencodable_claim_blocks_no_other() -> None:
    async with publisher() as (one, store, log):
        half = Claim(VIP(VIPKey.tcp("11.0.9.9", 80)), "half of a pair: \ud800")
        await one.publish(claim_entries([half, claim(1)]), {})
        assert store.own() == encode([claim(1)])
        assert "11.0.9.9" in log.texts[0]


@pytest.mark.trio
async def test_a_store_that_is_unreachable_is_reported_once_and_tried_again() -> None:
    async with publisher() as (one, store, log):
        change = store.change_own

        async def away(_changes: Mapping[str, bytes | None]) -> None:
            raise StoreUnavailable("nobody answers")

        store.change_own = away  # type: ignore[method-assign]
        assert [await one.publish(claim_entries([claim(1)]), {}) for _ in range(3)] == [5.0] * 3
        assert log.texts == ["the claims of this node are not published: nobody answers"]
        store.change_own = change  # type: ignore[method-assign]
        assert await one.publish(claim_entries([claim(1)]), {}) is None
        assert head_of(claim(1)) in store.own()


@pytest.mark.trio
async def test_a_large_deploy_in_a_full_store_leaves_no_vip_empty_in_between(monkeypatch) -> None:
    monkeypatch.setattr("pyminuteman.controller.claims.publisher._ENTRIES_AT_ONCE", 2)
    old = [claim(number) for number in range(4)]
    new = [Claim(before.vip.with_backends([Backend("10.0.1.1", 80)]), "file") for before in old]
    async with publisher(own_keys_max=8) as (writer, store, _):
        await writer.publish(claim_entries(old), {})
        change_own, sizes = store.change_own, []

        async def counting(changes):
            await change_own(changes)
            sizes.append(len(store.own()))

        monkeypatch.setattr(store, "change_own", counting)
        await writer.publish(claim_entries(new), {})
        assert store.own() == encode(new)
        assert sizes == [8, 8]


@pytest.mark.trio
async def test_a_large_change_in_a_full_store_gets_the_room_of_other_vips(monkeypatch) -> None:
    monkeypatch.setattr("pyminuteman.controller.claims.publisher._ENTRIES_AT_ONCE", 2)
    async with publisher(own_keys_max=4) as (writer, store, _):
        for claims in ([claim(0), claim(1)], [claim(0, 3)]):
            await writer.publish(claim_entries(claims), {})
            assert store.own() == encode(claims)
