"""What reaches the kernels of a small cluster when operators act, hosts die and sources fail."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
import trio

from pyminuteman.controller.claims.sources import PublishOptions
from pyminuteman.controller.node_api import NoSuchThing, NotNow
from pyminuteman.controller.status.reader import default_checks, drain_progress
from pyminuteman.health.options import SourceHealthConfig
from pyminuteman.ipvs import Destination, ServiceKey
from pyminuteman.kv import StoreLimits
from pyminuteman.membership import MemberStatus
from pyminuteman.sources.base import SourceState, SourceStatus
from pyminuteman.sources.push import PushSource
from pyminuteman.vips.model import BackendKey, VIPKey
from tests.controller.kernel_rig import API, WEB, Rig, reconciling, vip
from tests.controller.virtual_cluster import Cluster, Node, open_cluster
from tests.support.controller.cluster_steps import ANN, all_have
from tests.support.forwarding import MASQUERADE, also_routed_in_ci, method_of
from tests.support.virtual_time import on_virtual_clock, running
from tests.support.waiting import until_async

SECOND, ROW = (None, BackendKey("10.0.0.2", 80)), Destination("10.0.0.2", 80)


@asynccontextmanager
async def two_nodes(forward: str = MASQUERADE) -> AsyncIterator[tuple[Cluster, Node, Node]]:
    """The first claims a VIP with a backend on each of the two hosts."""
    async with open_cluster() as cluster:
        one, two = await cluster.start(), await cluster.start()
        one.source.push([vip(WEB, 1, 2, forward=method_of(forward))])
        await all_have([one, two], {1: 1, 2: 1})
        yield cluster, one, two


@on_virtual_clock
async def test_drains_and_weights_are_applied_and_undone_on_every_node() -> None:
    async with two_nodes() as (_, one, two):
        api = one.commands
        for command, weights in (
            (lambda: api.set_weight(SECOND, 7, **ANN), {1: 1, 2: 7}),
            (lambda: api.drain(SECOND, **ANN), {1: 1, 2: 0}),
            (lambda: api.undrain(SECOND, **ANN), {1: 1, 2: 7}),
            (lambda: api.clear_weight(SECOND, **ANN), {1: 1, 2: 1}),
            (lambda: api.drain(one.id, **ANN), {1: 0, 2: 1}),
            (lambda: api.undrain(one.id, **ANN), {1: 1, 2: 1}),
        ):
            await command()
            await all_have([one, two], weights)
        assert [two.events.counts[kind] for kind in ("drained", "undrained", "weight")] == [2, 2, 2]
        assert len(two.runner.controller.overrides.undone) == 3


@on_virtual_clock
async def test_a_drain_of_one_vip_leaves_the_backend_in_the_others() -> None:
    async with two_nodes() as (_, one, two):
        one.source.push([vip(WEB, 1, 2), vip(API, 1, 2)])
        for key, other in ((WEB, {1: 1, 2: 1}), (API, {1: 1, 2: 0})):
            await two.commands.drain((VIPKey.tcp(key.address, 80), SECOND[1]), **ANN)
            await all_have([one, two], {1: 1, 2: 0})
            await all_have([one, two], other, API)


@on_virtual_clock
async def test_a_drain_is_finished_when_no_node_has_a_connection_left() -> None:
    async with two_nodes() as (_, one, two):
        two.kernel.connect(WEB, ROW, active=1)
        await one.commands.drain(SECOND, **ANN)
        await trio.sleep(3)
        progress = drain_progress(one.runner)[SECOND]
        assert (progress.connected, progress.unknown) == ({two.id}, set())
        two.kernel.connect(WEB, ROW, active=0, inactive=3)
        await until_async(lambda: not drain_progress(one.runner)[SECOND].connected, seconds=2)
        assert not drain_progress(one.runner)[SECOND].unknown


@on_virtual_clock
async def test_a_drain_does_not_look_finished_while_the_statistics_cannot_be_read() -> None:
    async with two_nodes() as (_, one, two):
        two.kernel.connect(WEB, ROW, active=1)
        two.kernel.denied = True
        await one.commands.drain(SECOND, **ANN)
        await trio.sleep(3)
        assert drain_progress(one.runner)[SECOND].unknown == {two.id}
        two.kernel.denied = False
        await until_async(lambda: drain_progress(one.runner)[SECOND].connected == {two.id}, seconds=2)


@on_virtual_clock
async def test_a_drain_waits_for_connections_in_other_namespaces() -> None:
    async with open_cluster() as cluster:
        node, inner = await cluster.start(rig=Rig(drain_seconds=9)), Rig()
        node.source.push([vip(WEB, 1, 2)])
        await all_have([node], {1: 1, 2: 1})
        inner.reconciler.name = "inner"
        node.runner.admit(inner.reconciler)
        async with running(inner.reconciler.run):
            await inner.reconciler.caught_up()
            assert (inner.kernel.weights(), inner.reconciler.options.drain_seconds) == ({1: 1, 2: 1}, 9)
            inner.kernel.connect(WEB, ROW, active=1)
            await node.commands.drain(SECOND, **ANN)
            await trio.sleep(3)
            assert (inner.kernel.weights(), drain_progress(node.runner)[SECOND].connected) == ({1: 1, 2: 0}, {node.id})
            node.runner.dismiss(inner.reconciler)
            await until_async(lambda: not drain_progress(node.runner)[SECOND].connected, seconds=2)


@also_routed_in_ci
@on_virtual_clock
async def test_the_backend_of_a_dead_host_gets_weight_0_and_is_then_removed_and_can_return(forward: str) -> None:
    async with open_cluster() as cluster:
        one, two, three = [await cluster.start() for _ in range(3)]
        one.source.push([vip(WEB, 1, 2, 3, forward=method_of(forward))])
        await all_have([one, two, three], {1: 1, 2: 1, 3: 1})
        one.kernel.connect(WEB, ROW, active=1)
        cluster.cut_off(two)
        cluster.silent.add(2)
        await all_have([one, three], {1: 1, 2: 0, 3: 1})
        await all_have([one, three], {1: 1, 3: 1}, seconds=15)
        cluster.network.mend()
        cluster.silent.clear()
        await all_have([one, two, three], {1: 1, 2: 1, 3: 1}, seconds=60)


@on_virtual_clock
async def test_only_a_member_that_is_down_can_be_forgotten_and_no_drain_waits_for_it() -> None:
    async with open_cluster() as cluster:
        one, two, three = [await cluster.start() for _ in range(3)]
        await until_async(lambda: len(one.runner.controller.members()) == 2)
        for alive in (one, two):
            with pytest.raises(NotNow):
                await one.commands.forget(alive.id, by="ann")
        cluster.cut_off(two)
        cluster.silent.add(2)
        await until_async(lambda: one.runner.controller.members()[two.id].status is MemberStatus.DOWN)
        await one.commands.drain(two.id, **ANN)
        await until_async(
            lambda: two.id in three.runner.controller.overrides.drains and not drain_progress(three.runner)[two.id].unknown
        )
        await one.commands.forget(two.id, by="ann")
        await until_async(
            lambda: set(three.runner.controller.members()) == {one.id} and not three.runner.controller.overrides.drains
        )
        cluster.network.mend()
        await until_async(lambda: two.id in three.runner.controller.members() and not three.runner.store.shared("forgotten/"))


@also_routed_in_ci
@on_virtual_clock
async def test_a_host_checks_its_own_backend_whoever_claims_it_and_all_nodes_follow(forward: str) -> None:
    async with two_nodes(forward) as (cluster, one, two):
        two.configure(policy=SourceHealthConfig())
        await until_async(lambda: [health.has_passed for health in default_checks(two.runner).values()] == [True])
        assert list(default_checks(two.runner)) == [SECOND[1]]
        cluster.refusing.add(2)
        await all_have([one, two], {1: 1, 2: 0})
        assert (await one.status.observe()).finding_of(vip(WEB).key, SECOND[1]).node == two.id
        cluster.refusing.clear()
        await all_have([one, two], {1: 1, 2: 1}, seconds=20)
        two.configure(policy=SourceHealthConfig(check=""))
        await until_async(lambda: not default_checks(two.runner), seconds=5)


@also_routed_in_ci
@on_virtual_clock
async def test_a_backend_on_a_host_without_a_daemon_is_checked_by_its_claimant(forward: str) -> None:
    async with two_nodes(forward) as (cluster, one, two):
        one.configure(health={"web": SourceHealthConfig()})
        one.source.push([vip(WEB, 1, 2, 9, forward=method_of(forward))])
        cluster.refusing.add(9)
        await all_have([one, two], {1: 1, 2: 1, 9: 0})
        assert {key.address for key in default_checks(one.runner)} == {"10.0.0.1", "10.0.0.9"}


@on_virtual_clock
async def test_a_reload_starts_new_sources_and_withdraws_the_claims_of_removed_ones() -> None:
    async with two_nodes() as (_, one, two):
        other = PushSource()
        other.push([vip(API, 1, 2, 3)])
        reader = one.reader("api", other)
        one.configure(runners=[*one.sources.runners, reader], options=dict.fromkeys(("web", "api"), PublishOptions()))
        await all_have([one, two], {1: 1, 2: 1, 3: 1}, API)
        assert one.kernel.weights() == {1: 1, 2: 1}
        removed = one.sources.runners[0]
        one.configure(runners=[reader])
        await all_have([one, two], None)
        assert one.source.push([])
        await trio.sleep(1)
        assert removed.state.vips, "it is not read any more"


@on_virtual_clock
async def test_a_source_that_is_not_published_reaches_only_its_own_kernel() -> None:
    async with two_nodes() as (_, one, two):
        two.configure(options={"web": PublishOptions("none")})
        two.source.push([vip(API, 2)])
        await all_have([two], {2: 1}, API)
        await trio.sleep(2)
        assert one.kernel.weights(API) is None
        two.configure(options={"web": PublishOptions("all")})
        await all_have([one, two], {2: 1}, API)


@on_virtual_clock
async def test_a_push_is_in_the_kernel_when_the_wait_for_it_ends() -> None:
    async with open_cluster() as cluster:
        node = await cluster.start(rig=Rig(host=True, exclude=("11.9.0.0/16",)))
        outside, excluded = ServiceKey.tcp("12.0.0.1", 80), ServiceKey.tcp("11.9.0.1", 80)
        with pytest.raises(NoSuchThing):
            node.commands.push("other", SourceState())
        state = SourceState.of([vip(WEB, 1), vip(outside, 1), vip(excluded, 1)])
        assert node.commands.push("web", state)
        await until_async(lambda: node.runner.runners[0].state == state)
        await node.runner.wait_applied()
        assert (node.kernel.weights(), node.rig.host.addresses) == ({1: 1}, {WEB.address})
        assert (await node.status.observe()).unmanaged == (str(outside),)


@on_virtual_clock
async def test_an_operator_confirms_a_loss_by_its_identity_and_can_ask_for_a_repair() -> None:
    async with open_cluster() as cluster:
        node = await cluster.start(rig=Rig(guards_orders=True))
        node.source.push([vip(WEB, 1, 2, 3)])
        await all_have([node], {1: 1, 2: 1, 3: 1})
        node.source.push([vip(WEB, 1)])
        await until_async(lambda: node.rig.reconciler.status.held)
        identity = node.rig.reconciler.status.held.identity
        for wrong in (("", "other"), ("other", identity)):
            with pytest.raises(NotNow):
                await node.commands.confirm(*wrong)
        await node.commands.confirm("", identity)
        await all_have([node], {1: 1})
        node.kernel.services.clear()
        node.runner.resync()
        await all_have([node], {1: 1})


class LateSource:
    """A source that has no state until the test pushes one to ``feed``."""

    name = "late:"

    def __init__(self) -> None:
        self.status, self.feed = SourceStatus(), PushSource()
        self.states = self.feed.states


@pytest.mark.parametrize(("event", "ready_at"), [("state", 3), ("failure", 3), ("nothing", 10)])
@on_virtual_clock
async def test_the_first_sync_waits_until_the_source_answers_or_fails_but_not_for_ever(event: str, ready_at: int) -> None:
    async with open_cluster() as cluster:
        node = await cluster.start(source := LateSource(), wait=False)
        await trio.sleep(3)
        assert not node.rig.synced_at
        if event == "state":
            source.feed.push([vip(WEB, 1)])
        elif event == "failure":
            source.status.failed(trio.current_time(), "no route")
        await node.runner.ready.wait()
        assert ready_at <= node.rig.synced_at[0] <= trio.current_time() <= ready_at + 2
        assert node.kernel.weights() == ({1: 1} if event == "state" else None)


@on_virtual_clock
async def test_services_from_before_a_restart_stay_until_the_source_turns_out_to_be_empty() -> None:
    async with reconciling() as before:
        await before.apply(vip(WEB, 1))
    async with open_cluster() as cluster:
        node = await cluster.start(source := LateSource(), Rig(before.kernel, before.ledger, max_loss_percent=100))
        node.runner.publish()
        await trio.sleep(5)
        assert node.kernel.weights() == {1: 1}
        source.feed.push([])
        await all_have([node], None)


@also_routed_in_ci
@on_virtual_clock
async def test_a_backend_that_was_out_before_a_restart_stays_out_until_it_answers(forward: str) -> None:
    first, second = vip(WEB, 1, 2, forward=method_of(forward)).backends
    async with reconciling() as before:
        await before.apply(replace(vip(WEB, forward=method_of(forward)), backends=(first, replace(second, weight=0))))
    async with open_cluster() as cluster:
        (await cluster.start()).source.push([vip(WEB, 1, 2, forward=method_of(forward))])
        await all_have(cluster.nodes, {1: 1, 2: 1})
        cluster.refusing.add(2)
        node = await cluster.start(rig=Rig(before.kernel, before.ledger))
        await trio.sleep(3)
        assert node.kernel.weights() == {1: 1, 2: 0}
        cluster.refusing.clear()
        await all_have([node], {1: 1, 2: 1}, seconds=30)


@on_virtual_clock
async def test_a_full_store_keeps_what_it_has_and_takes_the_rest_when_there_is_room() -> None:
    async with open_cluster() as cluster:
        node = await cluster.start(rig=Rig(max_loss_percent=100), limits=StoreLimits(own_keys_max=9))
        hosts = range(1, 6)
        node.source.push([vip(API, *hosts)])
        await all_have([node], dict.fromkeys(hosts, 1), API)
        for weight in (2, 3):
            node.source.push([vip(WEB, *hosts), vip(API, *hosts, weight=weight)])
            await all_have([node], dict.fromkeys(hosts, weight), API)
            assert (node.kernel.weights(), len(node.runner.publisher.unpublished)) == ({1: 1}, 1)
        assert node.events.counts["refused"] == 1
        node.source.push([vip(WEB, *hosts)])
        await all_have([node], dict.fromkeys(hosts, 1))
        await all_have([node], None, API)
        assert not node.runner.publisher.unpublished
