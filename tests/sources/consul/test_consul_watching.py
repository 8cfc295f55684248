"""How the Consul source follows an agent over minutes, with its default times."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import trio

from pyminuteman.sources.base import SourceState, SourceStatus
from pyminuteman.sources.consul.source import ConsulOptions, ConsulSource
from pyminuteman.sources.push import PushSource
from tests.controller.kernel_rig import Rig
from tests.controller.virtual_cluster import Node, open_cluster
from tests.sources.unix_server import UnixServer, collecting, gaps, serving, weights
from tests.support.servers.consul_double import ConsulDouble
from tests.support.virtual_time import on_virtual_clock
from tests.support.waiting import until_async

WEB, API = ("minuteman.vip=tcp://11.0.0.1:80",), ("minuteman.vip=tcp://11.0.0.2:80",)
ONE, TWO, THREE = "10.0.0.1", "10.0.0.2", "10.0.0.3"


class Watching(NamedTuple):
    consul: ConsulDouble
    server: UnixServer
    status: SourceStatus
    states: list[SourceState]

    async def sees(self, *addresses: str, seconds: float = 2) -> None:
        await until_async(lambda: self.states and tuple(weights(self.states[-1])) == addresses, seconds=seconds)


@asynccontextmanager
async def watching(directory: Path, **options: Any) -> AsyncIterator[Watching]:
    """Two services with one instance each. The first state has both, and all queries block."""
    consul = ConsulDouble()
    consul.register("web", ONE, tags=WEB)
    consul.register("api", TWO, tags=API)
    async with serving(consul._answer, directory) as server:
        source = ConsulSource("http://consul.invalid", ConsulOptions(**options), server.http)
        async with collecting(source) as states:
            await trio.sleep(2)
            assert (list(map(weights, states)), consul.waiting) == ([{ONE: 1, TWO: 1}], 3)
            yield Watching(consul, server, source.status, states)


@on_virtual_clock
async def test_a_query_that_lasts_a_sixteenth_longer_than_its_wait_is_no_failure(tmp_path: Path) -> None:
    async with watching(tmp_path) as (_, server, status, states):
        await trio.sleep(700)
        assert (status.counters["failures"], len(states)) == (0, 1)
        assert gaps(server.asked("/web"))[1:] == [pytest.approx(300 + 300 / 16)] * 2


@on_virtual_clock
async def test_changes_arrive_at_once_and_a_service_that_has_gone_is_not_watched(tmp_path: Path) -> None:
    async with watching(tmp_path) as watch:
        instance = watch.consul.register("web", THREE, tags=WEB)
        await watch.sees(ONE, THREE, TWO)
        watch.consul.set_status("web", instance, "critical")
        await watch.sees(ONE, TWO)
        watch.consul.deregister("api", f"api-{TWO}-8080")
        await watch.sees(ONE)
        await until_async(lambda: watch.status.counters["services"] == 1, seconds=2)


@on_virtual_clock
async def test_an_index_that_moves_all_the_time_causes_five_queries_a_second(tmp_path: Path) -> None:
    async with watching(tmp_path) as (consul, server, _, states):
        server.requests.clear()
        for _ in range(100):
            consul.stir()
            await trio.sleep(0.02)
        assert 8 <= len(server.asked("/web")) <= 16
        assert len(states) == 1


@on_virtual_clock
async def test_an_agent_without_indexes_is_polled_once_a_second(tmp_path: Path) -> None:
    async with watching(tmp_path) as (consul, server, _, _):
        consul.sends_index = False
        server.requests.clear()
        consul.stir()
        await trio.sleep(6)
        assert [round(gap) for gap in gaps(server.asked("/web"))[:3]] == [1, 1, 1]


@on_virtual_clock
async def test_an_outage_keeps_the_state_and_is_retried_with_back_off(tmp_path: Path) -> None:
    async with watching(tmp_path) as watch:
        for _ in range(2):
            watch.consul.broken = 1000
            watch.server.requests.clear()
            watch.consul.stir()
            await trio.sleep(40)
            failed = watch.server.asked("/web")
            assert all(2**number / 2 <= gap <= 2**number for number, gap in enumerate(gaps(failed)))
            assert not any("index=" in request.target for request in failed[1:]), "a retry must not block"
            assert (len(watch.states), watch.status.failures > 0) == (1, True)
            watch.consul.broken = 0
            await until_async(lambda: not watch.status.failures, seconds=70)
            await trio.sleep(1)
            assert watch.consul.waiting == 3


@on_virtual_clock
async def test_the_answer_of_a_lagging_server_does_not_bring_old_instances_back(tmp_path: Path) -> None:
    async with watching(tmp_path, wait_seconds=5) as watch:
        old = watch.consul.snapshot()
        watch.consul.register("web", THREE, tags=WEB)
        await watch.sees(ONE, THREE, TWO)
        watch.consul.behind = old
        await trio.sleep(15)
        assert (len(watch.states), watch.status.failures) == (2, 0)
        assert any("stale" not in request.target for request in watch.server.asked("/web")), "the leader is asked"


@on_virtual_clock
async def test_changes_arrive_after_a_restored_snapshot_has_lowered_the_index(tmp_path: Path) -> None:
    async with watching(tmp_path) as watch:
        watch.consul.restore(2)
        await trio.sleep(2)
        watch.consul.register("web", THREE, tags=WEB)
        await watch.sees(ONE, THREE, TWO)


@pytest.mark.parametrize("hidden", ["web", "n1"])
@pytest.mark.parametrize("streams", [False, True])
@on_virtual_clock
async def test_instances_that_the_token_may_no_longer_see_are_kept(tmp_path: Path, hidden: str, streams: bool) -> None:
    async with watching(tmp_path) as watch:
        watch.consul.streams = streams
        watch.consul.hide(hidden)
        watch.consul.stir()
        await trio.sleep(5)
        assert all(weights(state) == {ONE: 1, TWO: 1} for state in watch.states)
        assert watch.states[-1].problems
        assert watch.status.failures
        watch.consul.hide()
        await until_async(lambda: not watch.status.failures and not watch.states[-1].problems, seconds=35)


@on_virtual_clock
async def test_a_sidecar_does_not_claim_the_vip_of_its_service(tmp_path: Path) -> None:
    async with watching(tmp_path) as watch:
        watch.consul.filters = False
        watch.consul.register("web-sidecar-proxy", THREE, tags=WEB, kind="connect-proxy")
        await trio.sleep(2)
        assert (len(watch.states), watch.status.counters["services"]) == (1, 2)


@pytest.mark.parametrize("consistency", ["stale", "default", "consistent"])
@on_virtual_clock
async def test_every_query_has_the_datacenter_and_the_consistency(tmp_path: Path, consistency: str) -> None:
    async with watching(tmp_path, datacenter="west", consistency=consistency) as watch:
        for _, query in watch.consul.requests:
            assert (query["dc"], query.keys() & {"stale", "consistent"}) == ("west", {consistency} - {"default"})


@pytest.mark.parametrize("keep_critical", [False, True])
@pytest.mark.parametrize(("check", "kind"), [("service:web", "ttl"), ("_node_maintenance", ""), ("serfHealth", "")])
@on_virtual_clock
async def test_a_node_takes_critical_instances_out_unless_only_their_agents_are_silent(
    tmp_path: Path, check: str, kind: str, keep_critical: bool
) -> None:
    consul = ConsulDouble()
    *failing, _ = [consul.register("web", f"10.0.0.{host}", 80, tags=WEB) for host in (11, 12, 13)]
    async with serving(consul._answer, tmp_path) as server, open_cluster() as cluster:
        node = await cluster.start(
            ConsulSource("http://consul.invalid", ConsulOptions(keep_critical=keep_critical), server.http)
        )
        await trio.sleep(5)
        for instance in failing:
            consul._rows["web"][instance]["Checks"] = [{"CheckID": check, "Type": kind, "Status": "critical"}]
        consul.stir()
        for seconds in (2, 35):
            await trio.sleep(seconds)
            used = {host for host, weight in node.kernel.weights().items() if weight}
            assert used == ({11, 12, 13} if check == "serfHealth" else {13})


@pytest.mark.parametrize("kind", ["http", "script", ""])
@on_virtual_clock
async def test_checks_that_have_not_run_since_their_agents_restart_do_not_empty_a_vip(tmp_path: Path, kind: str) -> None:
    consul = ConsulDouble()
    instances = [consul.register("web", f"10.0.0.{host}", 80, tags=WEB) for host in (11, 12, 13)]
    async with serving(consul._answer, tmp_path) as server, open_cluster() as cluster:
        node = await cluster.start(ConsulSource("http://consul.invalid", http=server.http))
        await trio.sleep(5)
        for output, used in (("", 3), ("connection refused", 0)):
            for instance in instances:
                consul._rows["web"][instance]["Checks"] = [{"Type": kind, "Status": "critical", "Output": output}]
            consul.stir()
            await trio.sleep(2)
            assert sum(node.kernel.weights().values()) == used


@pytest.mark.parametrize(("keep_critical", "left"), [(False, {}), (True, {ONE: 0})])
@on_virtual_clock
async def test_a_halted_instance_stays_only_if_critical_ones_are_kept(tmp_path: Path, keep_critical: bool, left: dict) -> None:
    consul = ConsulDouble()
    consul.register("web", ONE, tags=WEB, status="critical")
    async with serving(consul._answer, tmp_path) as server:
        source = ConsulSource("http://consul.invalid", ConsulOptions(keep_critical=keep_critical), server.http)
        source.lists_halted = True
        async with collecting(source) as states:
            await trio.sleep(20)
            assert weights(states[-1]) == {ONE: 0}, "a node that has just started may not have applied it yet"
            await trio.sleep(11)
            assert (weights(states[0]), weights(states[-1])) == ({ONE: 0}, left)


@on_virtual_clock
async def test_a_change_elsewhere_costs_one_reading_and_abandons_no_query(tmp_path: Path) -> None:
    async with watching(tmp_path) as (consul, server, _, _):
        server.requests.clear()
        consul.register("other", THREE)
        await trio.sleep(200)
        assert (len(server.asked("/web")), consul.waiting) == (1, 3)


@pytest.mark.parametrize(
    ("count", "failing", "tags"),
    [(1, 1, WEB), (4, 2, WEB), (4, 3, (*WEB, "minuteman.drain=1"))],
    ids=["sole primary", "half", "most, with the tag"],
)
@on_virtual_clock
async def test_the_drain_of_critical_instances_begins_soon_and_is_not_held_back(
    tmp_path: Path, count: int, failing: int, tags: tuple[str, ...]
) -> None:
    consul, hosts = ConsulDouble(), range(11, 11 + count)
    instances = [consul.register("web", f"10.0.0.{host}", 80, tags=tags) for host in hosts]
    consul.register("web", "10.0.0.20", 80, tags=tags, status="critical")  # a replica, which is no part of the loss
    async with serving(consul._answer, tmp_path) as server, open_cluster() as cluster:
        node = await cluster.start(ConsulSource("http://consul.invalid", http=server.http))
        await trio.sleep(5)
        for instance in instances[:failing]:
            consul.set_status("web", instance, "critical")
        await trio.sleep(6)
        assert node.kernel.weights() == {**dict.fromkeys(hosts[failing:], 1), 20: 0}


@pytest.mark.parametrize("seconds_apart", [0, 4])
@on_virtual_clock
async def test_a_node_that_is_restarting_still_learns_why_most_instances_go(tmp_path: Path, seconds_apart: int) -> None:
    consul = ConsulDouble()
    *failing, _ = [consul.register("web", f"10.0.0.{host}", 80, tags=WEB) for host in (11, 12, 13, 14)]
    async with serving(consul._answer, tmp_path) as server, open_cluster() as cluster:
        cluster.disks = tmp_path
        reader = await cluster.start(ConsulSource("http://consul.invalid", http=server.http))
        stopped = await cluster.start()
        await trio.sleep(5)
        await stopped.stop()
        for instance in failing:
            consul.set_status("web", instance, "critical")
            await trio.sleep(seconds_apart)
        await trio.sleep(5)
        restarted = await cluster.boot(Node(2, Rig(stopped.kernel, stopped.rig.ledger), PushSource()))
        await trio.sleep(40)
        assert reader.kernel.weights() == restarted.kernel.weights() == {14: 1}
