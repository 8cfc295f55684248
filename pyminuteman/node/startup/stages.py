"""The stages in which :func:`~pyminuteman.node.open_node` opens a node, in their order.

Each stage takes what earlier ones have returned, and leaves what it opens on ``stack``. So the parts close in reverse, also if
a later stage fails, and every part outlives those that use it.
"""

from __future__ import annotations

import logging
from contextlib import AsyncExitStack, closing
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import trio

from pyminuteman._util.nurseries import open_background
from pyminuteman.config.settings import Configuration
from pyminuteman.controller.backends.watchers.prober import OWN_ROUTES, Prober
from pyminuteman.controller.commands import Commands
from pyminuteman.controller.connection_watch import ConnectionWatch
from pyminuteman.controller.event_log import EventLog
from pyminuteman.controller.kernel.reconciler import Reconciler
from pyminuteman.controller.kernel.route_watch import watch_routes
from pyminuteman.controller.loop import NodeParts, NodeRunner
from pyminuteman.controller.restart import announce_exit, announce_table_gone, clear_restart
from pyminuteman.controller.status.reader import StatusReader
from pyminuteman.health.monitor import open_monitor
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.hairpin import lacks_docker_proxy
from pyminuteman.host.journal import Journal
from pyminuteman.host.masquerading import masquerading_of
from pyminuteman.host.setup import HostSetup
from pyminuteman.ipvs import IPVSError, NetlinkBackend, TableBackend
from pyminuteman.ipvs.port_groups import is_further_port
from pyminuteman.kv.lapses import LapsingStore
from pyminuteman.membership import Membership
from pyminuteman.membership.driver.trio_driver import has_run_before, knows_of_others, mute_join_warning
from pyminuteman.node.node import Node, Parts
from pyminuteman.node.parts import composition as make
from pyminuteman.node.parts import kernel_parts
from pyminuteman.node.parts.shared_kernel import SharedKernel
from pyminuteman.node.startup import optional_parts
from pyminuteman.node.startup.arguments import Request
from pyminuteman.node.startup.sole_node import be_sole_node
from pyminuteman.node.tasks.address_list import AddressList
from pyminuteman.node.tasks.common_settings import CommonSettings
from pyminuteman.node.tasks.configurator import Configurator
from pyminuteman.node.tasks.fresh_checks import answer_questions
from pyminuteman.node.tasks.host_fault_watch import host_fault_problems, watch_host_faults
from pyminuteman.node.tasks.host_ports import HostPorts
from pyminuteman.node.tasks.isolation_watch import watch_isolation
from pyminuteman.node.tasks.notices import Notices, name_collisions
from pyminuteman.node.tasks.route_repair import RouteRepair
from pyminuteman.node.tasks.saved_pushes import SavedPushes
from pyminuteman.node.tasks.traffic_watch import watch_traffic
from pyminuteman.node.tasks.unsaved import UnsavedFiles
from pyminuteman.node.waits import Waits
from pyminuteman.sources.base import SourceState
from pyminuteman.vips.naming.allocation import MESOS_RANGE

if TYPE_CHECKING:
    from pyminuteman.controller.floating.keeper import LanKeeper
    from pyminuteman.node.parts.fake_checks import FakeChecks
    from pyminuteman.node.tasks.floating_addresses import FloatingAddresses
    from pyminuteman.node.tasks.name_server import NameServer

_JOIN_SECONDS: Final = 5.0
"""How long to wait for a contact before going on alone; joining continues in the background."""
_log = logging.getLogger("pyminuteman.daemon")


class Host(NamedTuple):
    """What a node holds on its host.

    Attributes:
        double: What stands in for the kernel in a test; None on a real host.
        shared_double: The same behind a lock, for the parts that use threads.
        connection_reader: The socket of the watch on connections.
        traffic_reader: That of the watch on traffic. Each reads in a thread of its own.
        journal: The record of changes to the host; None if the host is to be left alone.
    """

    events: EventLog
    double: TableBackend | None
    shared_double: TableBackend | None
    connection_reader: NetlinkBackend
    traffic_reader: NetlinkBackend
    unsaved: UnsavedFiles
    journal: Journal | None
    lans: LanKeeper | None


