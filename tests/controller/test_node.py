"""Nodes at work, in one process: real memberships and stores on a network in memory, and a double of each kernel."""

from dataclasses import replace
from pathlib import Path

import pytest
import trio
import trio.testing

from pyminuteman.addresses import NodeId
from pyminuteman.controller.claims.sources import PublishOptions, Sources
from pyminuteman.controller.event_log import EventLog
from pyminuteman.controller.kernel.ledger import Ledger
from pyminuteman.controller.kernel.reconciler import Reconciler
from pyminuteman.controller.loop import NodeRunner
from pyminuteman.controller.node_api import NotNow
from pyminuteman.controller.operators import forgotten
from pyminuteman.controller.options import ReconcilerOptions
from pyminuteman.controller.status.reader import drain_progress
from pyminuteman.health.options import SourceHealthConfig
from pyminuteman.ipvs import Destination, IPVSTable, Scope, ServiceKey
from pyminuteman.kv import Changes, StoreLimits
from pyminuteman.testing.fake_kernel import FakeKernel
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPKey, VIPName
from pyminuteman.vips.policy import Networks, Policy, Rule
from tests.controller import virtual_cluster
from tests.controller.virtual_cluster import open_nodes
from tests.support.waiting import until_async

MANAGED = Scope.networks("11.0.0.0/8")
WEB = VIPKey.tcp("11.0.0.1", 80)


def vip(*backends: Backend) -> VIP:
    return VIP(WEB, backends)


@pytest.mark.trio
async def test_a_claim_reaches_every_kernel_and_goes_when_withdrawn(tmp_path: Path) -> None:
    async with open_nodes(3, tmp_path, max_loss_percent=100) as hosts:
        hosts[0].source.push([vip(Backend("10.0.0.1", 8080))])
        hosts[1].source.push([vip(Backend("10.0.0.2", 8080, weight=3))])
        both = {"10.0.0.1:8080": 1, "10.0.0.2:8080": 3}
        await until_async(lambda: all(host.weights() == both for host in hosts))
        await until_async(lambda: all("vip_added" in host.runner.events.counts for host in hosts))  # kernels come before events
        hosts[0].source.push([])
        await until_async(lambda: all(host.weights() == {"10.0.0.2:8080": 3} for host in hosts))
        hosts[1].source.push([])
        await until_async(lambda: all(host.weights() == {} and not host.kernel.services for host in hosts))
        await until_async(lambda: all(not Ledger(tmp_path / f"ledger-{number}.json").keys for number in (1, 2, 3)))


@pytest.mark.trio
async def test_overrides_are_applied_and_undone_on_every_node(tmp_path: Path) -> None:
    async with open_nodes(2, tmp_path) as (one, two):
        one.source.push([vip(Backend("10.0.0.1", 8080), Backend("10.0.0.2", 8080), Backend("10.0.0.7", 8080))])
        await until_async(lambda: len(one.weights()) == len(two.weights()) == 3)
        target = (None, BackendKey("10.0.0.7", 8080))
        await two.commands.drain(target, by="ann", reason="disk")
        await until_async(lambda: one.weights()["10.0.0.7:8080"] == 0 == two.weights()["10.0.0.7:8080"])
        assert one.runner.controller.overrides.backend_drains[target].by == "ann"
        await one.commands.undrain(target, by="ann", reason="")
        await until_async(lambda: one.weights()["10.0.0.7:8080"] == 1 == two.weights()["10.0.0.7:8080"])
        await one.commands.set_weight((WEB, BackendKey("10.0.0.7", 8080)), 9, by="ann", reason="")
        await until_async(lambda: two.weights()["10.0.0.7:8080"] == 9)
        await one.commands.clear_weight((WEB, BackendKey("10.0.0.7", 8080)), by="ann", reason="")
        await until_async(lambda: two.weights()["10.0.0.7:8080"] == 1)
        await one.commands.drain(two.runner.membership.me.id, by="ann", reason="reboot")
        await until_async(lambda: one.weights()["10.0.0.2:8080"] == 0 == two.weights()["10.0.0.2:8080"])
        await two.commands.undrain(two.runner.membership.me.id, by="ann", reason="")
        await until_async(lambda: set(one.weights().values()) == {1})


