"""Whole nodes on a virtual clock: real memberships and stores on a network in memory, with doubles of kernels and backends."""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from contextvars import ContextVar
from dataclasses import replace
from math import inf
from pathlib import Path
from random import Random
from typing import Any

import pytest
import trio

from pyminuteman._util.nurseries import open_background
from pyminuteman.addresses import Endpoint, NodeId
from pyminuteman.controller.backends.watchers.prober import Prober
from pyminuteman.controller.claims.entries import ClaimTable
from pyminuteman.controller.claims.sources import PublishOptions, SourceRunner, Sources
from pyminuteman.controller.commands import Commands
from pyminuteman.controller.desired_state import DesiredStateBuilder
from pyminuteman.controller.event_log import EventLog
from pyminuteman.controller.loop import NodeParts, NodeRunner
from pyminuteman.controller.status.reader import StatusReader
from pyminuteman.health.checks import ConnectionRefused, TCPCheck
from pyminuteman.health.monitor import open_monitor
from pyminuteman.kv import StoreLimits, open_store
from pyminuteman.membership import MembershipConfig, open_membership
from pyminuteman.sources.base import Source
from pyminuteman.sources.push import PushSource
from pyminuteman.vips.policy import Networks, Policy, Rule
from pyminuteman.vips.table.desired import DesiredTable
from tests.controller.kernel_rig import Rig
from tests.support.memory_transport import MemoryNetwork

POLICY = Policy(
    (Rule(vip_networks=Networks("11.0.0.0/8", "12.0.0.0/8", "198.19.0.0/16"), backend_networks=Networks("10.0.0.0/8")),)
)
HOST = ContextVar("the host that sends a probe", default=0)


class Node:
    """The node on the host 10.0.0.NUMBER. It has one source, named ``web``."""

    runner: NodeRunner

    def __init__(self, number: int, rig: Rig, source: Source) -> None:
        self.number, self.rig, self.kernel, self.source = number, rig, rig.kernel, source
        self.endpoint = Endpoint(f"10.0.0.{number}", 61420)
        self.events = EventLog()
        self.life = trio.CancelScope()
        self.ended = trio.Event()
        self.seed = number
        self.name = f"n{number}"

    async def stop(self, *, leave: bool = False) -> None:
        self.runner.membership.leave_at_end = leave
        self.life.cancel()
        await self.ended.wait()

    @property
    def id(self) -> NodeId:
        return self.runner.membership.me.id

    @property
    def commands(self) -> Commands:
        return Commands(self.runner)

    @property
    def status(self) -> StatusReader:
        return StatusReader(runner=self.runner, cluster="c", engine="gossip", zone="z")

    def reader(self, name: str, source: Source) -> SourceRunner:
        return SourceRunner(name, source, events=self.events, changed=lambda: self.runner.publish())  # noqa: PLW0108 - made later

    def configure(self, **changes: Any) -> None:
        """Change some of its :class:`Sources`, as a reload does."""
        self.sources = replace(self.sources, **changes)
        self.runner.set_sources(self.sources)
        self.runner.resync()


class Cluster:
    """Starts nodes, and answers their checks and probes. Hosts are named by the last number of their address."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self.network = MemoryNetwork()
        self.nodes: list[Node] = []
        self.refusing: set[int] = set()
        self.silent: set[int] = set()
        self.disks: Path | None = None
        """If set, each host has a state directory in it."""
        self.config = MembershipConfig()
        self.probes: Counter[int] = Counter()
        self._far: set[int] = set()
        self._nursery = nursery

    async def start(
        self, source: Source | None = None, rig: Rig | None = None, limits: StoreLimits | None = None, *, wait: bool = True
    ) -> Node:
        node = Node(len(self.nodes) + 1, rig or Rig(), source or PushSource())
        self.nodes.append(node)
        await self._nursery.start(self._run, node, limits)
        if wait:
            await node.runner.ready.wait()
        return node

    async def start_again(self, stopped: Node) -> Node:
        """Boot the host of a stopped node. Without its state directory, it gets a new id."""
        node = self.nodes[stopped.number - 1] = Node(stopped.number, Rig(), PushSource())
        node.seed = stopped.seed + 1000
        return await self.boot(node)

    async def boot(self, node: Node) -> Node:
        await self._nursery.start(self._run, node, None)
        return node

    def cut_off(self, node: Node) -> None:
        self.network.isolate(node.endpoint)

    def split(self, *far: int) -> None:
        """Cut these hosts off from all others, for gossip and for probes. Without any, mend the network."""
        self._far = set(far)
        self.network.mend()
        for host in far:
            for other in set(range(1, 255)) - self._far:
                self.network.cut(Endpoint(f"10.0.0.{host}", 61420), Endpoint(f"10.0.0.{other}", 61420))

    async def answer(self, check: TCPCheck) -> None:
        host = int(check.address.rpartition(".")[2])
        self.probes[host] += 1
        is_cut = (host in self._far) != (HOST.get() in self._far)
        await trio.sleep(inf if is_cut or host in self.silent else 0)
        if host in self.refusing and not check.refusal_passes:
            raise ConnectionRefused("refused")

    async def _run(self, node: Node, limits: StoreLimits | None, task_status: trio.TaskStatus[None]) -> None:
        rng, table = Random(node.seed), DesiredTable(own_addresses=[node.endpoint.address])  # noqa: S311 - of a test
        HOST.set(node.number)
        disk = self.disks and self.disks / str(node.number)
        async with (
            open_membership(
                name=node.name,
                config=self.config,
                transport=self.network.transport(node.endpoint),
                contacts=[self.nodes[0].endpoint] if node.number > 1 else [],
                insecure=True,
                state_directory=disk,
                rng=rng,
            ) as membership,
            open_store(membership, limits=limits, path=disk and disk / "store.db", alone_seconds=0.5, rng=rng) as store,
            open_monitor(dice=rng) as monitor,
        ):
            node.sources = Sources(runners=[node.reader("web", node.source)], options={"web": PublishOptions()})
            node.runner = NodeRunner(
                NodeParts(
                    membership=membership,
                    store=store,
                    sources=node.sources,
                    builder=DesiredStateBuilder(ClaimTable(), table, POLICY),
                    monitor=monitor,
                    reconcilers={"": node.rig.reconciler},
                    events=node.events,
                    prober=Prober(table),
                    clock=lambda: 1e9 + trio.current_time(),
                )
            )
            task_status.started()
            with node.life:
                await node.runner.run()
        node.ended.set()


@asynccontextmanager
async def open_cluster() -> AsyncIterator[Cluster]:
    with pytest.MonkeyPatch.context() as patch:
        async with open_background() as nursery:
            cluster = Cluster(nursery)
            patch.setattr(TCPCheck, "run", lambda check: cluster.answer(check))  # noqa: PLW0108 - it must become a method
            yield cluster
