"""A host that starts while a removal is held back gets those backends, and then holds the removal back itself."""

import shutil
from dataclasses import replace

import pytest
import trio

from pyminuteman.controller.claims.sources import PublishOptions
from pyminuteman.controller.holds import Holds
from pyminuteman.controller.kernel.ledger import Ledger
from pyminuteman.sources.push import PushSource
from pyminuteman.vips.health_check import HealthCheck
from pyminuteman.vips.model import VIP, Backend, VIPName, VIPSettings
from pyminuteman.vips.policy import Networks, Policy, Rule
from tests.controller import virtual_cluster
from tests.controller.kernel_rig import API, WEB, Rig, vip
from tests.controller.virtual_cluster import Node, open_cluster
from tests.support.controller.removals import FOUR, Registry, confirm, listed, meet_refusal, read, say
from tests.support.virtual_time import on_virtual_clock


async def holding(cluster, count=2, *, first=None, left=()):
    nodes = [await cluster.start(read(Registry())) for _ in range(count)]
    await say(nodes[0], first or vip(WEB, *FOUR))
    await say(nodes[0], *left)
    assert all(node.rig.reconciler.status.held for node in nodes)
    return nodes


async def reboot(cluster, *nodes):
    """All stop before the first one boots."""
    for node in nodes:
        await node.stop()
    booted = [await cluster.start_again(node) for node in nodes]
    await trio.sleep(15)
    return booted


def published(node):
    return [key for key in node.runner.store.own() if "/vip/" in key and key.startswith("held-back/")]


@pytest.mark.parametrize(
    ("left", "rest"),
    [([], None), ([vip(WEB, 11)], {11: 1}), ([vip(WEB, *FOUR, weight=0)], dict.fromkeys(FOUR, 0))],
    ids=["an empty answer", "scaled down", "weight 0"],
)
@pytest.mark.parametrize("confirming", [0, 2])
@on_virtual_clock
async def test_a_new_host_gets_the_held_backends_and_one_confirmation_removes_them_everywhere(left, rest, confirming):
    async with open_cluster() as cluster:
        nodes = await holding(cluster, left=left)
        nodes.append(await cluster.start())
        assert nodes[2].kernel.weights() == FOUR
        assert nodes[2].rig.reconciler.status.held == nodes[0].rig.reconciler.status.held
        await trio.sleep(200)
        assert await listed(nodes[2]) == await listed(nodes[0])
        await confirm(nodes[confirming])
        nodes.append(await cluster.start())
        assert [node.kernel.weights() for node in nodes] == [rest] * 4
        assert not any(map(published, nodes))


@on_virtual_clock
async def test_the_hold_of_a_new_host_ends_when_the_source_lists_the_backends_again():
    async with open_cluster() as cluster:
        reader, _ = await holding(cluster)
        new = await cluster.start()
        await say(reader, vip(WEB, *FOUR))
        assert (new.kernel.weights(), new.rig.reconciler.status.held) == (FOUR, None)


@pytest.mark.parametrize("has_disks", [False, True])
@on_virtual_clock
async def test_a_hold_outlasts_the_reboot_of_each_host_in_turn(tmp_path, has_disks):
    async with open_cluster() as cluster:
        cluster.disks = tmp_path if has_disks else None
        for node in reversed(await holding(cluster, 3)):
            (booted,) = await reboot(cluster, node)
            assert booted.kernel.weights() == FOUR


@pytest.mark.parametrize("count", [1, 5])
@on_virtual_clock
async def test_a_hold_outlasts_a_power_cut(tmp_path, count):
    async with open_cluster() as cluster:
        cluster.disks = tmp_path
        nodes = await holding(cluster, count)
        assert sum(bool(published(node)) for node in nodes) == min(count, 3)
        nodes = await reboot(cluster, *nodes)
        assert [node.kernel.weights() for node in nodes] == [FOUR] * count
        await confirm(nodes[-1])
        assert [node.kernel.weights() for node in await reboot(cluster, *nodes)] == [None] * count


@pytest.mark.parametrize("is_cut_off", [False, True])
@on_virtual_clock
async def test_a_host_that_was_off_during_the_confirmation_does_not_bring_the_vip_back(tmp_path, is_cut_off):
    async with open_cluster() as cluster:
        cluster.disks = tmp_path
        one, two = await holding(cluster)
        await two.stop()
        await confirm(one)
        await trio.sleep(300)
        cluster.split(*[2] * is_cut_off)
        two = await cluster.start_again(two)
        await trio.sleep(30)
        cluster.split()
        await trio.sleep(60)
        assert [node.kernel.weights() for node in (one, two)] == [None, None]
        assert is_cut_off or "held_back" not in two.rig.events


