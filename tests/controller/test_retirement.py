"""What goes when a host has been dead for ``forget_after_seconds``, and what stays."""

import pytest
import trio

from pyminuteman.controller.claims.deaths import Deaths
from pyminuteman.controller.operators.leftovers import surplus_drains
from pyminuteman.controller.operators.overrides import Override, Overrides
from pyminuteman.controller.retirement import Retirement
from pyminuteman.controller.status.reader import drain_progress
from pyminuteman.membership import Member, MemberStatus, open_membership
from pyminuteman.views.targets import find_node_to_forget
from pyminuteman.vips.model import BackendKey
from tests.controller.fleet import DAY, complaints, names, open_fleet
from tests.controller.kernel_rig import API, WEB, vip
from tests.support.controller.cluster_steps import ANN, all_have
from tests.support.controller.lone_controller import ME, OTHER, THERE, Node
from tests.support.controller.member_states import record
from tests.support.virtual_time import on_virtual_clock

BOTH = {1: 1, 2: 1}


def farewells(node):
    return [event.data["name"] for event in node.events.since(0) if "forget_after_seconds" in event.text]


async def awaited(node):
    await node.commands.drain(node.id, **ANN)
    await trio.sleep(3)
    return drain_progress(node.runner)[node.id].unknown


@pytest.mark.parametrize(("how", "is_drained"), [("crash", True), ("shutdown", False)])
@on_virtual_clock
async def test_nothing_is_left_of_a_dead_host_until_it_returns(tmp_path, how, is_drained):
    async with open_fleet(tmp_path) as (fleet, one, two):
        third = await fleet.start(3)
        if is_drained:
            await one.commands.drain(third.id, **ANN)
        await fleet.end(third, how)
        await trio.sleep(DAY - 10)
        assert one.runner.controller.orphans.kept
        await trio.sleep(DAY)
        await all_have([one, two], BOTH)
        assert (await names(one), await complaints(one), await fleet.probes_of_dead()) == (["n2"], [], 0)
        assert farewells(one) == farewells(two) == ["n3"]
        third = await fleet.start(3, is_new=False)
        await all_have([one, two, third], BOTH | {3: int(not is_drained)}, seconds=20)


@pytest.mark.parametrize("server", [3, 9], ids=["on that host", "elsewhere"])
@on_virtual_clock
async def test_its_own_vip_stays_and_no_drain_waits_for_the_next_holder_of_its_address(tmp_path, server):
    async with open_fleet(tmp_path) as (fleet, one, _two):
        await fleet.end(await fleet.start(3, vip(WEB, 3), vip(API, server)), "crash")
        await trio.sleep(30)
        fleet.cluster.silent, fleet.cluster.refusing = set(), {3}
        await trio.sleep(DAY + 30)
        assert (one.kernel.weights(WEB), one.kernel.weights(API)) == (BOTH, {server: 1})
        assert (await names(one), farewells(one)) == (["n2", "n3"], ["n3"])
        await fleet.end(one, "stop")
        restarted = await fleet.start(1, is_new=False)
        await trio.sleep(20)
        assert not await awaited(restarted)


@on_virtual_clock
async def test_a_backend_that_answers_stays_and_may_restart(tmp_path):
    async with open_fleet(tmp_path) as (fleet, one, two):
        await fleet.end(await fleet.start(3), "crash")
        await trio.sleep(30)
        fleet.cluster.silent.clear()  # the host has booted, but its daemon has not
        await trio.sleep(DAY)
        fleet.cluster.refusing.add(3)
        await trio.sleep(40)
        fleet.cluster.refusing.clear()
        await all_have([one, two], BOTH | {3: 1}, seconds=60)


@on_virtual_clock
async def test_a_live_host_whose_daemon_is_stopped_is_awaited(tmp_path):
    async with open_fleet(tmp_path) as (fleet, one, _two):
        third = await fleet.start(3)
        await fleet.end(third, "stop")
        fleet.cluster.refusing.add(3)
        await trio.sleep(3 * DAY)
        assert await awaited(one) == {third.id}
        assert not farewells(one)


@pytest.mark.parametrize(("outage", "is_awaited"), [(30, True), (DAY + 30, False)])
@on_virtual_clock
async def test_only_a_whole_day_of_silence_ends_a_host_that_ran_without_its_daemon(tmp_path, outage, is_awaited):
    async with open_fleet(tmp_path) as (fleet, one, _two):
        third = await fleet.start(3)
        await fleet.end(third, "stop")
        await trio.sleep(40)
        fleet.cluster.silent.add(3)
        await trio.sleep(outage)
        fleet.cluster.silent.clear()
        await trio.sleep(DAY + 30 - outage)
        assert (third.id in await awaited(one)) is is_awaited


