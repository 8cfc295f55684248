"""A drain or a weight of a container follows that container, and applies to another only at a fixed port."""

from contextlib import asynccontextmanager
from dataclasses import replace

import msgpack
import pytest
import trio

from pyminuteman.controller.operators import overrides
from pyminuteman.ipvs import ServiceKey
from pyminuteman.kv import Assign, SharedKey
from pyminuteman.node import waits
from pyminuteman.views.node import drains_view
from pyminuteman.views.places import places_of
from pyminuteman.views.targets import find_backend, find_drained
from pyminuteman.views.vips import backends_view
from pyminuteman.vips.choosing.containers import BoundKey
from pyminuteman.vips.claims import Claim, join
from pyminuteman.vips.model import VIP, Backend, BackendKey, ContainerKey, InvalidVIPError
from tests.controller.virtual_cluster import open_cluster
from tests.support.controller.cluster_steps import ANN
from tests.support.virtual_time import on_virtual_clock

HOST = "10.0.0.9"
WEB, OTHER = "11.0.0.1", "11.0.0.2"


def container(name, port, inside=80, **more):
    return Backend(HOST, port, container=ContainerKey(HOST, inside, name), **more)


def fixed(name, port, **more):
    return container(name, port, has_fixed_port=True, **more)


class Site:
    """The first node lists the backends, and the operator uses the second."""

    def __init__(self, nodes):
        self.nodes, self.commands, self.store = nodes, nodes[1].commands, nodes[1].runner.store

    async def run(self, *backends, other=()):
        self.nodes[0].source.push([VIP.tcp(WEB, 80, backends), VIP.tcp(OTHER, 80, other)])
        await trio.sleep(2)

    async def target(self, port, vip=""):
        return find_backend(f"{HOST}:{port}", vip, await self.nodes[1].status.observe())

    async def order(self, verb, port, *weight, vip=""):
        await getattr(self.commands, verb)(await self.target(port, vip), *weight, **ANN)
        await trio.sleep(2)

    def weights(self, address=WEB):
        """The ports in use, which must be the same in both kernels."""
        key = ServiceKey.tcp(address, 80)
        tables = [node.kernel.statistics(key)[key].destinations for node in self.nodes]
        first, second = ({row.port: row.weight for row in rows if row.weight} for rows in tables)
        assert first == second
        return first

    async def listed(self):
        view = drains_view(await self.nodes[1].status.observe())
        return sorted((row.container, row.backend, row.now_at) for row in view.drains), [
            row.container for row in view.unmatched
        ]

    def events(self):
        counts = self.nodes[0].events.counts
        return counts.get("drained", 0), counts.get("undrained", 0)


@asynccontextmanager
async def blue_and_green():
    async with open_cluster() as cluster:
        site = Site([await cluster.start(), await cluster.start()])
        await site.run(container("blue", 1), container("green", 2))
        yield site


@pytest.mark.parametrize("vip", ["", f"tcp://{WEB}:80"])
@pytest.mark.parametrize("verb", ["drain", "cut"])
@pytest.mark.parametrize("undone_at", [1, 3])
@on_virtual_clock
async def test_a_drain_follows_its_container_and_ends_by_either_address(verb, vip, undone_at):
    async with blue_and_green() as site:
        await site.order(verb, 1, vip=vip)
        await site.run(container("blue", 3), container("green", 1))
        assert site.weights() == {1: 1}
        assert await site.listed() == ([("blue", f"{HOST}:1", [f"{HOST}:3"])], [])
        seen = await site.nodes[0].status.observe()
        rows = list(next(iter(backends_view(seen).vips)).backends)
        assert [(row.container, row.drain is not None) for row in rows] == [("green", False), ("blue", True)]
        assert find_drained(await site.target(undone_at, vip), seen) in seen.drain_progress
        await site.order("undrain", undone_at, vip=vip)
        assert site.weights() == {1: 1, 3: 1}
        assert site.events() == (1, 1)


@on_virtual_clock
async def test_the_drain_of_a_removed_container_waits_for_that_container():
    async with blue_and_green() as site:
        await site.order("drain", 2)
        await site.run(container("blue", 2))
        assert site.weights() == {2: 1}
        assert await site.listed() == ([("green", f"{HOST}:2", [])], ["green"])
        await site.run(container("blue", 3))
        await site.order("undrain", 2)
        assert await site.listed() == ([], [])