@on_virtual_clock
async def test_the_stored_hold_of_a_host_that_is_off_does_not_undo_a_confirmation(tmp_path):
    async with open_cluster() as cluster:
        cluster.disks = tmp_path
        one, two = await holding(cluster)
        await two.stop()
        await confirm(one)
        (one,) = await reboot(cluster, one)
        assert one.kernel.weights() is None


@on_virtual_clock
async def test_hosts_that_were_off_during_the_confirmation_and_boot_together_do_not_believe_each_other(tmp_path):
    async with open_cluster() as cluster:
        cluster.disks = tmp_path
        one, *others = await holding(cluster, 3)
        for node in others:
            await node.stop()
        await confirm(one)
        assert [node.kernel.weights() for node in await reboot(cluster, *others)] == [None, None]


@on_virtual_clock
async def test_a_host_that_returns_during_another_hold_gets_only_that_one(tmp_path):
    async with open_cluster() as cluster:
        cluster.disks = tmp_path
        one, two = await holding(cluster)
        await two.stop()
        await confirm(one)
        await say(one, vip(API, *FOUR))
        await say(one)
        (two,) = await reboot(cluster, two)
        assert (two.kernel.weights(WEB), two.kernel.weights(API)) == (None, FOUR)


@on_virtual_clock
async def test_a_daemon_that_restarts_keeps_what_only_its_own_host_holds_back(tmp_path):
    async with open_cluster() as cluster:
        one = await cluster.start(read(Registry()))
        two = await cluster.start(read(Registry()), Rig(ledger=Ledger(tmp_path / "ledger", boot="")))
        two.configure(options={"web": PublishOptions(publish="none")})
        await say(one, vip(WEB, *FOUR))
        await say(two, vip(API, 11))
        await say(one)
        await say(two)
        await two.stop()
        await cluster.start(read(Registry()), Rig(two.kernel, Ledger(tmp_path / "ledger", boot="")))
        await trio.sleep(120)
        assert (two.kernel.weights(WEB), two.kernel.weights(API)) == (FOUR, {11: 1})


@on_virtual_clock
async def test_a_daemon_that_restarts_goes_on_following_the_health_of_a_vip_that_no_source_lists(tmp_path):
    async with open_cluster() as cluster:
        cluster.disks = tmp_path
        node = await cluster.start(read(Registry()), Rig(ledger=Ledger(tmp_path / "ledger", boot="")))
        await say(node, vip(WEB, *FOUR))
        await say(node)
        await node.stop()
        again = await cluster.boot(Node(1, Rig(node.kernel, Ledger(tmp_path / "ledger", boot="")), read(Registry())))
        await trio.sleep(5)
        assert (again.kernel.weights(), "held_back" in again.rig.events) == (FOUR, True)
        cluster.refusing.add(12)
        await meet_refusal(again, 12)
        assert again.kernel.weights() == FOUR | {12: 0}


async def restart(cluster, node, *left, is_boot=False):
    """Its registry then lists these VIPs."""
    await node.stop()
    source = Registry()
    source.push(left)
    again = Node(node.number, Rig() if is_boot else Rig(node.kernel, Ledger(node.rig.ledger.path, boot="")), source)
    again.seed = node.seed + 1000
    cluster.nodes[node.number - 1] = await cluster.boot(again)
    await trio.sleep(15)
    return again


@pytest.mark.parametrize("scheduler", ["wlc", "dh"], ids=["at weight 0", "without a row"])
@pytest.mark.parametrize("listed_numbers", [(), (11,)], ids=["an empty answer", "scaled down"])
@pytest.mark.parametrize("count", [1, 2])
@on_virtual_clock
async def test_a_held_backend_that_is_out_during_a_restart_returns_when_it_answers(tmp_path, count, listed_numbers, scheduler):
    def web(*numbers):
        return [replace(vip(WEB, *numbers), settings=VIPSettings(scheduler=scheduler))] if numbers else []

    async with open_cluster() as cluster:
        cluster.disks = tmp_path
        ledgers = [Ledger(tmp_path / f"ledger{number}", boot="") for number in range(count)]
        nodes = [await cluster.start(read(Registry()), Rig(ledger=ledger)) for ledger in ledgers]
        await say(nodes[0], *web(*FOUR))
        await say(nodes[0], *web(*listed_numbers))
        held = nodes[0].rig.reconciler.status.held
        cluster.refusing.add(12)
        await meet_refusal(nodes[0], 12)
        assert not nodes[0].kernel.weights().get(12)

        nodes[0] = await restart(cluster, nodes[0], *web(*listed_numbers))
        assert nodes[0].rig.reconciler.status.held == held
        cluster.refusing.clear()
        await trio.sleep(60)
        assert nodes[0].kernel.weights() == FOUR

        await confirm(nodes[-1])
        await trio.sleep(120)
        assert [node.kernel.weights() for node in nodes] == [dict.fromkeys(listed_numbers, 1) or None] * count


