"""Whole nodes on a virtual clock: real memberships and stores on a network in memory, with doubles of kernels and backends."""

from collections import Counter
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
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
from pyminuteman.controller.claims.sources import PublishOptions, SourceRunner, Sources
from pyminuteman.controller.commands import Commands
from pyminuteman.controller.event_log import EventLog
from pyminuteman.controller.kernel.ledger import Ledger
from pyminuteman.controller.kernel.reconciler import Reconciler
from pyminuteman.controller.loop import NodeRunner
from pyminuteman.controller.options import ReconcilerOptions
from pyminuteman.controller.status.reader import StatusReader
from pyminuteman.health.checks import ConnectionRefused, TCPCheck
from pyminuteman.ipvs import IPVSTable
from pyminuteman.kv import StoreLimits
from pyminuteman.membership import MembershipConfig
from pyminuteman.sources.base import Source
from pyminuteman.sources.push import PushSource
from pyminuteman.vips.model import BackendKey
from pyminuteman.vips.policy import Networks, Policy, Rule
from tests.controller.kernel_rig import Rig
from tests.support.controller.whole_node import open_runner
from tests.support.memory_transport import MemoryNetwork
from tests.support.patience import PATIENT_CONFIG
from tests.support.waiting import PATIENCE_SECONDS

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

    def weights(self) -> dict[str, int]:
        """The kernel's destinations of all services, with their weights."""
        snapshot, weights = self.kernel.read(), {}
        for service in snapshot:
            weights |= {str(BackendKey(row.address, row.port)): row.weight for row in snapshot.destinations(service.key)}
        return weights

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

    async def boot(self, node: Node, limits: StoreLimits | None = None) -> Node:
        await self._nursery.start(self._run, node, limits)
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
        HOST.set(node.number)
        node.sources = Sources(runners=[node.reader("web", node.source)], options={"web": PublishOptions()})
        async with AsyncExitStack() as stack:
            node.runner = await open_runner(
                stack,
                name=node.name,
                address=node.endpoint.address,
                transport=self.network.transport(node.endpoint),
                contacts=[self.nodes[0].endpoint] if node.number > 1 else [],
                disk=self.disks and self.disks / str(node.number),
                rng=Random(node.seed),  # noqa: S311 - of a test
                policy=POLICY,
                limits=limits,
                events=node.events,
                make_sources=lambda: node.sources,
                make_reconciler=lambda: node.rig.reconciler,
                config=self.config,
                join_seconds=0,  # Tests count time from the boot, also when the contact is away.
                alone_seconds=0.5,  # The first host has no contacts, so after a reboot the others need time to find it.
            )
            node.runner.membership.leave_at_end = True  # A node leaves when its life is cancelled, unless it is told otherwise.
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


@asynccontextmanager
async def open_nodes(
    count: int, directory: Path, *, limits: StoreLimits | None = None, **options: Any
) -> AsyncIterator[list[Node]]:
    """Ready nodes for a test on the real clock. Their ledgers are in the directory, and the options are their reconcilers'."""
    async with open_cluster() as cluster:
        cluster.config = PATIENT_CONFIG
        with trio.fail_after(PATIENCE_SECONDS):
            for number in range(1, count + 1):
                rig = Rig(ledger=Ledger(directory / f"ledger-{number}.json"))
                node = Node(number, rig, PushSource())
                # The rig's own reconciler reads trio's clock, which a real thread cannot do.
                rig.reconciler = Reconciler(
                    "",
                    open_table=lambda scope, drain, kernel=rig.kernel: IPVSTable(scope=scope, drain=drain, backend=kernel),
                    ledger=rig.ledger,
                    options=ReconcilerOptions(**{"managed": ("11.0.0.0/8",), "drain_seconds": 0} | options),
                    emit=node.events.emit,
                )
                cluster.nodes.append(await cluster.boot(node, limits))
                await node.runner.ready.wait()
        yield cluster.nodes