@on_virtual_clock
async def test_two_containers_that_were_drained_at_one_port_keep_their_drains():
    async with blue_and_green() as site:
        await site.order("drain", 1)
        await site.run(container("blue", 3), container("green", 1), container("red", 4))
        await site.order("drain", 1)
        assert site.weights() == {4: 1}
        await site.order("undrain", 1)
        assert site.weights() == {1: 1, 4: 1}
        assert site.events() == (2, 1)
        await site.order("undrain", 3)
        assert site.weights() == {1: 1, 3: 1, 4: 1}
        assert not site.nodes[0].runner.controller.overrides.malformed


@on_virtual_clock
async def test_a_drain_at_the_new_port_replaces_the_first():
    async with blue_and_green() as site:
        await site.order("drain", 1)
        await site.run(container("blue", 3), container("green", 2))
        await site.order("drain", 3)
        assert await site.listed() == ([("blue", f"{HOST}:3", [f"{HOST}:3"])], [])
        assert site.events() == (2, 0)


@on_virtual_clock
async def test_a_weight_follows_its_container_but_waits_until_that_is_ready():
    async with blue_and_green() as site:
        await site.order("set_weight", 1, 5)
        await site.run(container("blue", 3, weight=0, is_unready=True), container("green", 1))
        assert site.weights() == {1: 1}
        await site.run(container("blue", 3, weight=0), container("green", 1))
        await site.order("set_weight", 1, 2)
        assert site.weights() == {1: 2, 3: 5}
        await site.order("set_weight", 3, 7)
        await site.order("clear_weight", 1)
        assert site.weights() == {1: 1, 3: 7}


@on_virtual_clock
async def test_a_drain_covers_all_that_has_its_address_and_no_other_port_of_the_container():
    async with blue_and_green() as site:
        await site.run(container("blue", 1), container("blue", 5, inside=443), other=[container("dns", 1, inside=53)])
        await site.order("drain", 1)
        await site.run(container("blue", 3), container("blue", 1, inside=443), other=[container("dns", 4, inside=53)])
        assert (site.weights(), site.weights(OTHER)) == ({1: 1}, {})
        await site.run(container("blue", 3), other=[Backend(HOST, port) for port in (1, 3, 6)])
        assert site.weights(OTHER) == {6: 1}, "a file may list a container's port"


@on_virtual_clock
async def test_a_stored_drain_without_a_container_stays_with_its_address():
    async with blue_and_green() as site:
        await site.commands.drain((None, BackendKey(HOST, 1)), **ANN)
        await site.run(container("blue", 3), container("green", 1))
        assert site.weights() == {3: 1}
        await site.order("undrain", 1)
        assert site.weights() == {1: 1, 3: 1}


@on_virtual_clock
async def test_an_undo_record_that_names_no_container_ends_the_drain_at_its_address():
    async with blue_and_green() as site:
        await site.order("drain", 1)
        key = SharedKey.register(f"drain/backend/{HOST}/1/*")
        _, at, _, _, target, _ = msgpack.unpackb(site.store.read(key))
        assert target[:3] == [None, HOST, 1]
        await site.store.update(key, Assign(msgpack.packb(["bob", at + 1, "", None, target[:3], 1, True])))
        await trio.sleep(2)
        assert site.weights() == {1: 1, 2: 1}
        assert site.events() == (1, 1)


@pytest.mark.parametrize("named", [[5, 80, "a"], ["host", 80, "a"], [HOST, 0, "a"], [HOST, 80, "a\n"], [HOST, 80], 5])
def test_an_override_with_a_malformed_container_is_ignored(named):
    value = msgpack.packb(["ann", 1.0, "", None, [None, HOST, 1, [named]], 1])
    assert overrides.read_overrides({SharedKey.register(f"drain/backend/{HOST}/1/*"): value}).malformed == 1


def test_a_container_needs_a_name_but_no_host():
    assert ContainerKey("", 80, "blue") != BackendKey("", 80)
    with pytest.raises(InvalidVIPError):
        ContainerKey(HOST, 80, "")