@pytest.mark.parametrize("event", ["restart", "join"])
@on_virtual_clock
async def test_a_node_that_starts_during_a_short_outage_records_no_death(tmp_path, event):
    async with open_fleet(tmp_path) as (fleet, one, two):
        third = await fleet.start(3)
        await fleet.end(third, "stop")
        newest = two
        for _ in range(2):  # the second outage comes a day after the first
            await trio.sleep(100)
            fleet.cluster.silent.add(3)
            await trio.sleep(20)
            newest = await (fleet.restart(newest) if event == "restart" else fleet.start(newest.number + 2))
            await trio.sleep(40)
            fleet.cluster.silent.clear()
        await trio.sleep(DAY)
        assert await awaited(one) == {third.id}


@pytest.mark.parametrize("how", ["stop", "crash"])
@on_virtual_clock
async def test_rolling_restarts_do_not_begin_a_dead_hosts_day_again(tmp_path, how):
    async with open_fleet(tmp_path) as (fleet, *nodes):
        await fleet.end(await fleet.start(3), how)
        await trio.sleep(30 if how == "stop" else 0)
        fleet.cluster.silent.add(3)
        for pause in (15, DAY - 40):
            await trio.sleep(pause)
            nodes[:] = [await fleet.restart(node) for node in nodes]
        await trio.sleep(70)
        fleet.cluster.silent, fleet.cluster.refusing = set(), {3}  # another machine gets the address
        await trio.sleep(20)
        assert not await awaited(nodes[0])


@on_virtual_clock
async def test_a_dead_host_is_called_across_restarts_until_it_is_forgotten(tmp_path):
    async with open_fleet(tmp_path) as (fleet, first, two):
        network = fleet.cluster.network
        await fleet.end(await fleet.start(3), "crash")
        await fleet.end(await fleet.start(4), "leave")
        await fleet.end(await fleet.start(5), "crash")
        await fleet.start(5, name="successor")
        await trio.sleep(DAY + 100)
        one = await fleet.restart(first)
        async with open_membership(name="stranger", transport=network.transport("10.0.0.3:61420"), insecure=True) as stranger:
            await trio.sleep(240)
            assert (stranger.members(), await names(one)) == ({}, ["n2", "successor"])
        await one.commands.forget(find_node_to_forget("n3", await one.status.observe()), by="ann")
        await trio.sleep(60)
        lost = network.datagrams_lost
        await trio.sleep(240)
        assert network.datagrams_lost == lost
        assert "n3" not in [record.name for record in (await two.status.observe()).unlisted]


@on_virtual_clock
async def test_a_death_outlasts_the_nodes_that_saw_it(tmp_path):
    async with open_fleet(tmp_path) as (fleet, one, two):
        await fleet.end(await fleet.start(3), "crash")
        await trio.sleep(DAY - 40)
        later = [await fleet.start(4), await fleet.start(5)]
        await fleet.end(one, "leave")
        await fleet.end(two, "leave")
        assert later[0].runner.controller.orphans.kept
        await trio.sleep(70)
        assert not later[0].runner.controller.orphans.kept


@on_virtual_clock
async def test_a_drain_that_still_covers_a_backend_stays_in_view(tmp_path):
    async with open_fleet(tmp_path) as (fleet, one, two):
        third = await fleet.start(3)
        one.source.push([vip(WEB, 1), vip(API, 1, 3)])
        await one.commands.drain(third.id, **ANN)
        await fleet.end(third, "shutdown")
        await trio.sleep(DAY + 60)
        fleet.cluster.silent.clear()
        await trio.sleep(20)
        await all_have([one, two], {1: 1, 3: 0}, API)
        assert third.id in (await one.status.observe()).node_drains


@pytest.mark.parametrize(("name", "by_address", "weight"), [("new", False, 1), ("n3", False, 0), ("new", True, 0)])
@on_virtual_clock
async def test_the_drain_of_a_node_goes_with_its_name(tmp_path, name, by_address, weight):
    async with open_fleet(tmp_path) as (fleet, one, two):
        old = await fleet.start(3)
        await one.commands.drain((None, BackendKey("10.0.0.3", 80)) if by_address else old.id, **ANN)
        await fleet.end(old, "shutdown")
        await trio.sleep(15)
        new = await fleet.start(3, name=name)
        await trio.sleep(10)
        await all_have([one, two, new], BOTH | {3: weight})


def test_a_drain_ends_only_if_it_is_old_and_there_are_too_many():
    drains = {day: Override("ann", day * 86_400.0) for day in range(258)}
    assert surplus_drains(drains, 90.5 * 86_400) == [0]
    assert surplus_drains(drains, 1000 * 86_400) == [0, 1]


@pytest.mark.parametrize("is_remembered", [False, True])
@pytest.mark.parametrize("now", [DAY - 1, DAY])
def test_a_drained_host_stays_retired_when_its_absence_is_no_longer_kept(now, is_remembered):
    controller = Node().controller
    controller.overrides = Overrides({OTHER: Override("ann", 0.0)})
    controller.orphans.deaths = Deaths(lambda: now, DAY)
    retirement = Retirement(ME, controller, has_entries=lambda _: False)
    retirement.follow({OTHER: Member(record(2, THERE), MemberStatus.DOWN, 0.0)} if is_remembered else {}, (), (), now)
    assert (OTHER in retirement.retired) == (now == DAY)
