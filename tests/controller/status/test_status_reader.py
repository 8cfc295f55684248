"""A look at a node whose parts are real: membership, store, monitor; only what reconciles is a double."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from pyminuteman.addresses import Endpoint
from pyminuteman.controller.backends.watchers.prober import Prober
from pyminuteman.controller.claims.entries import PREFIXES, ClaimTable
from pyminuteman.controller.claims.sources import SourceRunner, Sources
from pyminuteman.controller.commands import Commands
from pyminuteman.controller.desired_state import DesiredStateBuilder
from pyminuteman.controller.event_log import EventLog
from pyminuteman.controller.floating import peers
from pyminuteman.controller.floating.report import FloatingStatus
from pyminuteman.controller.kernel.status import KernelStatus
from pyminuteman.controller.loop import NodeParts, NodeRunner
from pyminuteman.controller.node_api import NodeAPI, NoSuchThing, NotNow
from pyminuteman.controller.operators.overrides import Override, Overrides
from pyminuteman.controller.status.reader import StatusReader
from pyminuteman.health.monitor import Target, open_monitor
from pyminuteman.kv import open_store
from pyminuteman.kv.store import Changes
from pyminuteman.membership import open_membership
from pyminuteman.sources.base import SourceState
from pyminuteman.sources.push import PushSource
from pyminuteman.views.node import status_view
from pyminuteman.vips.policy import Policy
from pyminuteman.vips.table.desired import DesiredTable
from tests.api.double import ONE, OTHER, WALL, Double, observation, unix_api
from tests.support.patience import PATIENT_CONFIG


class Reconciler:
    def __init__(self, name: str) -> None:
        self.status = KernelStatus(namespace=name)
        self.asked, self.second_chance = 0, None
        self.host_status = list

    async def statistics(self) -> Any:
        self.asked += 1
        await trio.lowlevel.checkpoint()
        return observation().statistics


class Check:
    async def run(self) -> None:
        await trio.lowlevel.checkpoint()


def runner_of(membership: Any, store: Any, monitor: Any, sources: dict[str, Any], reconcilers: dict[str, Any]) -> NodeRunner:
    """A control loop that is not started."""
    table, events = DesiredTable(), EventLog()
    runners = [SourceRunner(name, source, events=events, changed=lambda: None) for name, source in sources.items()]
    return NodeRunner(
        NodeParts(
            membership=membership,
            store=store,
            builder=DesiredStateBuilder(ClaimTable(), table, Policy()),
            monitor=monitor,
            reconcilers=reconcilers,
            events=events,
            prober=Prober(table),
            sources=Sources(runners=runners),
        )
    )


@pytest.mark.trio
async def test_observe_reads_real_components() -> None:
    bind = Endpoint.parse("127.0.0.1:0")
    async with (
        open_membership(name="one", bind=bind, config=PATIENT_CONFIG) as one,
        open_membership(name="two", bind=bind, config=PATIENT_CONFIG, contacts=[one.me.endpoint]) as two,
        open_store(one) as store,
        open_monitor() as monitor,
    ):
        await two.wait_joined(5)
        await one.wait_joined(5)
        source, reconciler = PushSource(), Reconciler("")
        monitor.watch({ONE: Target(Check())})
        mark = Override("root", WALL)
        node = runner_of(one, store, monitor, {"pushed": source}, {"ns": Reconciler("ns"), "": reconciler})
        for number in range(3):
            await store.put_own(f"{PREFIXES[0]}{number}", b"\xff")
        await node._update(Changes(everything=True))
        node.controller.overrides = Overrides(node_drains={OTHER: mark})
        status = StatusReader(runner=node, cluster="test", engine="gossip", zone="z")
        seen = await status.observe()
        assert (reconciler.asked, seen.statistics) == (0, {})
        status.outcomes = lambda: observation().outcomes
        full = await status.observe(statistics=True)
        assert (reconciler.asked, len(full.statistics), len(full.outcomes)) == (1, 1, 1)
    assert set(seen.members) == {two.me.id}
    assert seen.neighbours == (two.me.id,)
    assert [kernel.namespace for kernel in seen.kernels] == ["", "ns"]
    assert list(seen.health) == [ONE]
    assert seen.faults.counts == {"claim": 3, "mark": 0, "health": 0}
    assert seen.node_drains == {OTHER: mark}
    assert seen.software.split()[0] == "pyminuteman"
    source.status.counters["pushes"] = 99
    assert seen.runners[0].status.counters["pushes"] == 0  # it was looked at before
    told = status_view(seen)
    assert told.members.alive == 2
    assert told.sources[0].place == "push:"


@pytest.mark.trio
async def test_a_node_without_floating_addresses_knows_the_holders_of_others() -> None:
    bind = Endpoint.parse("127.0.0.1:0")
    async with (
        open_membership(name="one", bind=bind, config=PATIENT_CONFIG) as one,
        open_membership(name="two", bind=bind, config=PATIENT_CONFIG, contacts=[one.me.endpoint]) as two,
        open_store(one) as store,
        open_store(two) as theirs,
        open_monitor() as monitor,
    ):
        await one.wait_joined(5)
        await theirs.put_own(f"{peers.PREFIX}192.0.2.10", peers.encode(peers.Role(two.me.epoch, holds=True)))
        status = StatusReader(runner=runner_of(one, store, monitor, {}, {}), cluster="test", engine="gossip", zone="z")
        with trio.fail_after(10):
            while not (seen := await status.observe()).floating:  # noqa: ASYNC110 - gossip takes a moment
                await trio.sleep(0.05)
        assert seen.floating == (FloatingStatus("192.0.2.10", "", two.me.id, ()),)
        own = (FloatingStatus("192.0.2.10", "eth0", None, ()),)
        status.floating = lambda: own
        assert (await status.observe()).floating == own


@pytest.mark.trio
async def test_a_node_is_served(tmp_path: Path) -> None:
    bind = Endpoint.parse("127.0.0.1:0")
    source, double = PushSource(), Double()
    async with (
        open_membership(name="one", bind=bind, config=PATIENT_CONFIG) as one,
        open_store(one) as store,
        open_monitor() as monitor,
    ):
        other = SimpleNamespace(name="file:x", status=source.status)
        node = runner_of(one, store, monitor, {"pushed": source, "other": other}, {})
        commands = Commands(node)
        subject = NodeAPI(
            events=node.events,
            status=StatusReader(runner=node, cluster="test", engine="gossip", zone="z"),
            commands=commands,
            waits=double.waits,
            plain_config=lambda: {"a": 1},
            pushed_sources=commands.pushed_sources,
            reload=double.reload,
        )

        async def post(path: str, **body: Any) -> Overrides:
            await client.json("POST", path, body=body)
            await node._update(Changes(everything=True))
            return node.controller.overrides

        async with unix_api(tmp_path, subject) as (client, _):  # type: ignore[arg-type]
            assert (await client.json("GET", "/v1/config"))["config"] == {"a": 1}
            assert list((await post("/v1/drain", node="one")).drains) == [one.me.id]
            assert not (await post("/v1/undrain", node="one")).drains
            node.controller.overrides.weights[None, ONE] = (1, Override("root", WALL))  # no VIP lists it
            assert (await post("/v1/weight", backend=str(ONE), weight=2)).weights[None, ONE][0] == 2
            assert not (await post("/v1/weight", backend=str(ONE), weight=None)).weights
            await client.json("POST", "/v1/reload")
            await client.json("PUT", "/v1/sources/pushed", body={"vip": []})
            async with client.stream("GET", "/metrics") as response:
                text = (await response.read()).decode()
        assert "minuteman_api_requests_total " in text
        assert 'minuteman_events_total{kind="drained"} 1' in text
        with pytest.raises(NoSuchThing):
            commands.push("other", SourceState())
        with pytest.raises(NotNow):
            await commands.confirm("", "0" * 16)
    assert double.done == [("reload",)]
    assert source.status.counters["pushes"] == 1