def test_a_copy_without_the_container_is_no_conflict():
    named = VIP.tcp(WEB, 80, [fixed("blue", 1)])
    bare = named.with_backends([replace(named.backends[0], container=None, has_fixed_port=False)])
    for first, second in (named, bare), (bare, named):
        assert join([Claim(first, node="a"), Claim(second, node="b")]) == (named, ())


@on_virtual_clock
async def test_the_wait_after_a_deploy_checks_the_container_that_has_taken_the_place(monkeypatch):
    checked = []

    async def note(_runner, observation, target):
        checked.extend(backend.container.name for _, backend in places_of(observation, target))

    monkeypatch.setattr(waits, "_why_not_checked", note)
    async with open_cluster() as cluster:
        site = Site([await cluster.start(), await cluster.start()])
        await site.run(container("v1", 1))
        await site.order("drain", 1)
        asked = waits.Waits(site.nodes[1].runner, site.nodes[1].status, site.commands)
        for backends in [container("v1", 2), container("other", 1)], [container("v2", 1)]:
            await site.run(*backends)
            await asked.why_not_checked(f"{HOST}:1", "")
        assert checked == ["v1", "v2"]


@pytest.mark.parametrize("vip", ["", f"tcp://{WEB}:80"])
@on_virtual_clock
async def test_the_drain_of_a_fixed_port_covers_each_next_container_until_one_undrain(vip):
    async with blue_and_green() as site:
        await site.run(fixed("v1", 1), fixed("green", 2))
        await site.order("drain", 1, vip=vip)
        for name in "v2", "v3":
            await site.run(fixed("green", 2))
            await site.run(fixed(name, 1), fixed("green", 2))
            assert site.weights() == {2: 1}
            assert await site.listed() == ([(name, f"{HOST}:1", [f"{HOST}:1"])], [])
            await site.order("drain", 1, vip=vip)
        assert site.events() == (3, 0)
        await site.run(fixed("v1", 1), fixed("green", 2))
        await site.order("undrain", 1, vip=vip)
        assert (site.weights(), await site.listed()) == ({1: 1, 2: 1}, ([], []))


@on_virtual_clock
async def test_the_weight_of_a_fixed_port_waits_until_the_next_container_is_ready():
    async with blue_and_green() as site:
        await site.run(fixed("v1", 1))
        await site.order("set_weight", 1, 5)
        await site.run(fixed("v2", 1, weight=0, is_unready=True), fixed("green", 2))
        assert site.weights() == {2: 1}
        await site.run(fixed("v2", 1), fixed("v1", 3))
        assert site.weights() == {1: 5, 3: 5}
        await site.order("set_weight", 3, 7)
        assert site.weights() == {1: 5, 3: 7}, "the container and its former port now have a weight each"
        await site.order("set_weight", 3, 8)
        await site.order("clear_weight", 1)
        assert site.weights() == {1: 1, 3: 8}
        await site.run(fixed("v1", 4), fixed("v2", 3), fixed("green", 2))
        await site.order("set_weight", 3, 2)
        assert site.weights() == {2: 1, 3: 2, 4: 8}, "a later weight of the port leaves that of its former container"


@on_virtual_clock
async def test_a_fixed_port_is_drained_and_undrained_at_each_address_of_its_container():
    async with blue_and_green() as site:

        async def deploy(name):
            await site.run(fixed(name, 1), other=[replace(fixed(name, 1), address="10.0.0.8")])

        await deploy("v1")
        await site.order("drain", 1)
        await deploy("v2")
        assert (site.weights(), site.weights(OTHER)) == ({}, {})
        await site.commands.undrain(find_backend("10.0.0.8:1", "", await site.nodes[1].status.observe()), **ANN)
        await trio.sleep(2)
        assert (site.weights(), site.weights(OTHER)) == ({1: 1}, {1: 1})


@on_virtual_clock
async def test_a_drain_that_the_last_release_gave_at_a_fixed_port_stays_with_its_container():
    async with blue_and_green() as site:
        await site.commands.drain((None, BoundKey(HOST, 1, frozenset({fixed("v1", 1).container}))), **ANN)
        await site.run(fixed("v2", 1), fixed("v1", 3))
        assert site.weights() == {1: 1}
