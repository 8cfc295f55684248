"""The pass of a VIP's own check ends when its backend's host boots anew."""

import pytest
import trio

from pyminuteman import VIP, Backend, HealthCheck, VIPSettings
from pyminuteman.controller import loop
from pyminuteman.controller.backends.checks.reboots import Reboots, boot_entry
from pyminuteman.controller.backends.evidence.shared_results import Nodes
from tests.controller.virtual_cluster import HOST, open_cluster
from tests.support.controller.probing_host import WEB, backend, key
from tests.support.controller.watcher import FAILS, HTTP, PASSES, Watcher
from tests.support.messages import node_id
from tests.support.virtual_time import on_virtual_clock

SETTINGS = VIPSettings(check=HealthCheck("tcp", port=8008, interval_seconds=60))


@pytest.fixture
def boots(monkeypatch):
    """The boot id of each host."""
    ids = {number: f"first boot of {number}" for number in range(1, 4)}
    monkeypatch.setattr(loop, "boot_id_if_known", lambda: ids[HOST.get()])
    return ids


def in_use(node):
    (rows,) = node.runner.state.services.values()
    return {int(row.address.rpartition(".")[2]) for row in rows if row.weight}


async def start(cluster, directory, *backends, files=(2,), settings=SETTINGS):
    cluster.disks = directory
    web = VIP.tcp("11.0.0.1", 80, [Backend(f"10.0.0.{number}", 80) for number in backends], settings)
    nodes = [await cluster.start() for _ in range(3)]
    for number in files:
        nodes[number - 1].source.push([web])
    await trio.sleep(10)
    assert in_use(nodes[0]) == set(backends)
    return web, *nodes


async def power_cut(cluster, node):
    cluster.cut_off(node)
    cluster.silent = {node.number}
    await node.stop()
    await trio.sleep(20)


def hold_checks(cluster):
    """The port of each server is open, and its check hangs until the event is set."""
    answer, is_ready = cluster.answer, trio.Event()

    async def unready(check):
        if check.port == 8008 and check.address == "10.0.0.2":
            await is_ready.wait()
        await answer(check)

    cluster.answer = unready
    return is_ready


async def seen_in_use(node, seconds):
    seen = set()
    with trio.move_on_after(seconds):
        while True:
            seen |= in_use(node)
            await trio.sleep(0.05)
    return seen


@pytest.mark.parametrize("files", [(2,), (3,), (1, 2, 3)], ids=["its own host checks", "another one", "all"])
@on_virtual_clock
async def test_a_rebooted_hosts_backend_waits_for_a_new_pass(tmp_path, boots, files):
    async with open_cluster() as cluster:
        web, client, server, _ = await start(cluster, tmp_path, 2, 3, files=files)
        await power_cut(cluster, server)
        boots[2], is_ready = "second boot", hold_checks(cluster)
        cluster.silent = set()
        cluster.network.mend()
        assert await seen_in_use(client, 5) == {3}  # the host answers before its daemon does
        server = await cluster.start_again(server)
        server.source.push([web] if 2 in files else [])
        assert await seen_in_use(client, 10) == {3}
        is_ready.set()
        await trio.sleep(130)
        assert in_use(client) == {2, 3}


@pytest.mark.usefixtures("boots")
@on_virtual_clock
async def test_a_restart_of_the_daemon_alone_keeps_the_pass(tmp_path):
    async with open_cluster() as cluster:
        web, client, server, _ = await start(cluster, tmp_path, 2, 3)
        await power_cut(cluster, server)
        hold_checks(cluster)
        cluster.silent = set()
        cluster.network.mend()
        server = await cluster.start_again(server)
        server.source.push([web])
        assert 2 in await seen_in_use(client, 3)


@on_virtual_clock
async def test_the_last_backend_is_used_after_its_reboot(tmp_path, boots):
    async with open_cluster() as cluster:
        web, client, server, _ = await start(cluster, tmp_path, 2)
        await power_cut(cluster, server)
        boots[2] = "second boot"
        hold_checks(cluster)
        cluster.silent = set()
        cluster.network.mend()
        (await cluster.start_again(server)).source.push([web])
        for _ in range(50):
            await trio.sleep(0.1)
            assert in_use(client) == {2}


@on_virtual_clock
async def test_a_backend_that_nobody_checks_does_not_stay_out(tmp_path, boots):
    async with open_cluster() as cluster:
        _, client, server, checker = await start(cluster, tmp_path, 1, 2, files=(3,))
        await power_cut(cluster, checker)
        await power_cut(cluster, server)
        boots[2] = "second boot"
        cluster.silent = {3}
        cluster.network.mend()
        await cluster.start_again(server)
        await trio.sleep(10)
        assert in_use(client) == {1, 2}


@on_virtual_clock
async def test_a_pass_that_was_earned_after_the_reboot_counts(tmp_path, boots):
    settings = VIPSettings(check=HealthCheck("tcp", port=8008, interval_seconds=2, rise=3))
    async with open_cluster() as cluster:
        _, client, server, _ = await start(cluster, tmp_path, 2, 3, files=(1, 3), settings=settings)
        await power_cut(cluster, server)
        boots[2], cluster.silent = "second boot", set()
        cluster.network.mend()
        assert 2 in await seen_in_use(client, 15)
        await cluster.start_again(server)
        for _ in range(100):
            await trio.sleep(0.1)
            assert in_use(client) == {2, 3}


def test_a_backend_that_leaves_its_vip_no_longer_waits_for_a_pass():
    vip = VIP(WEB, (backend(1), backend(2)), VIPSettings(check=HTTP))
    host = Watcher(vip)
    host.checked({1: PASSES, 2: FAILS})
    reboots, nodes = Reboots(host.table, lambda _key: {}), Nodes(addresses={node_id(2): (key(2).address,)})
    for boot in "first boot", "second boot":
        reboots.follow({node_id(2): boot_entry(1, boot)}, nodes, host.steering.decision, host.now)
    assert reboots.waiting({}, {}, host.now) == [(WEB, key(2))]
    host.claim(vip.with_backends([backend(1)]))
    assert reboots.waiting({}, {}, host.now) == []
