"""A backend whose removal is held back is treated like any other, and its health does not end the hold."""

from dataclasses import replace

import pytest
import trio

from pyminuteman.controller.kernel.ledger import Ledger
from pyminuteman.ipvs import ServiceKey
from pyminuteman.vips.model import VIP, Backend, VIPKey, VIPSettings
from tests.controller.kernel_rig import WEB, Rig, vip
from tests.controller.virtual_cluster import open_cluster
from tests.support.controller.removals import FOUR, Registry, confirm, listed, meet_refusal, read, say
from tests.support.virtual_time import on_virtual_clock


@pytest.mark.parametrize("left", [[vip(WEB, 11)], []], ids=["scaled down", "an empty answer"])
@on_virtual_clock
async def test_a_held_backend_that_refuses_is_passed_over_and_returns_when_it_answers(left) -> None:
    async with open_cluster() as cluster:
        nodes = reader, _ = [await cluster.start(read(Registry())), await cluster.start()]
        await say(reader, vip(WEB, *FOUR))
        await say(reader, *left)
        assert [node.kernel.weights() for node in nodes] == [FOUR, FOUR]
        identity = reader.rig.reconciler.status.held.identity

        cluster.refusing |= {12, 13, 14}
        for node in nodes:
            for number in cluster.refusing:
                await meet_refusal(node, number)
        await trio.sleep(200)
        for node in nodes:
            assert node.kernel.weights() == {11: 1, 12: 0, 13: 0, 14: 0}
            assert await listed(node) == {11: ("in", not left), 12: ("held", True), 13: ("held", True), 14: ("held", True)}
        assert reader.rig.reconciler.status.held.identity == identity

        cluster.refusing.remove(12)
        await trio.sleep(30)
        assert reader.kernel.weights() == {11: 1, 12: 1, 13: 0, 14: 0}

        await confirm(reader)
        for node in nodes:
            assert node.kernel.weights() == ({11: 1} if left else None)
            assert await listed(node) == ({11: ("in", False)} if left else {})


@on_virtual_clock
async def test_the_hold_ends_when_the_source_lists_them_again_or_says_that_they_have_stopped() -> None:
    async with open_cluster() as cluster:
        node = await cluster.start(read(Registry()))
        await say(node, vip(WEB, *FOUR))
        await say(node)
        await say(node, vip(WEB, *FOUR))
        assert (node.rig.reconciler.status.held, await listed(node)) == (None, dict.fromkeys(FOUR, ("in", False)))
        await say(node, vip(WEB, 11))
        stopped = [Backend(f"10.0.0.{number}", 80, 0, is_halted=True) for number in (12, 13, 14)]
        await say(node, VIP(VIPKey.tcp("11.0.0.1", 80), (*vip(WEB, 11).backends, *stopped)))
        assert (node.rig.reconciler.status.held, node.kernel.weights()) == (None, {11: 1, 12: 0, 13: 0, 14: 0})


@on_virtual_clock
async def test_backends_that_their_source_gives_weight_0_are_held_in_the_same_way() -> None:
    async with open_cluster() as cluster:
        node = await cluster.start(read(Registry()))
        await say(node, vip(WEB, *FOUR))
        await say(
            node, VIP(VIPKey.tcp("11.0.0.1", 80), tuple(Backend(f"10.0.0.{number}", 80, int(number == 11)) for number in FOUR))
        )
        cluster.refusing.add(12)
        await meet_refusal(node, 12)
        assert node.kernel.weights() == FOUR | {12: 0}
        await confirm(node)
        assert node.kernel.weights() == {11: 1, 12: 0, 13: 0, 14: 0}


@on_virtual_clock
async def test_a_hold_begins_no_slow_start() -> None:
    async with open_cluster() as cluster:
        node = await cluster.start(read(Registry()))
        await say(node, replace(vip(WEB, *FOUR), settings=VIPSettings(slow_start_seconds=20)))
        await trio.sleep(30)
        await say(node)
        assert node.kernel.weights() == FOUR


@pytest.mark.parametrize(("left", "weight"), [([vip(WEB, 11)], 0), ([], 1)], ids=["scaled down", "an unknown VIP"])
@on_virtual_clock
async def test_after_a_restart_the_held_backends_are_those_in_the_kernel(tmp_path, left, weight: int) -> None:
    async with open_cluster() as cluster:
        first = await cluster.start(read(Registry()), Rig(ledger=Ledger(tmp_path / "ledger", boot="")))
        await say(first, vip(WEB, *FOUR))
        await say(first, *left)
        await first.stop(leave=True)
        cluster.nodes.clear()
        source = Registry()
        source.push(left)
        node = await cluster.start(source, Rig(first.kernel, Ledger(first.rig.ledger.path, boot="")))
        await trio.sleep(5)
        cluster.refusing.add(12)
        await meet_refusal(node, 12)
        assert node.kernel.weights() == FOUR | {12: weight}


@on_virtual_clock
async def test_a_held_service_is_never_closed() -> None:
    async with open_cluster() as cluster:
        node = await cluster.start(read(Registry()))
        await say(node, replace(vip(WEB, 11, 12), settings=VIPSettings(when_all_fail="refuse")))
        await say(node)
        for number, weights in ((11, {11: 0, 12: 1}), (12, {11: 1, 12: 1})):
            cluster.refusing.add(number)
            await meet_refusal(node, number)
            assert node.kernel.weights() == weights


@pytest.mark.parametrize("left", [[vip(WEB, 11)], []], ids=["scaled down", "an empty answer"])
@on_virtual_clock
async def test_a_drained_port_is_held_back_with_its_vip(left) -> None:
    port, drained = ServiceKey.tcp("10.0.0.1", 8000), {1: 1} | dict.fromkeys(FOUR, 0)
    async with open_cluster() as cluster:
        node = await cluster.start(read(Registry()))
        node.runner.controller.host_ports = lambda: {port: vip(WEB).key}
        node.runner.controller.drains_ports = lambda: True
        await say(node, vip(WEB, *FOUR))
        await node.commands.drain(node.id, by="ann", reason="")
        await trio.sleep(5)
        await say(node, *left)
        await trio.sleep(100)
        assert node.kernel.weights(port) == drained
        for change, weights in ((node.commands.undrain, FOUR), (node.commands.drain, drained)):
            await change(node.id, by="ann", reason="")
            await trio.sleep(5)
            assert node.kernel.weights(port) == weights
        await confirm(node)
        assert node.kernel.weights(port) == ({1: 1, 11: 0} if left else None)
        assert node.rig.reconciler.status.held is None
