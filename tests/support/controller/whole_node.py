"""The one wiring of a whole node on a network in memory. The simulations and the virtual cluster both run it."""

from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, nullcontext
from pathlib import Path
from random import Random

import trio

from pyminuteman.addresses import Endpoint
from pyminuteman.controller.backends.probes.witnesses import Routes
from pyminuteman.controller.backends.watchers.prober import NO_GATEWAYS, Prober
from pyminuteman.controller.claims.entries import ClaimTable
from pyminuteman.controller.claims.sources import Sources
from pyminuteman.controller.desired_state import DesiredStateBuilder
from pyminuteman.controller.event_log import EventLog
from pyminuteman.controller.kernel.reconciler import Reconciler
from pyminuteman.controller.loop import NodeParts, NodeRunner
from pyminuteman.controller.members.clocks import Clocks
from pyminuteman.health.monitor import open_monitor
from pyminuteman.kv import Store, StoreLimits
from pyminuteman.kv.gossip.opening import ALONE_SECONDS, running_store
from pyminuteman.membership import Membership, MembershipConfig, open_membership
from pyminuteman.node.startup.stages import _JOIN_SECONDS
from pyminuteman.testing.simulation.clock import WALL_START
from pyminuteman.vips.policy import Policy
from pyminuteman.vips.table.desired import DesiredTable
from tests.support.memory_transport import MemoryTransport


def wall_time() -> float:
    return WALL_START + trio.current_time()


async def open_runner(
    stack: AsyncExitStack,
    *,
    name: str,
    address: str,
    transport: MemoryTransport,
    contacts: Sequence[Endpoint],
    disk: Path | None,
    rng: Random,
    policy: Policy,
    limits: StoreLimits | None,
    events: EventLog,
    make_sources: Callable[[], Sources],
    make_reconciler: Callable[[], Reconciler],
    config: MembershipConfig | None = None,
    routes: Routes = NO_GATEWAYS,
    join_seconds: float = _JOIN_SECONDS,
    alone_seconds: float | None = None,
    farewell: Callable[[Membership, Store], AbstractAsyncContextManager[object]] = lambda *_: nullcontext(),
) -> NodeRunner:
    """Open the parts on the stack, in the order of :mod:`pyminuteman.node.startup.stages`. The caller runs the loop.

    The block of ``farewell`` ends just before the store closes, so it can still tell the other nodes why this one stops.
    """
    membership = await stack.enter_async_context(
        open_membership(
            name=name,
            config=config,
            transport=transport,
            contacts=contacts,
            insecure=True,
            state_directory=disk,
            rng=rng,
            leave_at_end=False,
        )
    )
    with trio.move_on_after(join_seconds if contacts else 0):
        await membership.wait_joined()
    if alone_seconds is None:
        alone_seconds = ALONE_SECONDS if contacts else 0.0
    path = disk and disk / "store.db"
    store = await stack.enter_async_context(
        running_store(membership, limits=limits, path=path, alone_seconds=alone_seconds, rng=rng, is_of_node=True)
    )
    await stack.enter_async_context(farewell(membership, store))
    table = DesiredTable(own_addresses=[address])
    table.node = str(membership.me.id)
    runner = NodeRunner(
        NodeParts(
            membership=membership,
            store=store,
            sources=make_sources(),
            builder=DesiredStateBuilder(ClaimTable(), table, policy),
            monitor=await stack.enter_async_context(open_monitor(dice=rng)),
            reconcilers={"": make_reconciler()},
            events=events,
            prober=Prober(table, routes=routes, dice=rng),
            clock=wall_time,
        )
    )
    runner.clocks = Clocks(membership, wall_time)
    return runner
