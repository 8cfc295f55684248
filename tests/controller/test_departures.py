"""What operators see of hosts that are gone, how they forget them, and what those leave in the store."""

import json
import shutil
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from pyminuteman.kv import Assign, SharedKey
from pyminuteman.views.problems import problems
from pyminuteman.views.targets import find_node
from tests.controller.virtual_cluster import Node
from tests.support.controller.cluster_steps import ANN, all_have, forget, hosts, restarted
from tests.support.virtual_time import on_virtual_clock


async def listed(node: Node) -> list[str]:
    seen = await node.status.observe()
    return sorted(f"{seen.names()(key)} {member.status.value}" for key, member in seen.members.items())


async def said(node: Node) -> str:
    return "\n".join(problem.text for problem in problems(await node.status.observe()))


@pytest.mark.parametrize("restarts", [0, 2])
@on_virtual_clock
async def test_the_survivor_of_two_forgets_the_other_until_that_returns(tmp_path: Path, restarts: int) -> None:
    async with hosts(2, tmp_path) as (cluster, nodes):
        one, two = nodes
        cluster.cut_off(one)
        await trio.sleep(10)
        for _ in range(restarts):
            two = await restarted(cluster, two)
        assert await listed(two) == ["n1 unheard"]
        assert "minuteman members forget n1" in await said(two)
        await forget(two, "n1")
        for _ in range(restarts):
            two = await restarted(cluster, two)
        assert (await listed(two), await said(two), dict(two.runner.state.services)) == ([], "", {})
        cluster.network.mend()
        await all_have([one, two], {9: 1}, seconds=60)
        assert await listed(two) == ["n1 alive"]


@on_virtual_clock
async def test_a_member_that_was_saved_without_a_name_is_forgotten_by_its_id(tmp_path: Path) -> None:
    async with hosts(2, tmp_path) as (cluster, nodes):
        one, two = nodes
        await one.stop()
        await two.stop()
        row = {"id": str(one.id), "epoch": 1, "address": str(one.endpoint)}
        (tmp_path / "2/members.json").write_text(json.dumps({"members": [row]}))
        two = await restarted(cluster, two)
        seen = await two.status.observe()
        assert "members forget" not in str(problems(replace(seen, started_at=seen.moment.wall))), "it may yet be heard"
        assert f"minuteman members forget {one.id}" in await said(two)
        await forget(two, str(one.id))
        assert not two.runner.state.services


@on_virtual_clock
async def test_a_power_cut_seconds_after_a_join_loses_no_member(tmp_path: Path) -> None:
    async with hosts(3, tmp_path / "before") as (cluster, nodes):
        cluster.disks = shutil.copytree(tmp_path / "before", tmp_path / "after")  # without what a stop would save
        for node in nodes:
            await node.stop()
        two, three = [await restarted(cluster, node) for node in nodes[1:]]
        assert await listed(three) == ["n1 down", "n2 alive"]
        assert await listed(await restarted(cluster, two)) == ["n1 down", "n3 alive"]


@on_virtual_clock
async def test_a_reinstalled_host_takes_its_place_and_its_drain_and_no_vip_is_lost(tmp_path: Path) -> None:
    async with hosts(2, tmp_path) as (cluster, (old, two)):
        await two.commands.drain(old.id, **ANN)
        await old.stop()
        shutil.rmtree(tmp_path / "1")
        new = await restarted(cluster, old)
        await trio.sleep(90)
        await all_have([new, two], {9: 1})
        assert await listed(two) == ["n1 alive"]
        assert find_node("n1", await two.status.observe()) == new.id != old.id
        assert two.runner.controller.overrides.drains.keys() == {new.id}
        assert f"members forget 'n1 ({old.id.short})'" in await said(two)
        await forget(two, "n1")
        assert not new.runner.state.services
        assert await listed(two) == ["n1 alive"]


@pytest.mark.parametrize("end", ["left", "forgotten", "dead"])
@on_virtual_clock
async def test_only_a_node_that_may_return_keeps_its_shared_values(tmp_path: Path, end: str) -> None:
    async with hosts(2, tmp_path) as (_, (one, two)):
        others = {f"pushed/{one.id}/web", "pushed/by-a-program"}
        for name in (f"pushed/{two.id}/web", *others):
            await one.runner.store.update(SharedKey.register(name), Assign(b"1"))
        await one.commands.drain(two.id, **ANN)
        await two.stop(leave=end == "left")
        await trio.sleep(5)
        if end == "forgotten":
            await forget(one, "n2")
        kept = {"left": set(), "forgotten": {f"forgotten/{two.id}"}, "dead": {f"pushed/{two.id}/web", f"drain/node/{two.id}"}}
        assert {key.name for key in one.runner.store.shared()} == others | kept[end]


@on_virtual_clock
async def test_a_node_that_missed_a_goodbye_does_not_call_that_member_down(tmp_path: Path) -> None:
    async with hosts(3, tmp_path) as (cluster, (_, two, three)):
        await two.stop()
        await three.stop(leave=True)
        await trio.sleep(10)
        assert await listed(await restarted(cluster, two)) == ["n1 alive"]