@on_virtual_clock
async def test_a_held_backend_that_is_drained_while_a_host_boots_returns_there_too():
    async with open_cluster() as cluster:
        reader, _ = await holding(cluster)
        target = None, Backend("10.0.0.12", 80).key
        await reader.commands.drain(target, by="ann", reason="")
        await trio.sleep(5)
        new = await cluster.start()
        await trio.sleep(5)
        assert new.kernel.weights() == FOUR | {12: 0}
        await reader.commands.undrain(target, by="ann", reason="")
        await trio.sleep(30)
        assert new.kernel.weights() == FOUR


@on_virtual_clock
async def test_a_restart_brings_back_no_removal_that_only_a_stricter_host_holds_back(tmp_path):
    async with open_cluster() as cluster:
        cluster.disks = tmp_path
        node = await cluster.start(read(Registry()), Rig(ledger=Ledger(tmp_path / "ledger", boot="")))
        strict = await cluster.start(rig=Rig(max_loss_percent=10))
        for numbers in (FOUR, (11, 12), (11,)):
            await say(node, vip(WEB, *numbers))
            await trio.sleep(120)
        node = await restart(cluster, node, vip(WEB, 11))
        assert (node.kernel.weights(), strict.kernel.weights()) == ({11: 1}, FOUR)


@on_virtual_clock
async def test_no_start_spreads_a_hold_that_a_host_has_got_by_being_cut_off(tmp_path):
    async with open_cluster() as cluster:
        cluster.disks = tmp_path
        reader, away = await cluster.start(read(Registry())), await cluster.start()
        await say(reader, vip(WEB, *FOUR))
        cluster.split(2)
        for numbers in (11, 12), (11,):
            await say(reader, vip(WEB, *numbers))
            await trio.sleep(70)
        cluster.split()
        await trio.sleep(60)
        assert away.rig.reconciler.status.held
        new = await cluster.start()
        assert (new.kernel.weights(), new.rig.reconciler.status.held) == ({11: 1}, None)
        for _ in range(2):
            reader = await restart(cluster, reader, vip(WEB, 11), is_boot=True)
            assert (reader.kernel.weights(), reader.rig.reconciler.status.held) == ({11: 1}, None)

        await confirm(away)
        await say(reader)
        (reader,) = await reboot(cluster, reader)
        assert reader.kernel.weights() == {11: 1}


@on_virtual_clock
async def test_a_start_that_publishes_before_it_has_read_the_store_keeps_a_hold_declined():
    async with open_cluster() as cluster:
        lenient, reader = await cluster.start(rig=Rig(max_loss_percent=100)), await cluster.start(read(Registry()))
        await say(reader, vip(WEB, *FOUR))
        await say(reader)
        starting = [Holds(node.runner.store, node.runner.parts.builder) for node in (lenient, reader)]
        assert [holds.declined_entry() for holds in starting] == [{"held-back/declined": b""}, {}]


@on_virtual_clock
async def test_one_host_without_the_guard_does_not_keep_a_hold_from_a_new_host():
    async with open_cluster() as cluster:
        lenient = await cluster.start(rig=Rig(max_loss_percent=100))
        reader, _ = await cluster.start(read(Registry())), await cluster.start()
        await say(reader, vip(WEB, *FOUR))
        await say(reader)
        assert lenient.kernel.weights() is None
        assert (await cluster.start()).kernel.weights() == FOUR


