"""Nodes in one process, with real memberships and stores over loopback."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import trio
import trio.testing

from pyminuteman.addresses import Endpoint
from pyminuteman.controller.backends.watchers.prober import Prober
from pyminuteman.controller.claims.entries import ClaimTable
from pyminuteman.controller.claims.sources import PublishOptions, SourceRunner, Sources
from pyminuteman.controller.commands import Commands
from pyminuteman.controller.desired_state import DesiredStateBuilder
from pyminuteman.controller.event_log import EventLog
from pyminuteman.controller.kernel.ledger import Ledger
from pyminuteman.controller.kernel.reconciler import Reconciler
from pyminuteman.controller.loop import NodeParts, NodeRunner
from pyminuteman.controller.options import ReconcilerOptions
from pyminuteman.health.monitor import open_monitor
from pyminuteman.ipvs import IPVSTable, Scope
from pyminuteman.kv import StoreLimits, open_store
from pyminuteman.membership import open_membership
from pyminuteman.sources.push import PushSource
from pyminuteman.testing.fake_kernel import FakeKernel
from pyminuteman.vips.model import BackendKey
from pyminuteman.vips.policy import Networks, Policy, Rule
from pyminuteman.vips.table.desired import DesiredTable
from tests.support.patience import PATIENT_CONFIG
from tests.support.waiting import PATIENCE_SECONDS

MANAGED = Scope.networks("11.0.0.0/8")
POLICY = Policy((Rule(vip_networks=Networks("11.0.0.0/8"), backend_networks=Networks("10.0.0.0/8", "172.16.0.0/12")),))


class Answers:
    """In place of probes: the backends of these tests do not exist."""

    async def run(self) -> None:
        await trio.lowlevel.checkpoint()


class Host:
    """One node, with its kernel and the source that the test pushes to."""

    def __init__(self, name: str, node: NodeRunner, kernel: FakeKernel, source: PushSource, stop: trio.CancelScope) -> None:
        self.name, self.node, self.kernel, self.source, self.stop = name, node, kernel, source, stop
        self.commands = Commands(node)

    def weights(self) -> dict[str, int]:
        """What the kernel has behind the VIP: destinations with their weights."""
        snapshot = self.kernel.read()
        rows = [row for service in snapshot for row in snapshot.destinations(service.key)]
        return {str(BackendKey(row.address, row.port)): row.weight for row in rows}


@asynccontextmanager
async def cluster(
    count: int,
    directory: Path,
    *,
    feed_options: PublishOptions | None = None,
    limits: StoreLimits | None = None,
    **options: Any,
) -> AsyncIterator[list[Host]]:
    hosts: list[Host] = []
    async with trio.open_nursery() as nursery, AsyncExitStack() as stack:
        contact: list[Endpoint] = []
        for number in range(1, count + 1):
            membership = await stack.enter_async_context(
                open_membership(
                    name=f"n{number}",
                    bind=Endpoint("127.0.0.1", 0),
                    contacts=contact,
                    addresses=[f"10.0.0.{number}"],
                    config=PATIENT_CONFIG,
                )
            )
            contact = contact or [membership.me.endpoint]
            store = await stack.enter_async_context(open_store(membership, limits=limits, alone_seconds=0.1))
            monitor = await stack.enter_async_context(open_monitor())
            events, kernel, source = EventLog(), FakeKernel(), PushSource()
            box: list[NodeRunner] = []
            runner = SourceRunner("web", source, events=events, changed=lambda box=box: box[0].publish())  # type: ignore[misc]
            table = DesiredTable(own_addresses=[f"10.0.0.{number}"])
            (directory / f"{number}").mkdir(exist_ok=True)
            reconciler = Reconciler(
                "",
                open_table=lambda scope, drain, kernel=kernel: IPVSTable(scope=scope, drain=drain, backend=kernel),  # type: ignore[misc]
                ledger=Ledger(directory / f"{number}" / "ledger.json"),
                options=ReconcilerOptions(**{"scope": MANAGED, "drain_seconds": 0} | options),
                emit=events.emit,
            )
            node = NodeRunner(
                NodeParts(
                    membership=membership,
                    store=store,
                    sources=Sources(runners=[runner], options={"web": feed_options or PublishOptions()}),
                    builder=DesiredStateBuilder(ClaimTable(), table, POLICY),
                    monitor=monitor,
                    reconcilers={"": reconciler},
                    events=events,
                    prober=Prober(table, make_check=lambda _: Answers()),
                )
            )
            box.append(node)
            stop = trio.CancelScope()

            async def work(node: NodeRunner = node, stop: trio.CancelScope = stop) -> None:
                with stop:
                    await node.run()

            nursery.start_soon(work)
            hosts.append(Host(f"n{number}", node, kernel, source, stop))
        with trio.fail_after(PATIENCE_SECONDS):
            for host in hosts:
                await host.node.ready.wait()
        yield hosts
        nursery.cancel_scope.cancel()