async def claim_host(config: Configuration, kernel: TableBackend | None, stack: AsyncExitStack) -> Host:
    """Become the only node of this network namespace, before anything is changed there."""
    events = EventLog()
    shared_double: Any = None  # it passes on any call, which no type can say
    if kernel is None:
        connection_reader = stack.enter_context(closing(NetlinkBackend()))
        traffic_reader = stack.enter_context(closing(NetlinkBackend()))
    else:
        shared_double = SharedKernel(kernel)
        connection_reader = traffic_reader = shared_double
    nursery = await stack.enter_async_context(open_background())
    await nursery.start(be_sole_node, connection_reader)

    directories = kernel_parts.state_directories(config) if kernel is None else []
    unsaved = stack.enter_context(UnsavedFiles(directories))
    may_change_host = config.host.setup and kernel is None
    journal = Journal(config.node.state_directory) if may_change_host else None
    # This is early, because the rest of the start may take longer than the lease of a floating address lasts.
    lans = await optional_parts.open_lans(config.host, journal, events, stack)
    return Host(events, kernel, shared_double, connection_reader, traffic_reader, unsaved, journal, lans)


@dataclass(slots=True)
class Cluster:
    """A node's place in its cluster. ``node`` is set by the last stage."""

    membership: Membership
    store: LapsingStore
    node: Node | None = None

    def is_leaving(self) -> bool:
        """Whether the node leaves for good when it closes. One that fails to start does not, so that its VIPs stay."""
        return self.node is not None and self.node.leave_at_end


async def join_cluster(request: Request, host: Host, stack: AsyncExitStack) -> Cluster:
    """Join the other members and open the store. From here on, the node says goodbye however it ends."""
    config = request.config
    membership = await stack.enter_async_context(make.membership_of(config))
    if config.node.realtime and not membership.priority.granted:  # not an error: the unit decides
        _log.info("heartbeats run at ordinary priority, because real-time priority is %s", membership.priority.reason)
    mute_join_warning(membership)  # a node has its status and the event "isolated"
    is_single = request.is_single or await _has_nobody_to_wait_for(config, membership, host)
    if config.cluster.contacts and not is_single:
        with trio.move_on_after(_JOIN_SECONDS):
            await membership.wait_joined()
    store = await stack.enter_async_context(make.store_of(config, membership, is_single=is_single))
    cluster = Cluster(membership, store)
    await stack.enter_async_context(announce_exit(membership, store, cluster.is_leaving))
    return cluster


async def _has_nobody_to_wait_for(config: Configuration, membership: Membership, host: Host) -> bool:
    """The first host of a cluster has itself as its contact."""
    if knows_of_others(membership):
        return False
    if has_run_before(membership) and not make.lacks_saved_store(config):
        return True
    # It may have lost its state. The members that remember it will then call, and bring the VIPs that its kernel still has.
    try:
        return not await trio.to_thread.run_sync(host.connection_reader.read)
    except IPVSError:  # the first sync reports that
        return False


async def set_up_host(request: Request, host: Host, stack: AsyncExitStack) -> HostSetup | None:
    """Set the host up, if there is a journal. Failures are only reported: IPVS does not depend on it, and audits retry."""
    if host.journal is None:
        return None
    settings, has_own_timeout = kernel_parts.host_settings(request.config), bool(request.config.ipvs.tcp_timeout_seconds)
    setup = stack.enter_context(HostSetup(settings, journal=host.journal, idle_timeout=not has_own_timeout))
    setup.expect_daemon()
    try:
        findings = await trio.to_thread.run_sync(setup.set_up)
    except HostSetupError as error:
        host.events.emit("host", str(error))
        if not request.is_program:  # a program has the event, and decides itself what to log
            _log.error("the host is not fully set up, so connections to VIPs may fail: %s", error)
        return setup
    for finding in findings:
        if not finding.ok:
            host.events.emit("host", finding.what)
    return setup


class Loop(NamedTuple):
    """The control loop, with those of its parts that later stages need."""

    runner: NodeRunner
    reconciler: Reconciler
    setup: HostSetup | None
    names: NameServer | None
    fake_checks: FakeChecks | None


