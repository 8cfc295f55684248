"""Makes the parts of a node that program the kernel, in the host's network namespace and in others."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from ipaddress import ip_address, summarize_address_range
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Final

import trio

from pyminuteman._system.state_files import newest
from pyminuteman.config.settings import Configuration
from pyminuteman.controller.backends.watchers.prober import Prober
from pyminuteman.controller.event_log import Emit
from pyminuteman.controller.kernel.flow_sweeper import FlowSweeper
from pyminuteman.controller.kernel.ledger import FILE_NAME, Ledger
from pyminuteman.controller.kernel.own_ports import OwnPorts
from pyminuteman.controller.kernel.reconciler import Reconciler
from pyminuteman.controller.kernel.resets import Resets
from pyminuteman.controller.kernel.rules_keeper import RuleSet, RulesKeeper
from pyminuteman.controller.kernel.shortcuts import Shortcuts
from pyminuteman.controller.kernel.twins import Twins
from pyminuteman.controller.second_chance.runner import SecondChance
from pyminuteman.host.client_sources import usable_networks
from pyminuteman.host.connections.tracked_connections import TrackingBackend
from pyminuteman.host.filter import containers
from pyminuteman.host.setup import HostSettings, HostSetup
from pyminuteman.ipvs import DrainPolicy, IPVSTable, Scope, TableBackend
from pyminuteman.node.parts.namespace_journal import NamespaceJournal
from pyminuteman.vips.naming.allocation import AddressRange
from pyminuteman.vips.table.desired import DesiredState

if TYPE_CHECKING:
    from pyminuteman.controller.kernel.namespaces import ManagedNamespace, Namespaces, NamespaceSpec

_LEDGERS: Final = "namespaces"


def state_directories(config: Configuration) -> list[Path]:
    """The state directory, and those in it that the node writes to."""
    directory = config.node.state_directory
    return [directory] if config.namespaces.directory is None else [directory, directory / _LEDGERS]


def host_settings(config: Configuration) -> HostSettings:
    """The settings for host set-up. Whether the host routes for others is left to its administrator."""
    sources = usable_networks(
        managed=config.ipvs.managed,
        of_names=[network for addresses in config.names.ranges for network in _exactly(addresses)],
        barred=[*config.ipvs.exclude, *config.policy.denied.texts],
    )
    return replace(config.host, ipv6=config.ipvs.has_ipv6, source_networks=sources)


def _exactly(addresses: AddressRange) -> list[str]:
    """The range's own ``networks`` may reach beyond its end, where a machine may be."""
    first, last = ip_address(addresses.address(0)), ip_address(addresses.address(addresses.size - 1))
    return list(map(str, summarize_address_range(first, last)))


def namespaces(config: Configuration, emit: Emit, prober: Prober) -> Namespaces | None:
    """Build the manager of other network namespaces; None if none are configured."""
    if config.namespaces.directory is None:
        return None
    from pyminuteman.controller.kernel.namespaces import Namespaces  # noqa: PLC0415 - most nodes have none

    ledgers = config.node.state_directory / _LEDGERS
    return Namespaces(
        config.namespaces.directory, make=partial(_manage_namespace, config, emit, prober), ledgers=ledgers, emit=emit
    )


def _manage_namespace(config: Configuration, emit: Emit, prober: Prober, spec: NamespaceSpec) -> ManagedNamespace:
    """Build the reconciler and set-up of a namespace.

    Its packet filter gets only the MSS clamp and the second chance: connections come from the namespace's own address, and it
    routes for nobody. Its journal lies beside its ledger, and is deleted with it.
    """
    from pyminuteman.controller.kernel.namespaces import ManagedNamespace  # noqa: PLC0415 - see above

    host = config.host
    own = host_settings(config)
    is_silent = own.announce == "none"
    inside = replace(own, masquerade="none", portmap_bypass=False) if is_silent else replace(own, announce="inside")
    setup = None
    if host.setup:
        journal = NamespaceJournal(spec.ledger.with_suffix(".journal"))
        setup = HostSetup(inside, netns=spec.path, journal=journal, idle_timeout=not config.ipvs.tcp_timeout_seconds)
        setup.expect_daemon()

    kept = reconciler(
        config,
        emit=emit,
        name=spec.name,
        host=setup,
        prober=prober,
        netns=spec.path,
        ledger=spec.ledger,
        limiter=spec.limiter,
    )
    return ManagedNamespace(kept, setup)