@pytest.mark.trio
async def test_every_node_sees_the_drain_progress(tmp_path: Path) -> None:
    async with open_nodes(3, tmp_path) as hosts:
        one, two, three = hosts
        one.source.push([vip(Backend("10.0.0.1", 8080), Backend("10.0.0.2", 8080))])
        await until_async(
            lambda: all(len(host.weights()) == 2 and len(host.runner.controller.members()) == 2 for host in hosts)
        )
        service, row = ServiceKey.tcp("11.0.0.1", 80), Destination("10.0.0.2", 8080)
        for host in (one, three):
            host.kernel.connect(service, row, active=2)
        target = (None, BackendKey("10.0.0.2", 8080))

        def connected(drained: object = target) -> list[set[str] | None]:
            """What each node knows of it: None while it does not know of all."""
            names = {host.runner.membership.me.id: host.name for host in hosts}
            found = [drain_progress(host.runner)[drained] for host in hosts]
            return [None if progress.unknown else {names[node] for node in progress.connected} for progress in found]

        await two.commands.drain(target, by="ann", reason="")
        await until_async(lambda: all(target in host.runner.controller.overrides.drains for host in hosts))
        await until_async(lambda: connected() == [{"n1", "n3"}] * 3)
        one.kernel.connect(service, row, active=0, inactive=5)
        await until_async(lambda: connected() == [{"n3"}] * 3)
        node = two.runner.membership.me.id
        await two.commands.drain(node, by="ann", reason="reboot")  # whose backend that is
        await until_async(lambda: all(node in host.runner.controller.overrides.drains for host in hosts))
        await until_async(lambda: connected(node) == [{"n3"}] * 3)
        three.kernel.connect(service, row, active=0)
        await until_async(lambda: connected() == [set()] * 3 == connected(node))


@pytest.mark.trio
async def test_a_drain_is_not_judged_by_counters_from_before_it(tmp_path: Path) -> None:
    async with open_nodes(1, tmp_path) as (host,):
        host.source.push([vip(Backend("10.0.0.1", 8080))])
        await until_async(lambda: host.runner.reconcilers[""].status.services == 1)
        await trio.sleep(1.1)  # the reading of the start is too old to be used again
        await host.runner.reconcilers[""].statistics()  # as a request for metrics does
        host.source.push([vip(Backend("10.0.0.1", 8080), Backend("10.0.0.2", 8080))])
        await until_async(lambda: len(host.weights()) == 2)
        host.kernel.connect(ServiceKey.tcp("11.0.0.1", 80), Destination("10.0.0.2", 8080), active=2)
        target = (None, BackendKey("10.0.0.2", 8080))
        await host.commands.drain(target, by="ann", reason="")
        await until_async(
            lambda: target in host.runner.controller.overrides.drains and not drain_progress(host.runner)[target].unknown
        )
        assert drain_progress(host.runner)[target].connected == {host.runner.membership.me.id}


def told(node: NodeRunner) -> list[str]:
    """What a node has told of operators' marks."""
    return [event.text for event in node.events.since(0) if event.kind in {"drained", "undrained", "weight"}]


@pytest.mark.trio
async def test_every_node_reports_once_who_set_and_undid_an_override(tmp_path: Path) -> None:
    async with open_nodes(2, tmp_path) as (one, two):
        backend = (None, BackendKey("10.0.0.7", 8080))
        expected = []
        for verb, text in (
            (one.commands.drain(backend, by="ann", reason="disk"), "10.0.0.7:8080 is drained by ann on n1: disk"),
            (two.commands.undrain(backend, by="bob", reason="done"), "10.0.0.7:8080 is put back by bob on n2: done"),
            (two.commands.set_weight(backend, 9, by="ann", reason=""), "10.0.0.7:8080 is given weight 9 by ann on n2"),
            (
                one.commands.clear_weight(backend, by="bob", reason=""),
                "10.0.0.7:8080 has its source's weight again by bob on n1",
            ),
        ):
            await verb
            expected.append(text)
            await until_async(lambda: told(one.runner) == expected == told(two.runner))
        await one.commands.undrain(backend, by="ann", reason="")  # which it is already
        await two.commands.drain(one.runner.membership.me.id, by="ann", reason="")
        await until_async(lambda: len(told(one.runner)) == 5 == len(told(two.runner)))
        assert told(one.runner)[-1] == f"{one.runner.membership.me.name} is drained by ann on n2"


@pytest.mark.trio
async def test_a_restarted_node_applies_old_overrides_without_events(tmp_path: Path) -> None:
    async with open_nodes(1, tmp_path) as (one,):
        backend = (None, BackendKey("10.0.0.7", 8080))
        await one.commands.drain(backend, by="ann", reason="disk")
        await until_async(lambda: len(told(one.runner)) == 1)
        anew = NodeRunner(replace(one.runner.parts, events=EventLog()))
        await one.commands.set_weight(backend, 9, by="ann", reason="")
        await anew._update(Changes(everything=True))
        assert list(anew.controller.overrides.backend_drains) == [backend] == list(anew.controller.overrides.weights)
        assert told(anew) == ["10.0.0.7:8080 is given weight 9 by ann on n1"]
        await anew._update(Changes(everything=True))
        assert len(told(anew)) == 1