async def make_loop(request: Request, host: Host, cluster: Cluster, setup: HostSetup | None, stack: AsyncExitStack) -> Loop:
    """Make the control loop, which turns VIPs and the health of their backends into the kernel's table. It does not run yet."""
    config, events = request.config, host.events
    names = await optional_parts.open_names(config, events, stack)
    own_addresses = partial(make.own_addresses, config, cluster.membership)
    builder = make.builder(config, own_addresses())
    builder.table.node = str(cluster.membership.me.id)
    builder.table.masquerading = masquerading_of(() if setup is None else setup.steps())
    if host.double is None:
        builder.table.lacks_docker_proxy = lacks_docker_proxy
    fake_checks = optional_parts.fake_checks(host.double, settings_name_a_check=request.names_a_check)
    if fake_checks is None:
        prober = Prober(builder.table, routes=OWN_ROUTES)
    else:
        prober = Prober(builder.table, make_check=fake_checks.probe)
    synced = names.publish if names else None  # names follow the kernel's table, so that they lead to VIPs that exist
    reconciler = kernel_parts.reconciler(
        config, emit=events.emit, host=setup, synced=synced, prober=prober, kernel=host.shared_double
    )
    monitor = await stack.enter_async_context(open_monitor(concurrency=config.health.concurrency))
    parts = NodeParts(
        membership=cluster.membership,
        store=cluster.store,
        builder=builder,
        monitor=monitor,
        reconcilers={"": reconciler},
        events=events,
        prober=prober,
        host_status=setup.status if setup is not None else tuple,
        namespaces=kernel_parts.namespaces(config, events.emit, prober),
        own_ports=kernel_parts.own_ports(config, events.emit, host.shared_double),
        own_addresses=own_addresses,
    )
    return Loop(NodeRunner(parts), reconciler, setup, names, fake_checks)


class Interfaces(NamedTuple):
    """What serves programs and operators, and the parts beside the loop that report to its status."""

    parts: Parts
    connections: ConnectionWatch
    notices: Notices
    common: CommonSettings
    floating: FloatingAddresses | None


def make_interfaces(request: Request, host: Host, loop: Loop) -> Interfaces:
    """Make the status and the commands. Each part beside the loop gives the status its figures and problems here."""
    config, runner, names = request.config, loop.runner, loop.names
    configurator = Configurator(config, runner, runner.parts.builder.set_policy, request.readers)
    states = runner.prober.states
    connections = ConnectionWatch(
        host.connection_reader, round_trips=runner.round_trips, refusing=states.refusing, own=states.own_connections
    )
    connections.leave_out(lambda connection: is_further_port(loop.reconciler.groups, connection))
    notices = Notices(runner.membership, configurator, host.journal)
    common = CommonSettings(runner.membership, config)
    status = StatusReader(
        runner=runner,
        cluster=config.cluster.name,
        engine=config.store.engine,
        zone=config.names.zone,
        dns_bind=config.names.dns_bind,
        has_implied_range=config.names.ipv4_range is MESOS_RANGE,  # a range that was set is another object, even if equal
        outcomes=lambda: connections.reading.backends,
        dns_metrics=names.metrics if names else dict,
        reporters=[host_fault_problems, notices.problems, common.problems],
    )
    status.reporters.append(
        lambda: common.lacking_ports(key for key, row in runner.state.resolutions.items() if row.vip.settings.more_ports)
    )
    if names:
        status.reporters += [names.problems, partial(name_collisions, configurator, names)]
    floating = optional_parts.connect_floating(host.lans, status, loop.setup)
    commands = Commands(runner, floating)
    pushes = SavedPushes(config.node.state_directory, runner, commands, host.unsaved.save)
    status.reporters += [host.unsaved.problems, pushes.problems, configurator.saved_addresses.problems]
    parts = Parts(runner, status, commands, configurator, Waits(runner, status, commands), pushes)
    return Interfaces(parts, connections, notices, common, floating)


async def start(
    request: Request, host: Host, cluster: Cluster, loop: Loop, interfaces: Interfaces, *, stack: AsyncExitStack
) -> Node:
    """Start the control loop and the tasks beside it, and return the running node."""
    parts = interfaces.parts
    await trio.to_thread.run_sync(parts.configurator.saved_addresses.load)
    if not request.is_program:  # a program sets its VIPs itself in every run
        await parts.pushes.restore()
        stack.push_async_callback(_empty_if_left, parts.pushes, cluster)
    ports = stack.enter_context(closing(HostPorts(loop.runner, lambda: parts.configurator.config)))
    loop.runner.controller.host_ports = ports.reserve
    loop.runner.controller.drains_ports = lambda: parts.configurator.config.host.drain_ports
    parts.status.reporters.append(ports.problems)
    if interfaces.floating is not None:
        await interfaces.floating.kept_clients.resume()
    reconcilers: list[Reconciler] = []
    stack.push_async_callback(_announce_if_emptied, cluster, reconcilers)
    nursery = await stack.enter_async_context(open_background())
    stack.callback(reconcilers.extend, loop.runner.reconcilers.values())  # the loop forgets other namespaces as it ends
    stack.push_async_callback(_give_back_if_left, ports, cluster)
    nursery.start_soon(ports.run)
    _start_loop(nursery, parts, loop.fake_checks, is_program=request.is_program)
    _start_beside_loop(nursery, request.config, host, loop, interfaces)
    if interfaces.floating is not None:
        await stack.enter_async_context(optional_parts.holding(interfaces.floating, partial(_stops_balancing, cluster, loop)))
    if host.double is None and request.config.host.setup:  # otherwise the routes may be those of another node on this host
        exports = await optional_parts.export_addresses(parts, partial(_stops_balancing, cluster, loop), stack)
        repair = RouteRepair(loop.reconciler, None if exports is None else exports.repair, partial(host.events.emit, "host"))
        parts.status.reporters.append(repair.problems)
        (await stack.enter_async_context(open_background())).start_soon(repair.run)  # it ends before the routes are withdrawn

    # These run first at the end, so that callers learn of it before any part is gone.
    closed = trio.Event()
    stack.callback(host.events.wake_readers)
    stack.callback(closed.set)
    cluster.node = Node(parts, closed)
    return cluster.node


