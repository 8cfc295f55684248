"""A look at a node whose parts are real: membership, store, monitor; only what reconciles is a double."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from pyminuteman.addresses import Endpoint
from pyminuteman.api.views import status_view
from pyminuteman.controller.backends.prober import Prober
from pyminuteman.controller.clones import Clones
from pyminuteman.controller.kernel.status import KernelStatus
from pyminuteman.controller.node_api import NoSuchThing, NotNow
from pyminuteman.controller.running_node import RunningNode
from pyminuteman.controller.status import Faults, Override
from pyminuteman.controller.status_reader import observe
from pyminuteman.health.monitor import Target, open_monitor
from pyminuteman.kv import open_store
from pyminuteman.membership import open_membership
from pyminuteman.sources.base import SourceState
from pyminuteman.sources.push import PushSource
from pyminuteman.vips.desired import DesiredState, DesiredTable
from pyminuteman.vips.policy import Judgement
from tests.api.double import ONE, OTHER, WALL, Double, Log, observation, unix_api
from tests.support.patience import PATIENT_CONFIG


class Reconciler:
    def __init__(self, name: str) -> None:
        self.status = KernelStatus(namespace=name)
        self.asked, self.second_chance = 0, None

    async def statistics(self) -> Any:
        self.asked += 1
        await trio.lowlevel.checkpoint()
        return observation().statistics


class Check:
    async def run(self) -> None:
        await trio.lowlevel.checkpoint()


def quiet_parts(monitor: Any) -> dict[str, Any]:
    """The checks of a node, and the parts that have nothing to report."""
    quiet = {"vip_verdicts": {}, "clones": Clones(), "clocks": SimpleNamespace(skews={}), "unmanaged": tuple}
    return {"monitor": monitor, "default_checks": monitor.known(), **quiet}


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
        node: Any = SimpleNamespace(
            started_at=WALL,
            membership=one,
            members=one.members,
            shut_down=frozenset,
            held_elsewhere=lambda: None,
            orphans=(),
            prober=Prober(DesiredTable()),
            store=store,
            runners=[SimpleNamespace(name="pushed", source=source, state=None, stale=False, age_seconds=None)],
            state=DesiredState(),
            judgement=Judgement(),
            overrides=SimpleNamespace(node_drains={OTHER: mark}, backend_drains={}, weights={}),
            drain_progress=dict,
            faults=Faults({"claim": 3}),
            **quiet_parts(monitor),
            failed_checks=dict,
            state_times=dict,
            reconcilers={"ns": Reconciler("ns"), "": reconciler},
            host=[SimpleNamespace(step="dummy", ok=True, reason="")],
            events=Log(),
        )
        seen = await observe(node, cluster="test", engine="gossip", zone="z")
        assert (reconciler.asked, seen.statistics) == (0, {})
        full = await observe(
            node, cluster="test", engine="gossip", zone="z", statistics=True, outcomes=lambda: observation().outcomes
        )
        assert (reconciler.asked, len(full.statistics), len(full.outcomes)) == (1, 1, 1)
    assert set(seen.members) == {two.me.id}
    assert seen.neighbours == (two.me.id,)
    assert [one.namespace for one in seen.kernels] == ["", "ns"]
    assert list(seen.health) == [ONE]
    assert seen.faults.counts == {"claim": 3}
    assert seen.node_drains == {OTHER: mark}
    assert seen.software.split()[0] == "pyminuteman"
    source.status.counters["pushes"] = 99
    assert seen.runners[0].status.counters["pushes"] == 0  # it was looked at before
    told = status_view(seen)
    assert told.members.alive == 2
    assert told.sources[0].place == "push:"


@pytest.mark.trio
async def test_a_node_is_served(tmp_path: Path) -> None:
    bind = Endpoint.parse("127.0.0.1:0")
    source, double = PushSource(), Double()
    async with (
        open_membership(name="one", bind=bind, config=PATIENT_CONFIG) as one,
        open_store(one) as store,
        open_monitor() as monitor,
    ):
        node: Any = SimpleNamespace(
            started_at=WALL,
            membership=one,
            members=one.members,
            shut_down=frozenset,
            held_elsewhere=lambda: None,
            orphans=(),
            prober=Prober(DesiredTable()),
            store=store,
            runners=[
                SimpleNamespace(name="pushed", source=source, state=None, stale=False, age_seconds=None),
                SimpleNamespace(name="other", source=observation().runners[0], state=None, stale=False, age_seconds=None),
            ],
            state=DesiredState(),
            judgement=Judgement(),
            overrides=SimpleNamespace(node_drains={}, backend_drains={}, weights={}),
            drain_progress=dict,
            faults=Faults(),
            **quiet_parts(monitor),
            failed_checks=dict,
            state_times=dict,
            reconcilers={},
            host=[],
            events=double.events,
            **{verb: getattr(double, verb) for verb in ("drain", "undrain", "set_weight", "clear_weight", "confirm")},
        )
        node.runners[1].source = SimpleNamespace(name="file:x", status=source.status)
        subject = RunningNode(
            node=node, cluster="test", engine="gossip", zone="z", plain=lambda: {"a": 1}, reloading=double.reload
        )
        async with unix_api(tmp_path, subject) as (client, _):  # type: ignore[arg-type]
            assert (await client.json("GET", "/v1/config"))["config"] == {"a": 1}
            await client.json("POST", "/v1/drain", body={"node": "one"})
            await client.json("POST", "/v1/undrain", body={"node": "one"})
            node.overrides.weights[None, ONE] = (1, Override("root", WALL))
            await client.json("POST", "/v1/weight", body={"backend": str(ONE), "weight": 1})
            await client.json("POST", "/v1/weight", body={"backend": str(ONE), "weight": None})
            await client.json("POST", "/v1/reload")
            await client.json("PUT", "/v1/sources/pushed", body={"vip": []})
            async with client.stream("GET", "/metrics") as response:
                text = (await response.read()).decode()
        assert "minuteman_api_requests_total " in text
        assert 'minuteman_events_total{kind="drained"} 1' in text
        with pytest.raises(NoSuchThing):
            subject.push("other", SourceState())
        with pytest.raises(NotNow):
            await subject.confirm("", "0" * 16)
    assert [verb for verb, *_ in double.done] == ["drain", "undrain", "weight", "clear", "reload"]
    assert source.status.counters["pushes"] == 1