@pytest.mark.parametrize("is_boot", [False, True], ids=["while it runs", "while it is off"])
@pytest.mark.parametrize(("new", "is_small"), [((21, 22, 23), True), ((21,), False)])
@on_virtual_clock
async def test_replacements_make_up_for_the_backends_that_are_held(tmp_path, is_boot, new, is_small):
    async with open_cluster() as cluster:
        cluster.disks = tmp_path
        (node,) = await holding(cluster, 1)
        if is_boot:
            node = await restart(cluster, node, vip(WEB, *new), is_boot=True)
        else:
            for count in range(len(new)):
                await say(node, vip(WEB, *new[: count + 1]))
        await trio.sleep(150)
        assert node.kernel.weights() == dict.fromkeys(new, 1) | ({} if is_small else FOUR)
        assert is_small or str(node.rig.reconciler.status.held) == "3 of 4 destinations (75 %)"


@pytest.mark.parametrize(("new", "is_small"), [((21, 22, 23), True), ((11, 21, 22), True), ((21,), False)])
@on_virtual_clock
async def test_a_host_that_boots_after_the_replacements_judges_them_as_the_others_do(new, is_small):
    async with open_cluster() as cluster:
        reader, _ = await holding(cluster)
        await say(reader, vip(WEB, *new))
        booted = await cluster.start()
        await trio.sleep(150)
        assert booted.kernel.weights() == reader.kernel.weights() == dict.fromkeys(new, 1) | ({} if is_small else FOUR)
        assert booted.rig.reconciler.status.held == reader.rig.reconciler.status.held


@pytest.mark.parametrize("scheduler", ["wlc", "dh"], ids=["at weight 0", "without a row"])
@pytest.mark.parametrize(("left", "off"), [((11,), {12, 13, 14}), ((11,), {12}), ((), {12, 13})])
@on_virtual_clock
async def test_a_new_host_uses_only_the_held_backends_that_answer(left, off, scheduler):
    def web(*numbers):
        return [replace(vip(WEB, *numbers), settings=VIPSettings(scheduler=scheduler))] if numbers else []

    async with open_cluster() as cluster:
        reader, _ = await holding(cluster, first=web(*FOUR)[0], left=web(*left))
        cluster.silent |= off
        new = await cluster.start()
        for seconds in 0.05, 120:  # the first is shorter than the timeout of a probe
            await trio.sleep(seconds)
            assert {number for number, weight in new.kernel.weights().items() if weight} == FOUR.keys() - off
        cluster.silent.clear()
        await trio.sleep(60)
        assert new.kernel.weights() == FOUR
        assert new.rig.reconciler.status.held == reader.rig.reconciler.status.held


@pytest.mark.parametrize("is_boot", [False, True], ids=["a restart", "a boot"])
@pytest.mark.parametrize("left", [(), (11,)], ids=["an empty answer", "scaled down"])
@on_virtual_clock
async def test_a_boot_takes_udp_backends_over_only_for_a_vip_that_would_have_none(tmp_path, left, is_boot):
    def dns(*numbers):
        return [VIP.udp("11.0.0.53", 53, vip(WEB, *numbers).backends)] if numbers else []

    async with open_cluster() as cluster:
        cluster.disks = tmp_path
        reader = await cluster.start(read(Registry()))
        node = await cluster.start(read(Registry()), Rig(ledger=Ledger(tmp_path / "ledger", boot="")))
        await say(reader, *dns(*FOUR))
        await say(reader, *dns(*left))
        (service,) = reader.rig.reconciler.served
        node = await restart(cluster, node, is_boot=is_boot)
        await trio.sleep(120)
        assert node.kernel.weights(service) == ({11: 1} if left and is_boot else FOUR)
        await confirm(reader)
        assert reader.kernel.weights(service) == node.kernel.weights(service) == (dict.fromkeys(left, 1) or None)


@on_virtual_clock
async def test_a_restart_brings_back_no_udp_backends_that_the_boot_has_left_out(tmp_path):
    def both(*numbers):
        return vip(WEB, *numbers), VIP.udp("11.0.0.53", 53, vip(WEB, *numbers).backends)

    async with open_cluster() as cluster:
        cluster.disks = tmp_path
        reader = await cluster.start(read(Registry()))
        await say(reader, *both(*FOUR))
        await say(reader, *both(11))
        (dns,) = {*reader.rig.reconciler.served} - {WEB}
        node = await cluster.start(read(Registry()), Rig(ledger=Ledger(tmp_path / "ledger", boot="")))
        await trio.sleep(5)
        node = await restart(cluster, node)
        assert (node.kernel.weights(WEB), node.kernel.weights(dns)) == (FOUR, {11: 1})