def own_ports(config: Configuration, emit: Emit, kernel: TableBackend | None = None) -> OwnPorts:
    """Build the forwarder that keeps host ports of containers working while their engine is down. It excludes VIP networks."""
    scope = Scope.networks("0.0.0.0/0", "::/0") - config.ipvs.services
    ledger = config.node.state_directory / "own-ports.json"
    config = replace(config, ipvs=replace(config.ipvs, scope=scope, adopt="no", max_loss_percent=100.0))
    return OwnPorts(
        reconciler(config, emit=emit, name="own ports", ledger=ledger, kernel=kernel), has_leftovers=newest(ledger).exists()
    )


def reconciler(
    config: Configuration,
    *,
    emit: Emit,
    name: str = "",
    host: HostSetup | None = None,
    synced: Callable[[DesiredState], object] | None = None,
    kernel: TableBackend | None = None,
    prober: Prober | None = None,
    netns: str | None = None,
    ledger: Path | None = None,
    limiter: trio.CapacityLimiter | None = None,
) -> Reconciler:
    """Build the reconciler of a namespace, by default the host's own. With ``prober``, its connections get a second chance.

    ``kernel`` is a double. It has no connections, and the host's own must not be touched in its name.
    """
    masquerade = config.host.masquerade
    engine = None if not config.host.setup else "auto" if masquerade == "none" else masquerade
    retrying = keeper = shortcuts = None
    twins = Twins()

    def tell(text: str) -> None:
        emit("host", f"{name}: {text}" if name else text, {"namespace": name})

    def open_table(scope: Scope, drain: DrainPolicy | None) -> IPVSTable:
        backend = TrackingBackend(netns, lambda: twins.groups) if kernel is None else kernel
        if kernel is None and drain is not None:  # the other table only reads
            twins.backend = backend
        return IPVSTable(scope=scope, drain=drain, backend=backend, shuffle=Random())  # noqa: S311 - no secret

    sweeper = FlowSweeper(tell, name=name, netns=netns, limiter=limiter)
    if prober is not None and kernel is None:
        retrying = SecondChance(prober, engine=engine, emit=emit, name=name, netns=netns, limiter=limiter)
    if host is not None and retrying is not None:
        of_vips = RuleSet(
            "the VIPs", "firewall", host.restore_rules, lambda: [*host.shortcomings(), *host.shared_backends(built.table)]
        )
        rule_sets = [of_vips, retrying.rule_set]
        replies = containers.ReplyRules(config.host.floating)
        if netns is None:
            rule_sets.append(RuleSet(f"the chain {containers.CHAIN}", containers.STEP, replies.restore))
        keeper = RulesKeeper(
            rule_sets,
            tell=tell,
            on_repair=sweeper.note_repair,
            name=name,
            netns=netns,
            services=host.settings.parts.guard,
            limiter=limiter,
        )
        if netns is None:
            write_replies = partial(keeper.look_at, containers.STEP)
            shortcuts = Shortcuts(replies, write_replies, for_containers=host.settings.parts.masquerade)
    built: Reconciler = Reconciler(
        name,
        open_table=open_table,
        second_chance=retrying,
        shortcuts=shortcuts,
        rules=keeper,
        resets=Resets(tell, netns, limiter) if kernel is None else None,
        sweeper=None if retrying is None else sweeper,
        adoptions=host.adoptions if host is not None and host.settings.parts.masquerade else None,
        twins=twins,
        ledger=Ledger(ledger or config.node.state_directory / FILE_NAME),
        options=config.ipvs,
        emit=emit,
        host=host,
        synced=synced,
        limiter=limiter,
    )
    return built
