"""While the store's server fails, a node makes the checks that it otherwise leaves to the backends' hosts."""

import pytest
import trio

from pyminuteman.controller.status.reader import StatusReader
from pyminuteman.health.checks import HTTPCheck, _TurnedAway
from pyminuteman.health.options import SourceHealthConfig
from pyminuteman.membership import MembershipConfig
from pyminuteman.views.problems.checks import of_store_outage
from tests.controller.kernel_rig import WEB, vip
from tests.controller.virtual_cluster import HOST, open_cluster
from tests.support.controller.cluster_steps import all_have
from tests.support.controller.failing_store import CHECK, World
from tests.support.forwarding import also_with_route, method_of
from tests.support.virtual_time import on_virtual_clock


async def misses_results(node):
    return any(of_store_outage(await StatusReader(runner=node.runner, cluster="c", engine="etcd", zone="z").observe()))


@also_with_route
@pytest.mark.parametrize("whose", ["VIP", "source"])
@on_virtual_clock
async def test_roles_are_followed_during_an_outage_and_no_old_result_returns(monkeypatch, whose, forward: str):
    world = World(monkeypatch)
    async with open_cluster() as cluster:
        cluster.config = MembershipConfig(heartbeat_interval_seconds=2)
        one, two, client = [await cluster.start() for _ in range(3)]
        for node in (one, two):
            node.configure(health={"web": SourceHealthConfig(check=CHECK if whose == "source" else "syn")})
            node.source.push([vip(WEB, 1, 2, check=CHECK if whose == "VIP" else None, forward=method_of(forward))])
        await trio.sleep(10)
        world.problem, world.firewalled = "etcd cannot be reached", {1}
        await trio.sleep(20)
        await all_have([one, two], {1: 1, 2: 1})
        assert [await misses_results(node) for node in (one, client)] == [False, True]
        world.firewalled = set()
        for world.failing, weights in (({1}, {1: 0, 2: 1}), ({2}, {1: 1, 2: 0})):
            await all_have([one, two], weights, seconds=20)
        world.problem = ""
        for _ in range(160):
            await trio.sleep(0.5)
            assert one.kernel.weights() == two.kernel.weights() == weights
        await all_have([client], weights)
        world.checks.clear()
        await trio.sleep(10)
        assert world.checks.keys() == {(1, 1), (2, 2)}


@on_virtual_clock
async def test_a_page_that_only_its_own_host_may_read_takes_no_backend_out(monkeypatch):
    async def answer(check):
        await trio.lowlevel.checkpoint()
        if check.address != f"10.0.0.{HOST.get()}":
            raise _TurnedAway("forbidden")

    world = World(monkeypatch)
    monkeypatch.setattr(HTTPCheck, "run", answer)
    async with open_cluster() as cluster:
        cluster.config = MembershipConfig(heartbeat_interval_seconds=2)
        nodes = [await cluster.start() for _ in range(2)]
        for node in nodes:
            node.source.push([vip(WEB, 1, 2, check=CHECK)])
        await trio.sleep(30)
        world.problem = "etcd cannot be reached"
        await trio.sleep(15)
        await all_have(nodes, {1: 1, 2: 1})
