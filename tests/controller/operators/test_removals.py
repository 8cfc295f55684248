"""A removal is decided once: by the operator who orders it, or by one confirmation."""

from dataclasses import replace

import pytest
import trio

from pyminuteman.addresses import NodeId
from pyminuteman.controller.claims.entries import WRITTEN
from pyminuteman.controller.claims.own import SourceSnapshot
from pyminuteman.controller.kernel.ledger import Ledger
from pyminuteman.controller.node_api import NotNow
from pyminuteman.controller.operators import removals
from pyminuteman.controller.status.reader import held_elsewhere
from pyminuteman.kv import Assign, SharedKey
from pyminuteman.sources.base import SourceState
from pyminuteman.sources.push import PushSource
from pyminuteman.views.node import status_view
from pyminuteman.vips.model import VIP, VIPKey, VIPName
from pyminuteman.vips.policy import Policy, Rule
from tests.controller.kernel_rig import API, WEB, Rig, vip
from tests.controller.virtual_cluster import open_cluster
from tests.support.controller.removals import FOUR, Registry, confirm, read, say, seen_by
from tests.support.virtual_time import on_virtual_clock


async def restart(cluster, node):
    """Start a node on the kernel and the ledger's file of another."""
    again = await cluster.start(read(PushSource()), Rig(node.kernel, Ledger(node.rig.ledger.path, boot="")))
    await trio.sleep(5)
    return again


@on_virtual_clock
async def test_backends_stay_on_the_hosts_of_which_a_source_knows_nothing() -> None:
    def on_hosts(*numbers: int, principal: str = ""):
        plain = replace(vip(WEB, *numbers), principal=principal)
        return plain.with_backends(replace(backend, agent=backend.address) for backend in plain.backends)

    async def weights_after(*vips):
        node.source.push(SourceState(vips, known_hosts=frozenset({"10.0.0.11", "10.0.0.12"})))
        await trio.sleep(5)
        return node.kernel.weights()

    async with open_cluster() as cluster:
        node = await cluster.start(read(Registry()), Rig(max_loss_percent=100))
        await say(node, on_hosts(11, 13))
        assert await weights_after(on_hosts(12)) == {12: 1, 13: 1}
        assert await weights_after() == {13: 1}
        assert await weights_after(on_hosts(11, principal="another")) == {11: 1}


@pytest.mark.parametrize(("vips", "weights"), [([], None), ([vip(WEB, 11)], {11: 1})])
@on_virtual_clock
async def test_an_order_is_carried_out_everywhere_unless_a_host_has_set_a_limit(vips, weights) -> None:
    async with open_cluster() as cluster:
        one, two, wary = [await cluster.start(rig=Rig(guards_orders=guards)) for guards in (False, False, True)]
        await say(one, vip(WEB, *FOUR))
        await say(one, *vips)
        assert [node.kernel.weights() for node in (one, two, wary)] == [weights, weights, FOUR]
        assert "held_back" not in one.rig.events + two.rig.events


@on_virtual_clock
async def test_one_confirmation_counts_on_all_hosts_and_only_once() -> None:
    async with open_cluster() as cluster:
        nodes = [await cluster.start(read(Registry())) for _ in range(3)]
        for _ in range(2):
            await say(nodes[0], vip(WEB, *FOUR))
            await say(nodes[0])
            assert [node.kernel.weights() for node in nodes] == [FOUR] * 3
            await confirm(nodes[1])
            assert [node.kernel.weights() for node in nodes] == [None] * 3


@pytest.mark.parametrize(
    ("source", "confirms", "then", "weights"),
    [
        (PushSource, False, [], None),
        (Registry, False, [11], FOUR),
        (Registry, True, [11], {11: 1}),
        (Registry, True, [], FOUR),
    ],
    ids=["ordered", "not confirmed", "confirmed", "more was lost than was confirmed"],
)
@on_virtual_clock
async def test_a_host_that_was_away_follows_what_was_decided(tmp_path, source, confirms, then, weights) -> None:
    async with open_cluster() as cluster:
        one = await cluster.start(read(source()))
        away = await cluster.start(rig=Rig(ledger=Ledger(tmp_path / "ledger", boot="")))
        await say(one, vip(WEB, *FOUR))
        away.life.cancel()
        await say(one, vip(WEB, 11))
        if confirms:
            await confirm(one)
        await say(one, *([vip(WEB, *then)] if then else []))
        await trio.sleep(120)
        assert (await restart(cluster, away)).kernel.weights() == weights


@on_virtual_clock
async def test_a_restart_does_not_renew_an_old_confirmation(tmp_path) -> None:
    async with open_cluster() as cluster:
        one = await cluster.start(read(Registry()))
        two = await cluster.start(rig=Rig(ledger=Ledger(tmp_path / "ledger", boot="")))
        await say(one, vip(WEB, *FOUR))
        await say(one)
        await confirm(one)
        await say(one, vip(WEB, *FOUR))
        two.life.cancel()
        await say(one)
        assert (await restart(cluster, two)).kernel.weights() == FOUR


