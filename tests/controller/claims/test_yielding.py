"""A node that cannot read a registry yields to the nodes that can."""

from contextlib import asynccontextmanager

import pytest
import trio

from pyminuteman import HealthCheck
from pyminuteman.health.options import SourceHealthConfig
from pyminuteman.membership import MembershipConfig
from pyminuteman.sources.push import PushSource
from tests.controller.fleet import complaints
from tests.controller.kernel_rig import API, WEB, Rig, vip
from tests.controller.virtual_cluster import Node, open_cluster
from tests.support.controller.cluster_steps import all_have
from tests.support.controller.failing_store import CHECK, World
from tests.support.virtual_time import on_virtual_clock

OLD, NEW = {21: 1, 22: 1, 23: 1}, {22: 1, 23: 1}


class Registry:
    """One node's way to a registry."""

    def __init__(self):
        source = PushSource()
        self.name, self.status, self.states, self.push = "registry:", source.status, source.states, source.push

    def fail(self):
        self.status.failed(trio.current_time(), "the agent does not answer")


@asynccontextmanager
async def readers(count, disks=None, **settings):
    async with open_cluster() as cluster:
        cluster.disks, cluster.config = disks, MembershipConfig(heartbeat_interval_seconds=2)
        for _ in range(count):
            source = Registry()
            source.push([vip(WEB, *OLD, **settings)])
            await cluster.start(source)
        await trio.sleep(5)
        yield cluster, cluster.nodes


async def named(node):
    return [text.partition(" cannot read it")[0] for text in await complaints(node) if "cannot read it" in text]


@pytest.mark.parametrize("settings", [{}, {"check": HealthCheck("tcp", port=8008)}], ids=["default check", "own check"])
@on_virtual_clock
async def test_a_removal_reaches_all_nodes_and_stays_when_nobody_can_read(settings):
    async with readers(2, **settings) as (_, (healthy, blind)):
        healthy.source.push([vip(WEB, *NEW, **settings)])
        await trio.sleep(20)  # a stalled connection is noticed late
        blind.source.fail()
        await all_have([healthy, blind], NEW, seconds=10)
        assert await complaints(healthy) == []
        healthy.source.fail()
        await trio.sleep(15)
        await all_have([healthy, blind], NEW)
        for hosts in (NEW, {22: 1, 23: 1, 24: 1}):
            blind.source.push([vip(WEB, *hosts, **settings)])
            await all_have([healthy, blind], hosts, seconds=10)


@on_virtual_clock
async def test_nothing_happens_while_the_readings_are_equal_or_nobody_can_read():
    async with readers(2) as (_, nodes):
        for node in nodes:
            node.source.fail()
            await trio.sleep(15)
            assert await named(nodes[1]) == []
        assert len(nodes[0].runner.parts.builder.claims) == 2


@pytest.mark.parametrize("seconds_apart", [0, 700])
@on_virtual_clock
async def test_registries_that_only_share_a_name_stay_apart_and_the_status_names_the_reader(seconds_apart):
    async with readers(2) as (_, (healthy, blind)):
        healthy.source.push([vip(WEB, *NEW)])
        if not seconds_apart:
            blind.source.push([vip(WEB, 21)])
        await trio.sleep(seconds_apart + 1)
        blind.source.fail()
        await trio.sleep(15)
        await all_have([healthy, blind], OLD)
        assert await named(healthy) == ["source web: n2"]


@on_virtual_clock
async def test_a_node_that_restarts_without_its_registry_yields_too(tmp_path):
    async with readers(2, tmp_path) as (cluster, (healthy, stopped)):
        await stopped.stop()
        blind = Node(2, Rig(), Registry())
        blind.source.fail()
        await cluster.boot(blind)
        await trio.sleep(15)
        healthy.source.push([vip(WEB, *NEW)])
        await all_have([healthy, blind], NEW, seconds=10)


@on_virtual_clock
async def test_a_node_that_restarts_after_yielding_goes_on_yielding_until_it_can_read(tmp_path):
    async with readers(2, tmp_path) as (cluster, (healthy, stopped)):
        stopped.source.fail()
        healthy.source.push([vip(WEB, *NEW, 24)])
        await trio.sleep(15)
        await stopped.stop()
        blind = Node(2, Rig(), Registry())
        blind.source.fail()
        await cluster.boot(blind)
        await trio.sleep(15)
        healthy.source.push([vip(WEB, 23, 24)])
        await all_have([healthy, blind], {23: 1, 24: 1}, seconds=10)
        await healthy.stop()
        await trio.sleep(80)
        await all_have([blind], {23: 1, 24: 1})
        blind.source.push([vip(WEB, *OLD, 24)])
        await all_have([blind], {**OLD, 24: 1}, seconds=10)
        assert "unread/web" not in blind.runner.store.own()