def _start_loop(nursery: trio.Nursery, parts: Parts, fake: FakeChecks | None, *, is_program: bool) -> None:
    """Start the control loop with what feeds its sources."""
    if fake is not None:
        fake.attach(parts.runner)
        nursery.start_soon(fake.follow, parts.runner)
    nursery.start_soon(parts.configurator.share_sources)
    nursery.start_soon(parts.configurator.saved_addresses.run)
    if is_program:
        nursery.start_soon(_begin_without_vips, parts.runner, parts.commands)
    else:
        nursery.start_soon(parts.pushes.run)
    nursery.start_soon(parts.runner.run)


def _start_beside_loop(nursery: trio.Nursery, config: Configuration, host: Host, loop: Loop, interfaces: Interfaces) -> None:
    status = interfaces.parts.status
    nursery.start_soon(interfaces.notices.run)
    nursery.start_soon(interfaces.common.run)
    nursery.start_soon(interfaces.connections.run)
    nursery.start_soon(host.unsaved.run)
    if host.double is None:  # the nodes of a test share one host, whose addresses are none of theirs
        nursery.start_soon(_list_addresses, status, config.host.device)
    if loop.setup is not None and loop.setup.settings.parts.masquerade:
        nursery.start_soon(watch_routes, loop.setup, partial(host.events.emit, "host"))
    nursery.start_soon(interfaces.connections.follow, host.events)
    nursery.start_soon(watch_traffic, host.traffic_reader, status.traffic, loop.reconciler)
    nursery.start_soon(watch_isolation, status.isolation, host.events)
    nursery.start_soon(watch_host_faults, host.events)
    nursery.start_soon(answer_questions, loop.runner)
    nursery.start_soon(clear_restart, loop.runner.store, loop.runner.ready)


def _stops_balancing(cluster: Cluster, loop: Loop) -> bool:
    """Whether the node's end is more than a restart, so that another host must take its floating and exported addresses."""
    return cluster.is_leaving() or loop.reconciler.options.on_exit != "keep"


async def _list_addresses(status: StatusReader, vip_device: str) -> None:
    addresses = AddressList(status.runner, vip_device)
    status.reporters.append(addresses.problems)
    await addresses.run()


async def _give_back_if_left(ports: HostPorts, cluster: Cluster) -> None:
    if cluster.is_leaving():
        await ports.give_back()


async def _announce_if_emptied(cluster: Cluster, reconcilers: list[Reconciler]) -> None:
    if cluster.is_leaving():
        return  # no drain waits for a node that has left
    if all(reconciler.has_emptied for reconciler in reconcilers):
        await announce_table_gone(cluster.membership, cluster.store)


async def _empty_if_left(pushes: SavedPushes, cluster: Cluster) -> None:
    if cluster.is_leaving():
        await pushes.leave()


async def _begin_without_vips(runner: NodeRunner, commands: Commands) -> None:
    """If the program's previous run set no VIPs, this one has none until it sets some.

    A source that was never read may want anything. It would keep services in the kernel that the cluster has dropped while this
    node was away, for as long as a program runs that only follows the others.
    """
    await runner.store.wait_ready()
    await runner.wait_applied()
    (source,) = (source for source in runner.runners if source.name == make.PROGRAM)
    earlier_claims = runner.parts.builder.claims.claims_by(runner.store.me, make.PROGRAM)
    if source.source.status.last_good_at is None and not earlier_claims:
        commands.push(make.PROGRAM, SourceState())