@pytest.mark.parametrize("fault", ["store", "policy"])
@on_virtual_clock
async def test_a_loss_that_the_source_did_not_ask_for_is_no_order(fault) -> None:
    async with open_cluster() as cluster:
        one, two = await cluster.start(), await cluster.start()
        await say(one, vip(WEB, *FOUR))
        if fault == "store":
            await one.runner.store.change_own(dict.fromkeys(one.runner.store.own()))
        else:
            two.runner.parts.builder.set_policy(Policy())
            two.runner.wake()
        await trio.sleep(5)
        assert two.rig.reconciler.status.held
        assert two.kernel.weights() == FOUR


@on_virtual_clock
async def test_a_name_that_the_policy_begins_to_refuse_is_no_order() -> None:
    async with open_cluster() as cluster:
        node = await cluster.start()
        await say(node, VIP(VIPKey.tcp(VIPName("web", "app"), 80), vip(WEB, *FOUR).backends))
        (service,) = node.runner.state.services
        node.runner.parts.builder.set_policy(Policy((Rule(source="other"),)))
        node.runner.wake()
        await trio.sleep(5)
        assert node.kernel.weights(service.key) == FOUR


@on_virtual_clock
async def test_an_order_does_not_release_the_loss_of_a_registry() -> None:
    async with open_cluster() as cluster:
        one, two = await cluster.start(read(Registry())), await cluster.start()
        await say(one, vip(WEB, *FOUR))
        await say(two, vip(API, 11))
        await say(one)
        await say(two)
        assert [(node.kernel.weights(WEB), node.kernel.weights(API)) for node in (one, two)] == [(FOUR, None)] * 2


@on_virtual_clock
async def test_old_and_malformed_confirmations_confirm_nothing_and_are_cleared_away() -> None:
    async with open_cluster() as cluster:
        node = await cluster.start(read(Registry()))
        await say(node, vip(WEB, *FOUR))
        for name in ("odd", "a/1000/0"):
            value = b"\xff 0\n" + WEB.packed.hex().encode() + b" many"
            await node.runner.store.update(SharedKey.register(removals.CONFIRMED + name), Assign(value))
        await say(node)
        await confirm(node)
        assert len(node.runner.store.shared(removals.CONFIRMED)) == 1


@pytest.mark.parametrize("state", [None, SourceState(unknown=frozenset({None}))])
def test_an_unread_source_gives_orders_only_if_the_store_remembers_it(state) -> None:
    sources = [SourceSnapshot("files", state, gives_orders=True)]
    assert removals.written_entry(sources, b"") == {}
    assert removals.written_entry(sources, b"other\nfiles") == {WRITTEN: b"files"}


@on_virtual_clock
async def test_a_loss_that_others_hold_back_is_shown_and_cannot_be_confirmed_once_it_has_changed() -> None:
    async with open_cluster() as cluster:
        one, two = await cluster.start(read(Registry())), await cluster.start()
        await say(one, vip(WEB, *FOUR))
        await say(one, vip(WEB, 11))
        assert held_elsewhere(two.runner) is None, "its own confirmation releases the other node too"
        late = await cluster.start(read(PushSource()), Rig(max_loss_percent=100))
        await trio.sleep(5)
        shown = status_view(await seen_by(late)).held_back_elsewhere
        assert (shown.text.count("3 of 4 destinations (75 %) on n"), shown.services) == (2, [str(WEB)])
        await say(one)
        with pytest.raises(NotNow, match="review it and confirm again"):
            await late.commands.confirm("", shown.id)
        assert two.kernel.weights() == FOUR
        await late.commands.confirm("", held_elsewhere(late.runner).identity)
        await trio.sleep(5)
        assert [node.kernel.weights() for node in (one, two, late)] == [None] * 3


@on_virtual_clock
async def test_the_end_of_a_hold_is_published_without_waiting_for_a_decision(monkeypatch) -> None:
    """A decision sees no change if the hold has also begun since the last one."""
    async with open_cluster() as cluster:
        node = await cluster.start(read(Registry()))
        await say(node, vip(WEB, *FOUR))
        await say(node, vip(WEB, 11))
        assert removals.HELD_BACK in node.runner.store.own()
        monkeypatch.setattr(node.runner, "wake", lambda: None)
        assert node.rig.reconciler.confirm(node.rig.reconciler.status.held.identity)
        await trio.sleep(5)
        assert removals.HELD_BACK not in node.runner.store.own()


@on_virtual_clock
async def test_a_host_that_holds_nothing_back_confirms_the_removal_for_the_others() -> None:
    async with open_cluster() as cluster:
        one, two = await cluster.start(read(Registry())), await cluster.start()
        await say(one, vip(WEB, *FOUR))
        await say(one)
        late = await cluster.start(read(PushSource()), Rig(max_loss_percent=100))
        await trio.sleep(5)
        assert late.rig.reconciler.status.held is None
        await late.commands.confirm("", status_view(await seen_by(late)).held_back_elsewhere.id)
        await trio.sleep(5)
        assert [node.kernel.weights() for node in (one, two)] == [None] * 2
        assert held_elsewhere(late.runner) is None


@pytest.mark.parametrize("entry", [b"", b"\xff", b"text\nzz 1", b"text\n00 1", b"text\n" + b"ff" * len(WEB.packed) + b" 1"])
def test_a_malformed_entry_holds_nothing_back(entry) -> None:
    assert removals.held_elsewhere({NodeId(bytes(16)): entry}, NodeId(b"a" * 16), None) is None
