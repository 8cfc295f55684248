"""Drains tell the truth while daemons and hosts are away. Each test has both sides of one rule."""

from dataclasses import replace
from pathlib import Path

import pytest
import trio

from pyminuteman.controller.operators import leftovers
from pyminuteman.controller.operators.forgotten import nodes_named
from pyminuteman.controller.restart import announce_table_gone, clear_restart
from pyminuteman.ipvs import Destination, ServiceKey
from pyminuteman.kv import SharedKey
from pyminuteman.views.node import drains_view, members_view
from pyminuteman.vips.model import BackendKey
from tests.controller.kernel_rig import WEB, vip
from tests.controller.virtual_cluster import Node
from tests.support.controller.cluster_steps import ANN, all_have, forget, hosts, restarted
from tests.support.controller.second_addresses import DRAINED, IN_USE, SECOND, SITE, TWO, has, two_hosts
from tests.support.virtual_time import on_virtual_clock

SERVER, ROW = (None, BackendKey("10.0.0.9", 80)), Destination("10.0.0.9", 80)


async def awaited(node: Node, after: float) -> list[str]:
    await trio.sleep(after)
    (drain,) = drains_view(await node.status.observe()).drains
    return [*drain.connected, *drain.unknown]


@pytest.mark.parametrize(
    ("count", "stops_first", "end"), [(2, False, "dead"), (3, True, "dead"), (2, True, "forgotten"), (3, False, "forgotten")]
)
@on_virtual_clock
async def test_a_drain_waits_for_a_host_without_its_daemon_until_it_is_dead_or_forgotten(
    tmp_path: Path, count: int, stops_first: bool, end: str
) -> None:
    async with hosts(count, tmp_path) as (cluster, nodes):
        one, client, *_ = nodes
        client.kernel.connect(WEB, ROW, active=1)
        if stops_first:
            await client.stop()
            await trio.sleep(5)
        await one.commands.drain(SERVER, **ANN)
        assert await awaited(one, 3) == ["n2"]
        await client.stop()
        assert await awaited(one, 3) == ["n2"]
        cluster.silent.add(2)
        assert await awaited(one, 7) == ["n2"], "the whole host only pauses"
        cluster.silent.clear()
        assert await awaited(one, 70) == ["n2"], "its lease has ended"
        await one.stop()
        one = await cluster.start_again(one)
        one.source.push([vip(WEB, 9)])
        await one.runner.ready.wait()
        assert "n2" in await awaited(one, 0)
        assert await awaited(one, 15) == ["n2"]
        if end == "dead":
            cluster.silent.add(2)
        else:
            await forget(one, "n2")
        assert await awaited(one, 15) == []


@pytest.mark.parametrize(("silent", "expected"), [({2}, []), ({2, 9}, ["n2"])])
@on_virtual_clock
async def test_an_old_death_delays_no_drain_unless_this_host_hears_nobody(
    tmp_path: Path, silent: set[int], expected: list[str]
) -> None:
    async with hosts(2, tmp_path) as (cluster, (one, two)):
        cluster.cut_off(two)
        cluster.silent.update(silent)
        await trio.sleep(20)
        await one.commands.drain(SERVER, **ANN)
        assert await awaited(one, 2) == expected


@on_virtual_clock
async def test_the_drain_of_a_host_that_has_left_lasts_as_long_as_its_backend(tmp_path: Path) -> None:
    async with hosts(3, tmp_path) as (cluster, nodes):
        one, two, three = nodes
        one.source.push([vip(WEB, 2, 8, 9)])
        await one.commands.drain(two.id, **ANN)
        await two.stop(leave=True)
        await trio.sleep(5)
        three, one = await restarted(cluster, three), await restarted(cluster, one)
        one.source.push([vip(WEB, 2, 8, 9)])
        four = await cluster.start()
        await trio.sleep(70)
        await all_have([one, three, four], {2: 0, 8: 1, 9: 1})
        one.source.push([vip(WEB, 8, 9)])
        await trio.sleep(65)
        assert not one.runner.store.shared()


def test_unreadable_marks_are_ignored() -> None:
    assert nodes_named([leftovers.left_key(TWO.id), SharedKey.register("left-drained/x")]) == {TWO.id}


@pytest.mark.parametrize(("end", "is_drained"), [("shutdown", False), ("shutdown", True), ("leave", True), ("death", True)])
@on_virtual_clock
async def test_an_address_stays_out_with_its_host_until_it_answers_without_it(end: str, is_drained: bool) -> None:
    async with two_hosts() as (cluster, one, two):
        if is_drained:
            await one.commands.drain(two.id, **ANN)
        if end == "shutdown":
            await two.commands.announce_shutdown()
        await trio.sleep(1)
        await two.stop(leave=end == "leave")
        await trio.sleep(15)
        assert not one.kernel.weights(WEB).get(72), "its host still runs"
        cluster.silent.add(2)
        if end == "death":
            one.source.push([replace(SITE, backends=SITE.backends[:1])])
            await trio.sleep(30)
            assert not one.kernel.weights(WEB).get(72), "only the cluster's network may have failed"
            one.source.push([SITE])
            cluster.silent.add(72)
            await trio.sleep(3)
            cluster.silent.remove(72)
        if is_drained:
            await trio.sleep(30)
            assert not one.kernel.weights(WEB).get(72), "the cluster's network may start late, and the VIP has another backend"
            one.source.push([replace(SITE, backends=SITE.backends[:1])])
            await all_have([one], {72: 1}, seconds=15)
            one.source.push([SITE])
        await all_have([one], IN_USE, seconds=7)
        await all_have([await cluster.start()], IN_USE)
        cluster.silent.clear()
        back = await restarted(cluster, two)
        await has(back, SECOND)
        await one.commands.drain(back.id, **ANN)
        await all_have([one], DRAINED)