@pytest.mark.trio
async def test_a_second_claimant_is_refused_everywhere_and_reported(tmp_path: Path) -> None:
    async with open_nodes(2, tmp_path) as (one, two):
        one.source.push([vip(Backend("10.0.0.1", 8080))])
        await until_async(lambda: len(one.weights()) == len(two.weights()) == 1)
        two.source.push([VIP(WEB, (Backend("10.0.0.2", 8080),), principal="thief")])
        await until_async(
            lambda: bool(one.runner.parts.builder.judgement.refusals and two.runner.parts.builder.judgement.refusals)
        )
        assert one.weights() == two.weights() == {"10.0.0.1:8080": 1}
        await until_async(lambda: one.runner.events.counts["refused"] == two.runner.events.counts["refused"] == 1)


@pytest.mark.trio
async def test_a_member_that_leaves_takes_its_backends_with_it(tmp_path: Path) -> None:
    async with open_nodes(3, tmp_path, max_loss_percent=100) as hosts:
        one, two, three = hosts
        one.source.push([vip(*(Backend(f"10.0.0.{number}", 8080) for number in (1, 2, 3)))])
        await until_async(lambda: all(len(host.weights()) == 3 for host in hosts))
        await three.runner.membership.leave()
        await until_async(lambda: all(set(host.weights()) == {"10.0.0.1:8080", "10.0.0.2:8080"} for host in (one, two)))
        await until_async(lambda: one.runner.events.counts["member_left"] == 1)
        await until_async(lambda: one.runner.events.counts["backend_out"] >= 1)


@pytest.mark.trio
async def test_unpublished_claims_apply_only_locally(tmp_path: Path) -> None:
    async with open_nodes(2, tmp_path, max_loss_percent=100) as (one, two):
        for host in (one, two):
            host.configure(options={"web": PublishOptions("none")})
        one.source.push([vip(Backend("10.0.0.1", 8080), Backend("10.0.0.7", 8080))])
        two.source.push([vip(Backend("10.0.0.2", 8080))])
        await until_async(
            lambda: set(one.weights()) == {"10.0.0.1:8080", "10.0.0.7:8080"} and set(two.weights()) == {"10.0.0.2:8080"}
        )
        assert one.runner.store.entries("vip/") == two.runner.store.entries("vip/") == []
        await two.commands.drain(one.runner.membership.me.id, by="ann", reason="")  # marks bear on it as on all
        await until_async(lambda: one.weights()["10.0.0.1:8080"] == 0)
        one.source.push([])
        await until_async(lambda: one.weights() == {} and len(two.weights()) == 1)


@pytest.mark.trio
async def test_store_overflow_is_reported_once_and_blocks_nothing_else(tmp_path: Path) -> None:
    async with open_nodes(2, tmp_path, limits=StoreLimits(value_max_bytes=200)) as (one, two):
        long = VIP(VIPKey.tcp(VIPName("/" + "x" * 190, "marathon"), 80), (Backend("10.0.0.1", 1),), principal="y" * 60)
        one.source.push([long, vip(Backend("10.0.0.1", 8080))])
        await until_async(lambda: two.weights() == {"10.0.0.1:8080": 1})
        one.source.push([long, vip(Backend("10.0.0.2", 8080))])
        await until_async(lambda: two.weights() == {"10.0.0.2:8080": 1})
        (refused,) = [event for event in one.runner.events.since(0) if event.kind == "refused"]
        assert "the limit is 200" in refused.text
        assert list(one.runner.publisher.unpublished) == [str(long.key)]
        one.source.push([vip(Backend("10.0.0.2", 8080))])
        await until_async(lambda: not one.runner.publisher.unpublished)


