"""Drains and weights that were undone take neither the room nor the time of later ones."""

import pytest
import trio

from pyminuteman.controller.node_api import NotNow
from pyminuteman.controller.operators import overrides
from pyminuteman.kv import StoreLimits
from pyminuteman.vips.choosing.containers import BoundKey
from pyminuteman.vips.model import BackendKey, ContainerKey
from tests.controller.fleet import complaints
from tests.controller.virtual_cluster import open_cluster
from tests.support.controller.cluster_steps import ANN
from tests.support.etcd import needs_etcd
from tests.support.etcd_stores import etcd_nodes
from tests.support.virtual_time import on_virtual_clock

LIMITS = StoreLimits(shared_keys_max=10)


def server(number):
    return None, BackendKey("10.0.0.9", 1000 + number)


def container(number):
    return None, BoundKey("10.0.0.9", 1000 + number, frozenset({ContainerKey("10.0.0.9", 80, f"web-{number}")}))


async def deploy(node, targets):
    for target in targets:
        await node.commands.drain(target, **ANN)
        await node.commands.set_weight(target, 5, **ANN)
        await node.commands.clear_weight(target, **ANN)
        await node.commands.undrain(target, **ANN)


@on_virtual_clock
async def test_undone_drains_leave_room_and_stay_undone_for_a_host_that_was_off(tmp_path):
    async with open_cluster() as cluster:
        cluster.disks = tmp_path
        one, away = [await cluster.start(limits=LIMITS) for _ in range(2)]
        await one.commands.drain(server(0), **ANN)
        await trio.sleep(2)
        await away.stop()
        await deploy(one, map(server, range(30)))
        await one.commands.drain(one.id, **ANN)
        assert not [text for text in await complaints(one) if "shared values" in text]
        await one.stop()
        nodes = [await cluster.start_again(node) for node in (away, one)]
        await trio.sleep(15)
        assert [list(node.runner.controller.overrides.drains) for node in nodes] == [[one.id]] * 2


@needs_etcd
@pytest.mark.servers
@pytest.mark.trio
async def test_undone_drains_leave_room_in_etcd():
    async with etcd_nodes(limits=LIMITS) as nodes:
        store = await nodes.add()
        for number in range(15):
            for write in overrides.drain, overrides.undrain:
                await overrides.make_room(store, overrides.read_overrides(store.shared()).undone)
                await write(store, server(number), at=number, **ANN)
        found = overrides.read_overrides(store.shared())
        assert not found.drains
        assert sorted(undo.at for _, undo in found.undone.values()) == list(range(8, 15))


@on_virtual_clock
async def test_the_status_names_a_cap_that_drains_in_force_have_nearly_filled():
    async with open_cluster() as cluster:
        node = await cluster.start(limits=LIMITS)
        for number in range(10):
            await node.commands.drain(server(number), **ANN)
            assert bool(await complaints(node)) == (number >= 8)
        with pytest.raises(NotNow, match="raise shared_keys_max"):
            await node.commands.drain(node.id, **ANN)
        (text,) = await complaints(node)
        assert "holds 10 shared values" in text
        assert "store.limits.shared_keys_max" in text
        for number in range(10):
            await node.commands.undrain(server(number), **ANN)
        await node.commands.drain(node.id, **ANN)
        assert not await complaints(node)


@pytest.mark.parametrize("target", [server, container])
@on_virtual_clock
async def test_a_drain_decodes_no_records_of_other_backends(monkeypatch, target):
    decoded, decode = [], overrides._read
    monkeypatch.setattr(overrides, "_read", lambda value: decoded.append(value) or decode(value))
    async with open_cluster() as cluster:
        node = await cluster.start()
        await deploy(node, map(target, range(10)))
        await trio.sleep(1)
        decoded.clear()
        looked_at, is_override = [], overrides._is_override
        monkeypatch.setattr(overrides, "_is_override", lambda key: looked_at.append(key) or is_override(key))
        await deploy(node, [target(10)])
        await trio.sleep(1)
        assert {decode(value).target for value in decoded} == {target(10)}
        assert set(looked_at) == {overrides.drain_key(target(10)), overrides.weight_key(target(10))}
