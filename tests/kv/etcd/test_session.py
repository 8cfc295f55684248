"""Contention for a shared value, and retries, on a mock clock and with etcd replaced by a model."""

from collections.abc import Callable
from random import Random
from types import SimpleNamespace
from typing import NoReturn, cast

import pytest
import trio
import trio.testing

from pyminuteman.addresses import NodeId
from pyminuteman.etcd.client import EtcdClient
from pyminuteman.etcd.errors import EtcdUnavailable
from pyminuteman.etcd.messages import Compare, KeyValue, Put
from pyminuteman.kv.etcd.index import StoreKeys
from pyminuteman.kv.etcd.session import EtcdSession
from tests.support.virtual_time import on_virtual_clock


@pytest.mark.trio
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("round_trip_seconds", [0.005, 0.1, 0.3])
async def test_a_burst_of_updates_starves_no_node(
    round_trip_seconds: float, seed: int, monkeypatch: pytest.MonkeyPatch, mock_clock: trio.testing.MockClock
) -> None:
    mock_clock.autojump_threshold = 0
    rng = Random(seed)  # noqa: S311 - of a test
    stored = KeyValue(b"c", b"", 1, 0)

    async def commit(make: Callable[[], list[Put]], compare: Compare) -> tuple[bool, KeyValue]:
        nonlocal stored
        await trio.sleep(round_trip_seconds * rng.uniform(0.4, 0.6))
        if done := compare == Compare(b"c", stored.mod_revision):
            stored = KeyValue(b"c", make()[0].value, stored.mod_revision + 1, 0)
        answer = done, stored
        await trio.sleep(round_trip_seconds * rng.uniform(0.4, 0.6))
        return answer

    async def count(node: NodeId) -> None:
        session = EtcdSession(
            cast("EtcdClient", None), StoreKeys("/s"), node, rng, lease_seconds=60, entries_max=1, on_commit=len
        )
        session._is_reconciled = True
        monkeypatch.setattr(session, "_commit", commit)
        for _ in range(20):
            await session.change_shared(b"c", lambda: stored, lambda current: current.value + b"+" if current else None)

    async with trio.open_nursery() as nursery:
        for number in (1, 2, 3):
            await trio.sleep(0.001)  # a fixed order of starts, so that the seed decides all
            nursery.start_soon(count, NodeId(number.to_bytes(16, "big")))
    assert len(stored.value) == 60


@on_virtual_clock
async def test_a_session_pauses_between_its_attempts_while_etcd_refuses() -> None:
    async def refuse(_key: bytes) -> NoReturn:
        await trio.sleep(0.001)
        raise EtcdUnavailable("connection refused")

    client, rng = cast("EtcdClient", SimpleNamespace(range=refuse)), Random(1)  # noqa: S311 - of a test
    session = EtcdSession(client, StoreKeys("/s"), NodeId(bytes(16)), rng, lease_seconds=60, entries_max=1, on_commit=len)
    with trio.move_on_after(10):
        await session.run()
    assert 20 <= session.failures <= 50