@on_virtual_clock
async def test_a_handshake_is_awaited_until_it_is_abandoned(tmp_path: Path) -> None:
    async with hosts(2, tmp_path) as (_, (one, client)):
        handshake = "TCP 0A000063 1267 0B000001 0050 0A000009 0050 SYN_RECV"
        client.kernel.connect(WEB, ROW, active=1)
        client.kernel.connections = [f"{handshake} 59"]
        await one.commands.drain(SERVER, **ANN)
        assert await awaited(one, 3) == ["n2"]
        client.kernel.connections = [f"{handshake} 54"]
        assert await awaited(one, 3) == []


@pytest.mark.parametrize("count", [2, 3])
@pytest.mark.parametrize("end", ["flush", "shutdown", "shutdown whose silence nobody sees"])
@on_virtual_clock
async def test_a_clean_end_blocks_no_drain_but_a_crash_of_the_next_run_does(tmp_path: Path, count: int, end: str) -> None:
    async with hosts(count, tmp_path) as (cluster, nodes):
        one, two, *_ = nodes
        if end == "flush":
            await announce_table_gone(two.runner.membership, two.runner.store)
        else:
            await two.commands.announce_shutdown()
        await trio.sleep(0.1)
        await two.stop()
        await one.commands.drain(SERVER, **ANN)
        assert await awaited(one, 5) == ([] if end == "flush" else ["n2"]), "a host's programs outlive its daemon"
        if end == "shutdown":
            cluster.silent.add(2)
            await trio.sleep(5)
            cluster.silent.clear()
            assert await awaited(one, 10) == [], "another machine has its address"
        assert await awaited(one, 90) == [], "its lease has ended"
        one = await restarted(cluster, one)
        one.source.push([vip(WEB, 9)])
        assert await awaited(one, 15) == []
        await one.commands.undrain(SERVER, **ANN)
        two = await restarted(cluster, two)
        await two.stop()
        await one.commands.drain(SERVER, **ANN)
        assert await awaited(one, 15) == ["n2"]


@pytest.mark.parametrize("returns", [False, True])
@on_virtual_clock
async def test_the_note_of_a_clean_end_goes_when_its_node_returns_or_is_forgotten(tmp_path: Path, returns: bool) -> None:
    async with hosts(2, tmp_path) as (cluster, (one, two)):
        await two.commands.announce_shutdown()
        await trio.sleep(0.1)
        await two.stop()
        await trio.sleep(20)
        assert one.runner.store.shared(leftovers.TABLE_GONE)
        if returns:
            back = await restarted(cluster, two)
            await clear_restart(back.runner.store, back.runner.ready)
        else:
            await forget(one, "n2")
        await trio.sleep(5)
        assert not one.runner.store.shared(leftovers.TABLE_GONE)


@on_virtual_clock
async def test_the_drain_of_a_node_covers_its_ports_only_with_the_setting(tmp_path: Path) -> None:
    async with hosts(2, tmp_path) as (_, (one, two)):
        port, controller = ServiceKey.tcp("10.0.0.2", 8000), two.runner.controller

        async def left_open() -> list[list[str]]:
            return [member.undrained_ports for member in members_view(await one.status.observe()).members]

        controller.host_ports = lambda: {port: vip(WEB, 9).key}
        two.configure()
        await trio.sleep(1)
        two.kernel.connect(port, ROW, active=1)
        await one.commands.drain(two.id, **ANN)
        assert await awaited(one, 3) == []
        assert await left_open() == [[], ["10.0.0.2:8000"]]
        assert two.kernel.weights(port) == {9: 1}
        controller.drains_ports = lambda: True
        two.configure()
        assert await awaited(one, 200) == ["n2"], "the drain time of the VIP does not limit it"
        assert await left_open() == [[], []]
        members = members_view(await one.status.observe()).members
        assert [member.drainable_ports for member in members] == [[], ["10.0.0.2:8000"]]
        assert (two.kernel.weights(port), two.kernel.weights(WEB)) == ({2: 1, 9: 0}, {9: 1})
        two.kernel.connect(port, ROW, active=0)
        assert await awaited(one, 31) == []
        await one.commands.undrain(two.id, **ANN)
        await trio.sleep(5)
        assert two.kernel.weights(port) == {9: 1}