@on_virtual_clock
async def test_the_old_reading_does_not_return_when_the_last_reader_dies():
    async with readers(3) as (_, (*blind, healthy)):
        for node in blind:
            node.source.fail()
        healthy.source.push([vip(WEB, *NEW)])
        await all_have(blind, NEW, seconds=10)
        await healthy.stop()
        await trio.sleep(80)
        await all_have(blind, NEW)


@on_virtual_clock
async def test_the_publishers_yield_to_a_node_that_had_delegated_to_them():
    async with readers(4) as (_, nodes):
        (healthy,) = [node for node in nodes if node.runner.controller.delegation.sources]
        for node in set(nodes) - {healthy}:
            node.source.fail()
        healthy.source.push([vip(WEB, *NEW)])
        await all_have(nodes, NEW, seconds=60)


@pytest.mark.parametrize("whose", ["VIP", "source"])
@on_virtual_clock
async def test_a_node_that_has_yielded_goes_on_checking(monkeypatch, whose):
    world, check = World(monkeypatch), CHECK if whose == "VIP" else None
    world.failing = {2}
    async with readers(2) as (_, (healthy, blind)):
        for node in (healthy, blind):
            node.configure(health={"web": SourceHealthConfig(check=CHECK if whose == "source" else "syn")})
            node.source.push([vip(WEB, 2, *OLD, check=check)])
        await trio.sleep(10)
        blind.source.fail()
        healthy.source.push([vip(WEB, 2, *NEW, check=check)])
        await trio.sleep(15)
        await all_have([healthy, blind], {2: 0, **NEW})
        await healthy.stop()
        world.failing = {22}
        await all_have([blind], {2: 1, 22: 0, 23: 1}, seconds=90)


@on_virtual_clock
async def test_later_readings_are_followed_too_unless_they_are_empty():
    async with readers(2) as (_, (healthy, blind)):
        claims = healthy.runner.parts.builder.claims
        blind.source.fail()
        for reading, kept in (
            ([], 3),
            ([vip(WEB, *NEW)], 2),
            ([], 2),
            ([vip(WEB, *NEW, weight=2)], 0),
            ([vip(WEB, *OLD)], 3),
            ([vip(WEB, *OLD, scheduler="sh")], 0),
            ([vip(API, *OLD)], 0),
        ):
            healthy.source.push(reading)
            await trio.sleep(10)
            assert sum(len(claim.vip.backends) for claim in claims.claims_by(blind.id)) == kept
            assert bool(await named(healthy)) == (not reading)


@on_virtual_clock
async def test_a_reader_that_publishes_nothing_is_not_named():
    async with readers(2) as (_, (healthy, other)):
        await other.runner.store.change_own({"unread/other": b"1 shared"})
        await trio.sleep(1)
        assert await named(healthy) == []


@asynccontextmanager
async def dead_agent(before, disks=None, kind="consul:"):
    """The second node, whose host is number 2, cannot read. The first reads what a test pushes."""
    async with readers(2, disks) as (cluster, (healthy, blind)):
        for node in (healthy, blind):
            node.source.name = kind
            node.source.push([vip(WEB, *before), vip(API, 31, 32, 33)])
        await trio.sleep(5)
        blind.source.fail()
        yield cluster, healthy, blind


@pytest.mark.parametrize(
    ("kind", "before", "newer", "used"),
    [
        pytest.param("consul:", [2], [], [2], id="its only server"),
        pytest.param("consul:", [2, 21, 22], [22], [2, 22], id="another host's is removed"),
        pytest.param("consul:", [2, 21], [22], [2, 22], id="another host's is replaced"),
        pytest.param("consul:", [2], [21], [21], id="a failover"),
        pytest.param("etcd:", [2, 21], [21], [21], id="a registry without agents"),
    ],
)
@on_virtual_clock
async def test_a_host_whose_agent_is_dead_keeps_its_own_servers_unless_they_are_replaced(kind, before, newer, used):
    async with dead_agent(before, kind=kind) as (_, healthy, blind):
        healthy.source.push([vip(WEB, *newer), vip(API, 31, 32, 33)])
        await trio.sleep(20)
        await all_have([healthy, blind], dict.fromkeys(used, 1))


@on_virtual_clock
async def test_it_also_keeps_them_across_its_own_restart(tmp_path):
    async with dead_agent([2, 21, 22], tmp_path) as (cluster, healthy, stopped):
        healthy.source.push([vip(WEB, 21, 22), vip(API, 31, 32, 33)])
        await trio.sleep(20)
        await stopped.stop()
        blind = Node(2, Rig(), Registry())
        blind.source.name = "consul:"
        blind.source.fail()
        await cluster.boot(blind)
        await trio.sleep(15)
        healthy.source.push([vip(WEB, 22), vip(API, 31, 32, 33)])
        await trio.sleep(15)
        await all_have([healthy, blind], {2: 1, 22: 1})
