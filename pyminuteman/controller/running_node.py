"""A running node behind the interface that the API uses."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from math import floor
from typing import Any, Final, NoReturn

import trio

from pyminuteman.addresses import Endpoint, NodeId
from pyminuteman.controller.event_log import EventLog
from pyminuteman.controller.isolation import isolation
from pyminuteman.controller.node import NodeRunner
from pyminuteman.controller.node_api import NodeOperations, NoSuchThing, NotNow, Reloaded
from pyminuteman.controller.outcomes import Outcome
from pyminuteman.controller.restart import announce_shutdown
from pyminuteman.controller.status import Observation, OverrideTarget
from pyminuteman.controller.status_reader import now, observe
from pyminuteman.ipvs import ServiceKey
from pyminuteman.ipvs.traffic_history import TrafficHistory
from pyminuteman.sources.base import SourceState
from pyminuteman.sources.push import PushSource
from pyminuteman.vips.model import BackendKey
from pyminuteman.vips.resolution import BackendTarget

_POLL_SECONDS: Final = 1.0


@dataclass(kw_only=True)
class RunningNode(NodeOperations):
    """The :class:`~pyminuteman.controller.node_api.NodeAPI` of a node, for :func:`pyminuteman.api.open_api`.

    Attributes:
        engine: The store's engine, ``gossip`` or ``etcd``.
        zone: The DNS zone of named VIPs.
        dns_bind: Where the DNS server listens; None if there is none.
        has_default_range: Whether nobody has set ``names.ipv4_range``.
        plain: Returns the configuration without secrets.
        reporters: Each returns the present problems of a part, as kind and text.
    """

    node: NodeRunner
    cluster: str
    engine: str
    zone: str
    dns_bind: Endpoint | None = None
    has_default_range: bool = False
    plain: Callable[[], Mapping[str, Any]] = dict
    reloading: Callable[[], Awaitable[Reloaded]] | None = None
    outcomes: Callable[[], Mapping[tuple[ServiceKey, BackendKey], Outcome]] | None = None
    traffic: TrafficHistory = field(default_factory=TrafficHistory)
    dns_metrics: Callable[[], Mapping[str, float]] = dict
    reporters: list[Callable[[], Iterable[tuple[str, str]]]] = field(default_factory=list)

    @property
    def events(self) -> EventLog:
        return self.node.events

    @property
    def pushed_sources(self) -> Sequence[str]:
        return tuple(runner.name for runner in self.node.runners if isinstance(runner.source, PushSource))

    async def observe(self, *, statistics: bool = False) -> Observation:
        return await observe(
            self.node,
            cluster=self.cluster,
            engine=self.engine,
            zone=self.zone,
            dns_bind=self.dns_bind,
            has_default_range=self.has_default_range,
            statistics=statistics,
            outcomes=self.outcomes,
            isolation=self.isolation(),
            notices=tuple(notice for report in self.reporters for notice in report()),
            traffic=self.traffic.samples,
            dns_metrics=self.dns_metrics(),
        )

    def isolation(self) -> str:
        """Why this node is isolated; empty if it is not."""
        membership, moment = self.node.membership, now()
        return isolation(
            membership.me,
            self.node.members().values(),
            membership.contacts,
            membership.metrics(),
            started_at=moment.clock - (moment.wall - self.node.started_at),
            now=moment.clock,
            wall=moment.wall,
        )

    async def watch_isolation(self) -> NoReturn:
        """Emit an event whenever isolation begins, until cancelled. ``member_up`` marks its end."""
        reported = False
        while True:
            # On the full second, when the store's timer wakes the process anyway.
            await trio.sleep_until(floor(trio.current_time()) + _POLL_SECONDS)
            why = self.isolation()
            if why and not reported:
                self.node.events.emit("isolated", f"this node cannot reach any other node: {why}")
            reported = bool(why)

    async def announce_shutdown(self) -> None:
        await announce_shutdown(self.node.membership, self.node.store)

    def plain_config(self) -> Mapping[str, Any]:
        return self.plain()

    def push(self, source: str, state: SourceState) -> bool:
        for runner in self.node.runners:
            if runner.name == source and isinstance(runner.source, PushSource):
                return runner.source.push(state)
        raise NoSuchThing(f"there is no source {source!r} that accepts pushes")

    async def drain(self, target: OverrideTarget, *, by: str, reason: str) -> None:
        await self.node.drain(target, by=by, reason=reason)

    async def undrain(self, target: OverrideTarget, *, by: str, reason: str) -> None:
        await self.node.undrain(target, by=by, reason=reason)

    async def set_weight(self, target: BackendTarget, weight: int, *, by: str, reason: str) -> None:
        await self.node.set_weight(target, weight, by=by, reason=reason)

    async def clear_weight(self, target: BackendTarget, *, by: str, reason: str) -> None:
        await self.node.clear_weight(target, by=by, reason=reason)

    async def forget(self, node: NodeId, *, by: str) -> None:
        await self.node.forget(node, by=by)

    async def reload(self) -> Reloaded:
        if self.reloading is None:
            raise NotNow("this node has no configuration file to read again")
        return await self.reloading()

    async def confirm(self, namespace: str, identity: str) -> None:
        await self.node.confirm(namespace, identity)
