"""The daemon's main function: opens the parts of a node in order, runs it, and closes them in reverse."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AsyncExitStack, closing
from typing import Any

import trio

from pyminuteman.config.settings import Configuration
from pyminuteman.controller.backends.prober import Prober
from pyminuteman.controller.connection_watch import ConnectionWatch
from pyminuteman.controller.dns import open_names
from pyminuteman.controller.event_log import EventLog
from pyminuteman.controller.node import NodeParts, NodeRunner
from pyminuteman.controller.restart import announce_exit, clear_restart
from pyminuteman.controller.running_node import RunningNode
from pyminuteman.daemon.heap import collect_daily, trim_heap
from pyminuteman.daemon.notify import Notifier
from pyminuteman.daemon.reloading import Reloader
from pyminuteman.daemon.signals import SIGNALS, SignalHandler
from pyminuteman.daemon.starting import enter, join, serving, set_up
from pyminuteman.health.monitor import open_monitor
from pyminuteman.ipvs import NetlinkBackend
from pyminuteman.node import composition as make
from pyminuteman.node.sole_node import be_sole_node
from pyminuteman.node.traffic_watch import watch_traffic


async def run(
    config: Configuration, load: Callable[[], Configuration], plain: Callable[[Configuration], dict[str, Any]]
) -> bool:
    """Run a node until a signal stops it. Return True if it has left the cluster for good.

    ``load`` rereads the configuration, for reloads; ``plain`` renders it without secrets, for the API.

    Raises:
        MinutemanError: The node cannot be started.
    """
    notifier, events = Notifier.from_environment(), EventLog()
    with trio.open_signal_receiver(*SIGNALS) as signals:
        async with trio.open_nursery() as outer:
            handler = SignalHandler(notifier, outer.cancel_scope)
            outer.start_soon(handler.run, signals)
            outer.start_soon(notifier.keep)
            outer.start_soon(collect_daily)
            async with AsyncExitStack() as stack:
                reader, traffic_reader = (stack.enter_context(closing(NetlinkBackend())) for _ in range(2))
                await outer.start(be_sole_node, reader)
                membership = await enter(stack, lambda: make.membership_of(config), notifier)
                await join(config, membership)
                own, watch = make.own_addresses(config, membership), ConnectionWatch(reader)
                store = await enter(stack, lambda: make.store_of(config, membership), notifier)
                await stack.enter_async_context(announce_exit(membership, store, lambda: handler.leaves))
                setup = await set_up(config, events)  # meanwhile the store catches up with the cluster
                names = await stack.enter_async_context(open_names(config.names.dns_bind, config.names.zone, events.emit))
                builder = make.builder(config, own)
                prober = Prober(builder.table, min_timeout_seconds=config.membership.timeout_min_seconds)
                synced = names.publish if names else None
                reconciler = make.reconciler(config, emit=events.emit, host=setup, synced=synced, prober=prober)
                node = NodeRunner(
                    NodeParts(
                        membership=membership,
                        store=store,
                        builder=builder,
                        monitor=await stack.enter_async_context(open_monitor(concurrency=config.health.concurrency)),
                        reconcilers={"": reconciler},
                        events=events,
                        prober=prober,
                        host_status=setup.status if setup is not None else tuple,
                        namespaces=make.namespaces(config, events.emit, prober),
                        own_ports=make.own_ports(config, events.emit),
                    )
                )
                reloader = Reloader(config=config, load=load, node=node, set_policy=builder.set_policy)
                reloader.begin()
                running = RunningNode(
                    node=node,
                    cluster=config.cluster.name,
                    engine=config.store.engine,
                    zone=config.names.zone,
                    plain=lambda: plain(reloader.config),
                    reloading=reloader.reload,
                    outcomes=lambda: watch.reading.backends,
                    dns_metrics=names.metrics if names else dict,
                )
                async with serving(running, config.api, reloader), trio.open_nursery() as nursery:
                    handler.started(reloader, nursery.cancel_scope)
                    nursery.start_soon(node.run)
                    nursery.start_soon(watch.run)
                    nursery.start_soon(watch.follow, events)
                    nursery.start_soon(watch_traffic, traffic_reader, running.traffic, reconciler)
                    nursery.start_soon(running.watch_isolation)
                    nursery.start_soon(clear_restart, store, node.ready)
                    await node.ready.wait()
                    notifier.ready(f"{membership.me.name} in {config.cluster.name}")
                    trim_heap()  # release what imports and the first reading of sources have freed
                notifier.stopping()
            outer.cancel_scope.cancel()
    return handler.leaves
