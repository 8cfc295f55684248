"""Which server gets the new connections of a strict VIP while its host name changes. Whole nodes, on a virtual clock."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import groupby
from pathlib import Path

import pytest
import trio

from pyminuteman.sources.file import FileSource
from tests.controller.kernel_rig import Rig
from tests.controller.virtual_cluster import Cluster, open_cluster
from tests.sources.support import Resolver
from tests.support.virtual_time import on_virtual_clock
from tests.support.waiting import until_async

STEP_SECONDS = 0.05


def in_use(cluster: Cluster) -> list[set[int]]:
    """For each node, the servers that get new connections."""
    return [{host for host, weight in (node.kernel.weights() or {}).items() if weight} for node in cluster.nodes]


@asynccontextmanager
async def serving(folder: Path, check: str = '"tcp"', files: int = 1) -> AsyncIterator[Cluster]:
    """Two nodes that use server 5. So many of them have the file."""
    path = folder / "db.toml"
    path.write_text(f'[[vip]]\nlisten = "tcp://11.0.0.1:80"\nbackend = "db"\ncheck = {check}\nwhen_all_fail = "refuse"\n')
    async with open_cluster() as cluster:
        for number in range(2):
            rig = Rig(max_loss_percent=100)  # as in a daemon, where a removal from a file is not held back
            await cluster.start(FileSource(path) if number < files else None, rig)
            await trio.sleep(2)  # so that their lookups do not coincide
        await until_async(lambda: in_use(cluster) == [{5}, {5}], seconds=60)
        yield cluster


async def watch(cluster: Cluster, seconds: float) -> list[set[int]]:
    """The servers that any node uses, at each step."""
    seen = []
    for _ in range(round(seconds / STEP_SECONDS)):
        await trio.sleep(STEP_SECONDS)
        seen.append(set().union(*in_use(cluster)))
    return seen


def phases(seen: list[set[int]]) -> list[set[int]]:
    return [servers for servers, _ in groupby(seen)]


@pytest.fixture
def resolver(monkeypatch: pytest.MonkeyPatch) -> Resolver:
    monkeypatch.setattr("pyminuteman.sources.file._SETTLE_SECONDS", 0)  # the age of a file is in real time
    return Resolver(monkeypatch, {"db": ["10.0.0.5"]})


@pytest.mark.parametrize("files", [1, 2])
@pytest.mark.parametrize("check", ['"tcp"', '{ kind = "tcp", rise = 3 }', '{ kind = "tcp", rise = 3, interval = "10s" }'])
@on_virtual_clock
async def test_a_name_that_answers_with_healthy_servers_in_turn_refuses_nobody(tmp_path, resolver, check, files) -> None:
    async with serving(tmp_path, check, files) as cluster:
        used = set()
        for server in (6, 7, 5, 6, 5, 6):
            resolver.names["db"] = [f"10.0.0.{server}"]
            for _ in range(105):
                used.update(*await watch(cluster, STEP_SECONDS))
                assert all(in_use(cluster))
        assert used == {5, 6, 7}


@pytest.mark.parametrize("files", [1, 2])
@on_virtual_clock
async def test_a_name_that_has_moved_gives_one_writer_at_a_time_although_both_pass(tmp_path, resolver, files) -> None:
    async with serving(tmp_path, files=files) as cluster:
        resolver.names["db"] = ["10.0.0.6"]
        seen = await watch(cluster, 20)
        assert phases(seen) == [{5}, {6}]
        assert seen.index({6}) * STEP_SECONDS < 7  # one lookup and two checks


@on_virtual_clock
async def test_a_new_address_that_fails_gets_nothing_and_the_former_one_does_not_stay(tmp_path, resolver) -> None:
    async with serving(tmp_path) as cluster:
        cluster.refusing.add(6)
        resolver.names["db"] = ["10.0.0.6"]
        await until_async(lambda: 6 in cluster.nodes[0].kernel.weights(), seconds=7)
        await trio.sleep(1)
        assert phases(await watch(cluster, 10)) == [set()]


@on_virtual_clock
async def test_a_long_rise_does_not_keep_the_former_address_for_long(tmp_path, resolver) -> None:
    async with serving(tmp_path, '{ kind = "tcp", rise = 30 }') as cluster:
        resolver.names["db"] = ["10.0.0.6"]
        seen = await watch(cluster, 30)
        assert phases(seen) == [{5}, set(), {6}]
        assert seen.index(set()) * STEP_SECONDS < 12


@on_virtual_clock
async def test_the_former_address_loses_its_connections_as_soon_as_the_new_one_is_in_use(tmp_path, resolver) -> None:
    async with serving(tmp_path) as cluster:
        resolver.names["db"] = ["10.0.0.6"]
        await until_async(lambda: in_use(cluster) == [{6}, {6}], seconds=7)
        await trio.sleep(1)
        assert [set(node.kernel.weights()) for node in cluster.nodes] == [{6}, {6}]


@on_virtual_clock
async def test_a_new_address_that_has_failed_needs_its_whole_rise(tmp_path, resolver) -> None:
    async with serving(tmp_path, '{ kind = "tcp", rise = 3, interval = "10s" }') as cluster:
        cluster.refusing.add(6)
        resolver.names["db"] = ["10.0.0.6"]
        await trio.sleep(15)
        cluster.refusing.clear()
        assert (await watch(cluster, 40)).index({6}) * STEP_SECONDS >= 18