@pytest.mark.trio
async def test_only_its_own_host_can_report_a_backend_unhealthy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    rule = Rule(vip_networks=Networks("11.0.0.0/8"), backend_networks=Networks("10.0.0.0/8", "172.16.0.0/12"))
    monkeypatch.setattr(virtual_cluster, "POLICY", Policy((rule,)))
    async with open_nodes(2, tmp_path) as (one, two):
        backends = Backend("10.0.0.1", 8080), Backend("10.0.0.2", 8080), Backend("172.17.0.2", 80, agent="10.0.0.2")
        await two.runner.store.put_own("unhealthy/172.17.0.2:80", b"refused")  # before anybody knows of it
        await two.runner.store.put_own("unhealthy/10.0.0.1:8080", b"so says another")
        one.source.push([vip(*backends)])
        weights = {"10.0.0.1:8080": 1, "10.0.0.2:8080": 1, "172.17.0.2:80": 0}
        await until_async(lambda: one.weights() == two.weights() == weights)
        assert [owner for owner, *_ in one.runner.controller.steering.decision.checks.faults] == [two.runner.membership.me.id]
        await two.runner.store.put_own("unhealthy/10.0.0.2:8080", b"refused")
        await until_async(lambda: one.weights()["10.0.0.2:8080"] == 0 == two.weights()["10.0.0.2:8080"])
        assert one.weights()["10.0.0.1:8080"] == 1
        found = one.runner.controller.steering.decision.standing((vip(*backends).key, backends[1].key)).finding
        assert (found.node, found.words) == (two.runner.membership.me.id, "refused")
        times = one.runner.change_events.state_times.known()[vip(*backends).key]
        assert times.of(backends[0].key) <= times.of(backends[1].key)


@pytest.mark.trio
async def test_a_reload_changes_the_checks_of_other_nodes_backends(tmp_path: Path) -> None:
    async with open_nodes(2, tmp_path) as (one, two):
        two.source.push([vip(Backend("10.0.0.1", 8080))])
        await until_async(lambda: one.weights() == {"10.0.0.1:8080": 1})
        for check in ("exec:/bin/true", "") * 4:  # whichever of the node's tasks is first, that hears and that speaks
            await trio.testing.wait_all_tasks_blocked(0.05)
            options = {"web": PublishOptions()}
            one.runner.set_sources(Sources(runners=one.runner.runners, options=options, policy=SourceHealthConfig(check=check)))
            one.runner.resync()
            await until_async(lambda check=check: bool(one.runner.monitor.known()) == bool(check))


@pytest.mark.trio
async def test_another_namespace_gets_the_hosts_desired_state_and_options(tmp_path: Path) -> None:
    async with open_nodes(1, tmp_path, max_loss_percent=100) as hosts, trio.open_nursery() as nursery:
        node = hosts[0].runner
        hosts[0].source.push([vip(Backend("10.0.0.1", 8080))])
        await until_async(lambda: hosts[0].weights() == {"10.0.0.1:8080": 1})
        changed = ReconcilerOptions(scope=MANAGED, drain_seconds=0, max_loss_percent=100, audit_seconds=7.0)
        node.reconcilers[""].set_options(changed)
        kernel = FakeKernel()
        other = Reconciler(
            "blue",
            open_table=lambda scope, drain: IPVSTable(scope=scope, drain=drain, backend=kernel),
            ledger=Ledger(None),
            options=ReconcilerOptions(scope=MANAGED, drain_seconds=0),
            emit=node.events.emit,
        )
        node.admit(other)
        nursery.start_soon(other.run)
        assert other.options is changed
        await until_async(lambda: len(kernel.services) == 1)
        hosts[0].source.push([])
        await until_async(lambda: not kernel.services)
        node.dismiss(other)
        assert node.reconcilers.keys() == {""}
        nursery.cancel_scope.cancel()


@pytest.mark.trio
async def test_only_a_member_that_is_gone_can_be_forgotten_and_then_is_on_all_nodes(tmp_path: Path) -> None:
    async with open_nodes(3, tmp_path) as (one, two, three):
        gone = three.runner.membership.me.id
        await until_async(lambda: len(one.runner.controller.members()) == len(two.runner.controller.members()) == 2)
        await one.commands.drain(gone, by="ann", reason="")
        for node in (gone, one.runner.membership.me.id):
            with pytest.raises(NotNow, match="alive, not down"):
                await one.commands.forget(node, by="ann")
        await three.stop(leave=True)
        await until_async(lambda: one.runner.controller.members()[gone].status.value == "left")
        await one.commands.forget(gone, by="ann")
        await until_async(lambda: gone not in two.runner.controller.members() and not two.runner.controller.overrides.drains)


@pytest.mark.trio
async def test_a_node_that_was_forgotten_removes_that_mark_and_old_marks_go(tmp_path: Path) -> None:
    async with open_nodes(2, tmp_path) as (one, two):
        old, new = NodeId(b"o" * 16), NodeId(b"n" * 16)
        await forgotten.forget(one.runner.store, old, at=5.0)
        for node in (new, two.runner.membership.me.id):
            await forgotten.forget(one.runner.store, node, at=1e9)
        await until_async(lambda: forgotten.nodes_named(one.runner.store.shared(forgotten.PREFIX)) == {new})
