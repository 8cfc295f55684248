"""An override that has ended stays ended, however long a host was away."""

import time

import trio

from pyminuteman.membership import MembershipConfig
from pyminuteman.vips.model import BackendKey
from tests.controller.kernel_rig import WEB, vip
from tests.controller.virtual_cluster import open_cluster
from tests.support.controller.cluster_steps import ANN, all_have, forget, hosts
from tests.support.virtual_time import on_virtual_clock

BLUE, GREEN = ((None, backend.key) for backend in vip(WEB, 8, 9).backends)
NAMED = None, BackendKey("app.test", 80)


def undrained(node):
    return node.events.counts.get("undrained", 0)


@on_virtual_clock
async def test_a_host_that_was_off_for_days_brings_back_only_what_still_holds(tmp_path, monkeypatch):
    async with open_cluster() as cluster:
        cluster.disks = tmp_path
        cluster.config = MembershipConfig(heartbeat_interval_seconds=2, clock_skew_max_seconds=30 * 86_400)
        one, away, leaving, dying = [await cluster.start() for _ in range(4)]
        await trio.sleep(5)
        for target in BLUE, GREEN, NAMED, one.id, leaving.id, dying.id:
            await one.commands.drain(target, **ANN)
        await one.commands.cut(BLUE, **ANN)
        await one.commands.set_weight(BLUE, 5, **ANN)
        await trio.sleep(5)
        await away.stop()
        await leaving.stop(leave=True)
        await dying.stop()
        await trio.sleep(30)
        await forget(one, "n4")
        for target in BLUE, NAMED, one.id:
            await one.commands.undrain(target, **ANN)
        await one.commands.clear_weight(BLUE, **ANN)
        await trio.sleep(5)
        # The date moves on in steps, so that each removal that a command causes is forgotten by the next day.
        for _ in range(2):
            monkeypatch.setattr(time, "time", lambda before=time.time: before() + 90_000)  # noqa: TID251 - the store's date
            one.runner.parts.clock = lambda before=one.runner.parts.clock: before() + 90_000
            one.runner.controller.orphans.deaths.wall_clock = one.runner.parts.clock
            await one.commands.drain(GREEN, **ANN)
            await trio.sleep(200)
        assert not one.runner.controller.overrides.undone
        assert not one.runner.store.metrics()["store_shared_tombstones"]
        before = undrained(one)
        back = await cluster.start_again(away)
        await trio.sleep(30)
        for node in one, back:
            assert node.runner.controller.overrides.drains.keys() == {GREEN}
            assert not node.runner.controller.overrides.weights
        assert undrained(one) == before


@on_virtual_clock
async def test_an_undrain_ends_a_drain_that_its_node_has_not_heard_of(tmp_path):
    async with hosts(2, tmp_path) as (cluster, nodes):
        cluster.cut_off(nodes[1])
        await nodes[0].commands.drain(GREEN, **ANN)
        await nodes[0].commands.set_weight(GREEN, 5, **ANN)
        await trio.sleep(1)
        await nodes[1].commands.undrain(GREEN, **ANN)
        await nodes[1].commands.clear_weight(GREEN, **ANN)
        await all_have(nodes[:1], {9: 0})
        cluster.network.mend()
        await all_have(nodes, {9: 1}, seconds=90)
