"""At a cap of the store's entries, what has worked goes on working."""

import pytest
import trio

from pyminuteman import VIP, Backend
from pyminuteman.controller.operators.drain_reports import OVERFLOW
from pyminuteman.controller.status.reader import drain_progress
from pyminuteman.kv import StoreLimits
from pyminuteman.vips.model import BackendKey
from tests.controller.fleet import complaints
from tests.controller.kernel_rig import API, vip
from tests.controller.virtual_cluster import open_cluster
from tests.support.controller.cluster_steps import ANN, all_have
from tests.support.virtual_time import on_virtual_clock

CROWD = [VIP.tcp("11.0.0.1", port, [Backend(f"10.0.1.{host}", 80) for host in range(1, 5)]) for port in range(1000, 1060)]


@pytest.mark.parametrize("cap", ["own_keys_max", "entries_max"])
@on_virtual_clock
async def test_deploys_and_drains_work_at_the_cap(cap):
    async with open_cluster() as cluster:
        nodes = full, _ = [await cluster.start(limits=StoreLimits(**{cap: 200})) for _ in range(2)]
        full.source.push([vip(API, 11, 12)])
        await all_have(nodes, {11: 1, 12: 1}, API)
        for hosts in ((11, 12), (13, 14), (13, 14, 15, 16), (16,), (), (17, 18)):
            full.source.push([*CROWD, vip(API, *hosts)] if hosts else CROWD)
            await trio.sleep(1)
            await all_have(nodes, dict.fromkeys(hosts, 1) or None, API)
        assert any("the limit is 200" in text for text in await complaints(full))
        target = None, BackendKey("10.0.0.17", 80)
        await full.commands.drain(target, **ANN)
        await trio.sleep(3)
        assert not drain_progress(full.runner)[target].unknown
        full.source.push(CROWD[:10])
        await trio.sleep(1)
        assert not full.runner.publisher.unpublished


@pytest.mark.parametrize("cap", ["own_keys_max", "entries_max"])
@on_virtual_clock
async def test_drains_and_a_rolling_deploy_work_on_a_node_without_a_reserve(cap, monkeypatch):
    async with open_cluster() as cluster:
        nodes = full, other = [await cluster.start(limits=StoreLimits(**{cap: 200})) for _ in range(2)]
        full.source.push([vip(API, 11, 12)])
        await all_have(nodes, {11: 1, 12: 1}, API)
        with monkeypatch.context() as older_release:
            older_release.setattr("pyminuteman.controller.claims.room._RESERVE_MAX", 0)
            full.source.push([*CROWD, vip(API, 11, 12)])
            await trio.sleep(1)
        working = set(full.runner.state.resolutions)
        for old in (11, 12, 13):
            await other.commands.drain((None, BackendKey(f"10.0.0.{old}", 80)), **ANN)
            await trio.sleep(3)
            assert not any(progress.unknown for node in nodes for progress in drain_progress(node.runner).values())
            for hosts in ((old + 1,), (old + 1, old + 2)):
                full.source.push([*CROWD, vip(API, *hosts)])
                await all_have(nodes, dict.fromkeys(hosts, 1), API)
        assert full.runner.state.resolutions.keys() == working
        assert other.runner.store.shared(f"{OVERFLOW}{full.id}")
        full.source.push([vip(API, 14, 15)])
        await trio.sleep(3)
        assert not other.runner.store.shared(f"{OVERFLOW}{full.id}")


@on_virtual_clock
async def test_the_stall_that_a_node_is_allowed_follows_the_size_of_its_sources(monkeypatch):
    allowed = []
    monkeypatch.setattr("pyminuteman.controller.loop.allow_stalls", lambda _, seconds: allowed.append(seconds))
    async with open_cluster() as cluster:
        node = await cluster.start()
        for vips, listed in ((CROWD, 300), ([], 0)):
            node.source.push(vips)
            await trio.sleep(1)
            assert allowed[-1] == listed / 4000