@on_virtual_clock
async def test_a_listed_backend_that_returns_is_no_replacement():
    async with open_cluster() as cluster:
        node = await cluster.start(read(Registry()))
        await say(node, vip(WEB, *range(11, 18)))
        cluster.refusing |= {11, 12}
        for number in cluster.refusing:
            await meet_refusal(node, number)
        await say(node, vip(WEB, 11, 12, 13))
        cluster.refusing.clear()
        await trio.sleep(200)
        assert str(node.rig.reconciler.status.held) == "4 of 7 destinations (57 %)"


@on_virtual_clock
async def test_a_confirmation_is_answered_when_the_stored_hold_is_gone(tmp_path):
    async with open_cluster() as cluster:
        cluster.disks = tmp_path
        (node,) = await holding(cluster, 1, left=[vip(WEB, 11)])
        await node.commands.confirm("", node.rig.reconciler.status.held.identity)
        shutil.copytree(tmp_path / "1", tmp_path / "after a power cut/1")
        cluster.disks = tmp_path / "after a power cut"
        node = await restart(cluster, node, vip(WEB, 11), is_boot=True)
        assert node.kernel.weights() == {11: 1}


@on_virtual_clock
async def test_a_new_host_serves_a_held_name_at_the_same_address_although_its_check_has_ended():
    named = VIP.tcp(VIPName("web", "consul"), 80, vip(WEB, *FOUR).backends)
    named = replace(named, settings=replace(named.settings, check=HealthCheck("tcp"), when_all_fail="refuse"))
    async with open_cluster() as cluster:
        reader, _ = await holding(cluster, first=named)
        new = await cluster.start()
        await trio.sleep(5)
        (service,) = reader.rig.reconciler.served
        assert new.kernel.weights(service) == FOUR
        assert new.runner.state.names == reader.runner.state.names != {}


@on_virtual_clock
async def test_a_new_host_takes_over_only_what_its_policy_accepts(monkeypatch):
    async with open_cluster() as cluster:
        await holding(cluster)
        rule = Rule(vip_networks=Networks("11.0.0.0/8"), backend_networks=Networks("10.0.0.12/31"))
        monkeypatch.setattr(virtual_cluster, "POLICY", Policy((rule,)))
        assert (await cluster.start()).kernel.weights() == {12: 1, 13: 1}


@on_virtual_clock
async def test_a_vip_that_was_never_published_stays_on_its_host():
    async with open_cluster() as cluster:
        one = await cluster.start(read(Registry()))
        one.configure(options={"web": PublishOptions(publish="none")})
        await say(one, vip(WEB, *FOUR))
        await say(one)
        assert (one.kernel.weights(), published(one)) == (FOUR, [])


@on_virtual_clock
async def test_a_new_wary_host_follows_an_order_that_half_of_the_hosts_have_followed():
    async with open_cluster() as cluster:
        one, wary = await cluster.start(read(PushSource())), await cluster.start(rig=Rig(guards_orders=True))
        await say(one, vip(WEB, *FOUR), vip(API, 11))
        await say(one, vip(API, 11))
        alike = await cluster.start(rig=Rig(guards_orders=True))
        assert [node.kernel.weights() for node in (one, wary, alike)] == [None, FOUR, None]


@on_virtual_clock
async def test_a_new_host_follows_an_order_that_only_wary_hosts_hold_back():
    async with open_cluster() as cluster:
        one, wary = await cluster.start(read(PushSource())), await cluster.start(rig=Rig(guards_orders=True))
        await cluster.start(rig=Rig(guards_orders=True))  # so most nodes have the hold
        await say(one, vip(WEB, *FOUR), vip(API, 11))
        await say(one, vip(API, 11))
        alike, plain = await cluster.start(rig=Rig(guards_orders=True)), await cluster.start()
        await trio.sleep(5)
        assert [node.kernel.weights() for node in (one, plain, wary, alike)] == [None, None, FOUR, FOUR]


@on_virtual_clock
async def test_malformed_entries_of_held_claims_cost_none_of_the_others():
    async with open_cluster() as cluster:
        reader, _ = await holding(cluster)
        junk = ["held-back/x", "held-back/x/vip/1", f"held-back/{reader.id}/vip/1", f"held-back/{reader.id}/vip/1/x/y"]
        await reader.runner.store.change_own(dict.fromkeys(junk, b"\xc1"))
        assert (await cluster.start()).kernel.weights() == FOUR
