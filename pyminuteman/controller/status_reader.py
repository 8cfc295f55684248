"""Takes the status of a node from its parts."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from dataclasses import replace
from types import MappingProxyType
from typing import Final

import trio

from pyminuteman import __version__
from pyminuteman.addresses import Endpoint
from pyminuteman.controller.backends.states import BackendStates
from pyminuteman.controller.node import NodeRunner
from pyminuteman.controller.outcomes import Outcome
from pyminuteman.controller.status import Moment, Observation, RunnerStatus, StoreSummary
from pyminuteman.health.monitor import Health
from pyminuteman.ipvs import ServiceKey, ServiceStatistics
from pyminuteman.ipvs.traffic_history import TrafficSample
from pyminuteman.sources.base import SourceStatus
from pyminuteman.strings import abbreviate
from pyminuteman.vips.model import BackendKey


def now() -> Moment:
    """This moment, on both clocks."""
    return Moment(time.time(), trio.current_time())  # noqa: TID251 - shown to people


_SOFTWARE: Final = f"pyminuteman {__version__}"


async def observe(
    node: NodeRunner,
    *,
    cluster: str,
    engine: str,
    zone: str,
    dns_bind: Endpoint | None = None,
    has_default_range: bool = False,
    statistics: bool = False,
    outcomes: Callable[[], Mapping[tuple[ServiceKey, BackendKey], Outcome]] | None = None,
    isolation: str = "",
    notices: tuple[tuple[str, str], ...] = (),
    traffic: tuple[TrafficSample, ...] = (),
    dns_metrics: Mapping[str, float] = MappingProxyType({}),
) -> Observation:
    """Take a consistent snapshot of a node. Only the kernel's counters are awaited, and only with ``statistics``."""
    counters: Mapping[ServiceKey, ServiceStatistics] = {}
    own = node.reconcilers.get("")
    if statistics and own is not None:
        counters = await own.statistics()
    membership, store, monitor = node.membership, node.store, node.monitor
    store_metrics = store.metrics()
    problem = store.problem
    return Observation(
        moment=now(),
        software=_SOFTWARE,
        started_at=node.started_at,
        cluster=cluster,
        me=membership.me,
        members={key: member for key, member in node.members().items() if key != membership.me.id},
        neighbours=tuple(peer.id for peer in membership.active_view),
        store=StoreSummary(engine, ready=not problem, problem=problem, entries=int(store_metrics.get("store_entries", 0))),
        runners=tuple(
            RunnerStatus(
                runner.name, runner.source.name, runner.state, _copied(runner.source.status), runner.stale, runner.age_seconds
            )
            for runner in node.runners
        ),
        desired=node.state,
        judgement=node.judgement,
        orphans=node.orphans,
        node_drains=dict(node.overrides.node_drains),
        backend_drains=dict(node.overrides.backend_drains),
        weights=dict(node.overrides.weights),
        drain_progress=node.drain_progress(),
        faults=node.faults,
        health=node.default_checks,
        verdicts=node.vip_verdicts,
        failed_checks=node.failed_checks() if statistics else {},
        probes=_probes(node.prober.states),
        ejections=dict(node.prober.states.ejections),
        retried=dict(node.prober.states.retried),
        state_times=node.state_times(),
        kernels=tuple(node.reconcilers[name].status for name in sorted(node.reconcilers)),
        held_elsewhere=node.held_elsewhere(),
        statistics=counters,
        outcomes={} if outcomes is None else outcomes(),
        traffic=traffic,
        host=tuple(node.host),
        membership_metrics=membership.metrics(),
        store_metrics=store_metrics,
        health_metrics=monitor.metrics(),
        dns_metrics=dns_metrics,
        second_chance_metrics=_second_chance_metrics(node),
        event_counts=dict(node.events.counts),
        zone=zone,
        dns_bind=dns_bind,
        has_default_range=has_default_range,
        shut_down=node.shut_down(),
        isolation=isolation,
        clones=node.clones.current(trio.current_time()),
        skews=dict(node.clocks.skews),
        notices=(*notices, *_closed_ports(node)),
        unmanaged=node.unmanaged(),
    )


def _closed_ports(node: NodeRunner) -> list[tuple[str, str]]:
    places = sorted(f"{one.record.name} at {one.record.endpoint}" for one in node.membership.unreachable_by_tcp())
    if not places:
        return []
    text = (
        f"this node cannot connect over TCP to {abbreviate(places)}, so VIPs may be missing there. Allow that port, both ways"
    )
    return [("tcp", text)]


def _probes(states: BackendStates) -> dict[BackendKey, Health]:
    return {
        key: Health(not probes.fails, confirmed=True, since=probes.since, reason=probes.reason, checked_at=probes.checked_at)
        for key, probes in states.probes.backends.items()
        if probes.result is not None
    }


def _second_chance_metrics(node: NodeRunner) -> dict[str, float]:
    """Only the host's own connections are counted: a sum over short-lived containers is not monotonic."""
    own, states = node.reconcilers.get(""), node.prober.states
    counts = {} if own is None or own.second_chance is None else own.second_chance.metrics()
    return {**counts, "probes_total": states.probes.probes_total, "ejections_total": states.ejections_total}


def _copied(status: SourceStatus) -> SourceStatus:
    """Copy a mutable status, so that a thread can read it."""
    return replace(status, counters=dict(status.counters))
