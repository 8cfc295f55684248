"""A running node: the tasks and I/O around :class:`~pyminuteman.controller.controller.Controller`, which decides.

1. A change only wakes :meth:`NodeRunner._refresh_loop`, which handles all pending changes together. A burst costs one refresh, and a
   silent member is acted on in the same turn of the loop.
2. The first sync waits until the store has been compared with a neighbour (if any), and every source has been read or has
   failed. A failed source's claims from before the restart stay.
3. Claims are withdrawn when their source drops them or is no longer configured, not merely because it fails.
4. Local-only claims (``publish = "none"``) bypass the store, so after a start they are unknown until the source is read.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from math import inf
from typing import Any, Final

import trio

from pyminuteman.addresses import NodeId
from pyminuteman.controller import drain_reports, forgotten, overrides, removals
from pyminuteman.controller.backends import reports, verdicts
from pyminuteman.controller.backends.check_targets import ListedVIPs
from pyminuteman.controller.backends.prober import Prober
from pyminuteman.controller.backends.reachability import addresses_of
from pyminuteman.controller.backends.steering import CheckKey, KernelTable
from pyminuteman.controller.change_events import ChangeEvents
from pyminuteman.controller.claims.entries import PREFIXES
from pyminuteman.controller.claims.faults import gather
from pyminuteman.controller.claims.orphans import PREFIX as ORPHANS
from pyminuteman.controller.claims.publisher import Publisher
from pyminuteman.controller.claims.sources import SourceRunner, Sources
from pyminuteman.controller.claims.standby import PREFIX as READINGS
from pyminuteman.controller.clocks import Clocks
from pyminuteman.controller.clones import Clones
from pyminuteman.controller.controller import Controller
from pyminuteman.controller.desired_state import DesiredStateBuilder
from pyminuteman.controller.event_log import EventLog
from pyminuteman.controller.event_messages import is_about_member, member_event, override_events
from pyminuteman.controller.kernel.intentions import HeldElsewhere, Intentions
from pyminuteman.controller.kernel.namespaces import Namespaces
from pyminuteman.controller.kernel.own_ports import OwnPorts
from pyminuteman.controller.kernel.reconciler import Reconciler
from pyminuteman.controller.node_api import NotNow
from pyminuteman.controller.overrides import Overrides
from pyminuteman.controller.status import DrainProgress, Faults, Names, OverrideTarget
from pyminuteman.controller.wakeups import Wakeups
from pyminuteman.health.monitor import Health, Monitor
from pyminuteman.host.findings import StepStatus
from pyminuteman.ipvs import Scope
from pyminuteman.kv.errors import StoreError
from pyminuteman.kv.store import Changes, Store
from pyminuteman.membership import EpochTaken, Member, Membership, MemberStatus, MemberUp, MemberUpdated
from pyminuteman.time_slice import Rest, in_slices
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.desired import DesiredState
from pyminuteman.vips.model import BackendKey, VIPKey
from pyminuteman.vips.policy import Judgement
from pyminuteman.vips.resolution import BackendTarget
from pyminuteman.vips.state_times import VIPTimes

_PUBLISHED: Final = (
    *PREFIXES,
    *reports.PREFIXES,
    verdicts.PREFIX,
    ORPHANS,
    READINGS,
    drain_reports.PREFIX,
    removals.WRITTEN,
    removals.HELD_BACK,
)
_SETTLE_SECONDS: Final = 10.0
"""How long to wait at startup for the store, and then for the sources, before syncing what is known."""
_DRAIN_POLL_SECONDS: Final = (1.0, 30.0)
"""Minimum and maximum interval of drain polls. Each reads the whole table, and operators mostly wait on recent drains."""
_UNDONE_SECONDS: Final = 3600.0
"""How long undo records stay in the store, for nodes that see them late."""


@dataclass(kw_only=True)
class NodeParts:
    """A node's components. The caller opens and closes them."""

    membership: Membership
    store: Store
    builder: DesiredStateBuilder
    monitor: Monitor[CheckKey]
    reconcilers: dict[str, Reconciler]
    events: EventLog
    prober: Prober
    sources: Sources = field(default_factory=Sources)
    """The initial sources: see :meth:`NodeRunner.set_sources`."""
    host_status: Callable[[], Sequence[StepStatus]] = field(default=tuple)
    namespaces: Namespaces | None = None
    """Further network namespaces to program."""
    own_ports: OwnPorts | None = None
    own_addresses: Callable[[], frozenset[str] | None] = lambda: None
    """Returns this host's addresses as they are now; None if they never change."""
    clock: Callable[[], float] = time.time  # noqa: TID251 - shown to people


class NodeRunner:
    """A cluster node. :meth:`run` does the work; the rest is status and operator commands. For use in one trio loop."""

    def __init__(self, parts: NodeParts) -> None:
        self._parts = parts
        self.membership = parts.membership
        self.store = parts.store
        self.monitor = parts.monitor
        self.reconcilers = parts.reconcilers
        self.events = parts.events
        self.started_at = parts.clock()
        self.ready = trio.Event()
        """Set after the first attempt to sync the kernel."""
        self._builder = parts.builder
        self.prober = parts.prober
        self.clones, self.clocks = Clones(), Clocks(parts.membership)
        self._controller = Controller(parts.store, parts.builder, parts.prober.states, parts.membership.members)
        self._controller.tags = dict(parts.membership.me.tags)
        self._steering = self._controller.steering
        self.check_of = self._steering.check_of
        self._checked: object = None
        self._last_published: object = None
        """The results of a refresh that this node's entries depend on."""
        self.publisher = Publisher(parts.store, parts.events.emit, _PUBLISHED)
        self._own_reconcilers = tuple(parts.reconcilers.values())
        self._change_events = ChangeEvents(parts.events, lambda: self._own_reconcilers, parts.clock, self._host_names)
        self._intentions: Intentions | None = None
        """As of the last refresh."""
        self._wakeups = Wakeups(parts.store)
        self._publish = trio.Event()
        self._published = trio.Event()
        self._refreshed = trio.Event()
        self._drains_changed = trio.Event()
        self._drain_reports: dict[str, bytes] = {}
        self._held_entry: dict[str, bytes] = {}
        self._unshared_results = 0
        self._sources = parts.sources
        self._source_nursery: trio.Nursery | None = None

    # Status

    @property
    def runners(self) -> Sequence[SourceRunner]:
        return self._sources.runners

    @property
    def overrides(self) -> Overrides:
        return self._controller.overrides

    @property
    def health_reports(self) -> reports.HealthReports:
        return self._steering.reports

    @property
    def default_checks(self) -> Mapping[BackendKey, Health]:
        """The results of this node's default checks."""
        return self._steering.of_backends(self.monitor.known())

    def round_trips(self) -> dict[str, float]:
        """How long the handshakes of this node's last default checks took, by the address that the kernel sends to."""
        return self._steering.round_trips(self.monitor.known())

    @property
    def vip_verdicts(self) -> Mapping[verdicts.Pair, verdicts.VIPVerdict]:
        """Those of the checks that belong to one VIP, with this node's latest results."""
        own = self._steering.of_vips(self.monitor.known())
        return {pair: found._replace(own=own.get(pair)) for pair, found in self._steering.verdicts.current.items()}

    def members(self) -> dict[NodeId, Member]:
        """The other members, without those that an operator has forgotten."""
        return self._controller.members()

    def shut_down(self) -> frozenset[NodeId]:
        return self._controller.shut_down(self.members())

    def _host_names(self) -> dict[str, str]:
        records = [member.record for member in self.members().values()]
        names = Names([self.membership.me, *records])
        return {address: names(record.id) for record in records for address in addresses_of(record)}

    def drain_progress(self) -> Mapping[OverrideTarget, DrainProgress]:
        drains = self.overrides.drains
        gone = {MemberStatus.DOWN, MemberStatus.LEFT}
        present = (node for node, member in self.members().items() if member.status not in gone) if drains else ()
        nodes = {self.membership.me.id, *present}
        return {
            target: drain_reports.progress(drain, self.store.get_all(drain_reports.report_key(target)), nodes)
            for target, drain in drains.items()
        }

    def failed_checks(self) -> Mapping[BackendKey, tuple[NodeId, str]]:
        return reports.reasons(self.store)

    def state_times(self) -> Mapping[VIPKey, VIPTimes]:
        return self._change_events.state_times.known()

    @property
    def state(self) -> DesiredState:
        """The desired state as of the last refresh."""
        return self._builder.state

    @property
    def judgement(self) -> Judgement:
        return self._builder.judgement

    def claims_of(self, source: str) -> list[Claim]:
        """This node's claims from one source, which may be from before its restart."""
        return self._builder.claims.claims_by(self.store.me, source)

    @property
    def orphans(self) -> tuple[Claim, ...]:
        return tuple(self._controller.orphans.kept.values())

    @property
    def faults(self) -> Faults:
        faults = gather(self._builder.claims, self.overrides, self.health_reports, self.publisher.unpublished)
        return replace(faults, unshared_results=self._unshared_results)

    def held_elsewhere(self) -> HeldElsewhere | None:
        own = self.reconcilers.get("")
        held = None if own is None else own.status.held
        return removals.held_elsewhere(self.store.get_all(removals.HELD_BACK), self.store.me, held)

    def unmanaged(self) -> tuple[str, ...]:
        """The desired services that the host's table may not have, unless they are excluded on purpose."""
        own, state = self.reconcilers.get(""), self.state
        if own is None or own.status.services >= len(state.services):  # as nearly always, which saves the search
            return ()
        excluded = Scope.networks(*own.options.exclude) if own.options.exclude else ()
        keys = (service.key for service in state.services)
        return tuple(str(key) for key in keys if key not in own.options.services and key not in excluded)

    @property
    def set_up(self) -> Sequence[StepStatus]:
        """The steps without which VIPs do not work on this host."""
        return self._parts.host_status()

    @property
    def host(self) -> Sequence[StepStatus]:
        namespaces = self._parts.namespaces
        followers = filter(None, (reconciler.second_chance for reconciler in self.reconcilers.values()))
        retrying = {step.step: step for follower in followers for step in follower.status()}  # namespaces tend to fail alike
        return [*self.set_up, *(() if namespaces is None else namespaces.status()), *retrying.values()]

    # Operator commands

    async def drain(self, target: OverrideTarget, *, by: str, reason: str) -> None:
        await self._write_override(overrides.drain(self.store, target, by=by, reason=reason, at=self._parts.clock()))

    async def undrain(self, target: OverrideTarget, *, by: str, reason: str) -> None:
        await self._write_override(overrides.undrain(self.store, target, by=by, reason=reason, at=self._parts.clock()))

    async def set_weight(self, target: BackendTarget, weight: int, *, by: str, reason: str) -> None:
        await self._write_override(
            overrides.set_weight(self.store, target, weight, by=by, reason=reason, at=self._parts.clock())
        )

    async def clear_weight(self, target: BackendTarget, *, by: str, reason: str) -> None:
        await self._write_override(overrides.clear_weight(self.store, target, by=by, reason=reason, at=self._parts.clock()))

    async def forget(self, node: NodeId, *, by: str) -> None:
        """Forget a dead member on all nodes, with its claims and its drain.

        Raises:
            NotNow: It is not dead, as far as this node knows; or the store cannot be written.
        """
        member, now = self.members().get(node), self._parts.clock()
        if node == self.store.me or (member is not None and member.status not in {MemberStatus.DOWN, MemberStatus.LEFT}):
            status = MemberStatus.ALIVE if member is None else member.status
            raise NotNow(
                f"this member is {status.value}, not down; to remove a running node, run 'minuteman leave' on its host"
            )
        await self._write_override(forgotten.forget(self.store, node, at=now))
        await self.undrain(node, by=by, reason="the member was forgotten")
        name = str(node) if member is None else member.record.name
        self.events.emit("member_left", f"{name} was forgotten by {by or 'an operator'}", {"node": str(node), "name": name})

    def set_sources(self, sources: Sources) -> None:
        """Replace the sources: start new ones, stop removed ones and withdraw their claims."""
        before, self._sources = self.runners, sources
        for runner in before:
            if runner not in sources.runners:
                runner.end()
        if self._source_nursery is not None:  # otherwise run() starts them
            for runner in sources.runners:
                if runner not in before:
                    self._source_nursery.start_soon(runner.run)
        self.publish()

    def resync(self) -> None:
        """Retry failing sources, and audit the kernel tables."""
        for runner in self.runners:
            runner.retry()
        for reconciler in self.reconcilers.values():
            reconciler.wake(audit=True)
        self.wake()

    async def confirm(self, namespace: str, identity: str) -> None:
        """Apply the change that is held back in a namespace. That of the host's own is applied on all other nodes too.

        Raises:
            NotNow: Nothing is held back, or the held change has another identity.
        """
        elsewhere = None if namespace else self.held_elsewhere()
        if elsewhere is not None and elsewhere.identity == identity:
            try:
                await removals.confirm(self.store, elsewhere.sizes, at=self._parts.clock())
            except StoreError as error:
                raise NotNow(f"the confirmation cannot be sent to the other nodes: {error}") from error
            return
        reconciler, where = self.reconcilers.get(namespace), namespace or "the host"
        held = None if reconciler is None else reconciler.status.held
        if held is None and elsewhere is not None:
            raise NotNow(f"the change that other nodes hold back is now {elsewhere.identity}: review it and confirm again")
        if reconciler is None or held is None:
            raise NotNow(f"nothing is held back in {where}")
        if not reconciler.confirm(identity):
            raise NotNow(
                f"the held change in {where} is now {held.identity}, and would remove {held}: review it and confirm again"
            )
        if namespace:
            await trio.lowlevel.checkpoint()
            return
        try:
            await removals.confirm(self.store, removals.sizes_after(held, self.state), at=self._parts.clock())
        except StoreError as error:
            self.events.emit(
                "refused",
                f"the confirmation applies only here, so repeat it on the other nodes: {error}",
                {"error": str(error)},
            )

    async def _write_override(self, write: Any) -> None:
        try:
            await write
        except StoreError as error:
            raise NotNow(str(error)) from error
        with suppress(StoreError):  # retried with the next override
            await overrides.forget(self.store, before=self._parts.clock() - _UNDONE_SECONDS)

    # Other namespaces

    def admit(self, reconciler: Reconciler) -> None:
        """Send a namespace's reconciler the current and all later desired states. The caller runs it."""
        self.reconcilers[reconciler.name] = reconciler
        for own in self._own_reconcilers:
            reconciler.set_options(own.options)  # as they are since the last reload
        if self._intentions is not None:
            reconciler.want(self.state, intentions=self._intentions)

    def dismiss(self, reconciler: Reconciler) -> None:
        if self.reconcilers.get(reconciler.name) is reconciler:
            del self.reconcilers[reconciler.name]

    # Running

    def wake(self) -> None:
        """Schedule a refresh of the desired state."""
        self._wakeups.wake()

    def publish(self) -> None:
        """Schedule publishing of this node's entries."""
        self._publish.set()

    async def wait_published(self) -> None:
        """Wait until the claims of the present sources are published, or that has failed."""
        self.publish()
        await self._published.wait()

    async def wait_applied(self) -> None:
        """Wait until the present states of the sources have been published, and have reached the host's kernel, or failed to."""
        before = self.store.own().keys()
        await self.ready.wait()
        await self.wait_published()
        # The watch of the store may not have got to these yet.
        await self._update(Changes(frozenset(before | self.store.own().keys()), frozenset(self.store.shared())))
        self.wake()
        await self._refreshed.wait()
        for reconciler in self._own_reconcilers:
            await reconciler.wait_in_effect()

    async def run(self) -> None:
        self.prober.listeners.append(self.wake)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._watch_members)
            nursery.start_soon(self.clocks.run)
            self._source_nursery = nursery
            for runner in self.runners:
                nursery.start_soon(runner.run)
            for reconciler in self._own_reconcilers:
                nursery.start_soon(reconciler.run)
                nursery.start_soon(self._watch_held_back, reconciler)
            if self._parts.namespaces is not None:
                nursery.start_soon(self._parts.namespaces.run, self)
            if self._parts.own_ports is not None:
                nursery.start_soon(self._parts.own_ports.run)
            nursery.start_soon(self._change_events.run)
            nursery.start_soon(self._watch_health)
            nursery.start_soon(self.prober.run)
            with trio.move_on_after(_SETTLE_SECONDS):
                await self.store.wait_ready()
            nursery.start_soon(self._watch_store)
            with trio.move_on_after(_SETTLE_SECONDS):
                while not all(runner.is_settled for runner in self.runners):  # noqa: ASYNC110 - sources do not signal failures
                    await trio.sleep(0.02)
            await self._update(Changes(everything=True))  # load this node's claims from before the restart
            await in_slices(self._controller.begin(await self._in_kernel(), trio.current_time()))
            await self._publish_claims()
            await self._update(Changes(everything=True))  # so that the first refresh sees the new claims
            nursery.start_soon(self._publish_loop)
            nursery.start_soon(self._watch_drains)
            nursery.start_soon(self._refresh_loop)
            self.wake()

    async def _in_kernel(self) -> KernelTable:
        """Our services in the host's kernel, as the previous daemon left them."""
        own = self.reconcilers.get("")
        return (
            {}
            if own is None
            else {
                key: {BackendKey(row.address, row.port): row.weight for row in service.destinations}
                for key, service in (await own.statistics()).items()
            }
        )

    # Publishing

    async def _publish_loop(self) -> None:
        doubts = None
        while True:
            await self._publish.wait()
            self._publish = trio.Event()
            published, self._published = self._published, trio.Event()  # later waiters need the next round
            before, doubts = doubts, [None if runner.state is None else runner.state.unknown for runner in self.runners]
            rest = Rest()
            seconds = await self._publish_claims()
            if doubts != before:  # a source that turns out to be empty changes no claim, but no longer keeps services
                await self._update(Changes(frozenset(self.store.own())))
                self.wake()
            published.set()
            await rest.take()
            if seconds is not None:
                with trio.move_on_after(seconds):
                    await self._publish.wait()
                self._publish.set()

    async def _publish_claims(self) -> float | None:
        """Publish this node's entries and update its local claims. Return the seconds until a retry, if one is needed."""
        if self._parts.own_ports is not None:
            self._parts.own_ports.want([runner.state for runner in self.runners])
        sources = self._sources
        snapshots = sources.snapshots()
        claims = await in_slices(self._controller.own_claims(snapshots))
        standing_by = self._controller.standby.sources
        listed = [
            ListedVIPs(name, sources.health_of(name), vips, name not in standing_by) for name, vips in claims.accepted.items()
        ]
        await in_slices(self._steering.follow(listed, sources.policy))
        written = removals.written_entry(snapshots, self.store.get(self.store.me, removals.WRITTEN) or b"")
        if self._controller.set_local(claims.local.entries, claims.published.entries):
            self.wake()
        others = written | self._held_entry | self._drain_reports | self._controller.orphans.entries
        room = self.publisher.room_beside(len(claims.published.entries) + len(others))
        results, self._unshared_results = reports.fitting(self._health_entries(), room)
        return await self.publisher.publish(claims.published, {**others, **results})

    def _health_entries(self) -> dict[str, bytes]:
        """Update the monitor's targets, and return the health entries to publish."""
        checks = self._steering.checks()
        if checks != self._checked:
            self._checked = checks
            self.wake()  # the verdicts of checks that end no longer count
        self.monitor.watch(checks)
        return self._steering.entries(self.monitor.known())

    async def _watch_health(self) -> None:
        with self.monitor.changes() as changes:
            async for _ in changes:
                self.wake()
                self.publish()

    async def _watch_held_back(self, reconciler: Reconciler) -> None:
        while True:
            await reconciler.wait_synced()
            entry = removals.held_entry(reconciler.status.held, self.state)
            if entry != self._held_entry:
                self._held_entry = entry
                self.publish()

    async def _watch_drains(self) -> None:
        """Report on drains when they change, and while connections remain here."""
        while True:
            self._drains_changed = trio.Event()
            with trio.move_on_after(await self._report_on_drains()):
                await self._drains_changed.wait()

    async def _report_on_drains(self) -> float:
        """Update the drain reports; return the seconds until the next poll."""
        now, (min_seconds, max_seconds) = self._parts.clock(), _DRAIN_POLL_SECONDS
        drains = {
            target: drain for target, drain in self.overrides.drains.items() if now - drain.at < drain_reports.REPORTED_SECONDS
        }
        tables = []
        for reconciler in tuple(self.reconcilers.values()) if drains else ():
            # A cached reading may lack a backend that was added since, and "no connections" is not asked again.
            tables.append(await reconciler.statistics(fresh=True))
            if reconciler.status.services and not tables[-1]:
                return min_seconds  # the statistics are unavailable
        left = {target for target in drains if self._controller.has_connections(target, tables)}
        reports = {
            drain_reports.report_key(target): drain_reports.report(drain, connected=target in left)
            for target, drain in drains.items()
        }
        if reports != self._drain_reports:
            self._drain_reports = reports
            self.publish()
        return min(max_seconds, max(min_seconds, (now - max(drains[target].at for target in left)) / 10)) if left else inf

    # Watching the store and members

    async def _watch_store(self) -> None:
        async with self.store.watch() as watch:
            async for changes in watch:
                await self._update(changes)
                self._wakeups.wake_for(changes)
                await trio.lowlevel.checkpoint()

    async def _update(self, changes: Changes) -> None:
        before = await in_slices(self._controller.update(changes))
        if self.store.me in self._controller.forgotten:
            with suppress(StoreError):  # tried again with the next change
                await forgotten.remember(self.store, self.store.me)
        if before is not None:
            self._drains_changed.set()
            names = Names([self.membership.me, *(member.record for member in self.membership.members().values())])
            for event in override_events(before, self.overrides, since=self.started_at, names=names):
                self.events.emit(*event)

    async def _watch_members(self) -> None:
        with self.membership.notifications() as notifications:
            async for notification in notifications:
                if (event := member_event(notification)) is not None:
                    self.events.emit(*event)
                self.clones.note(notification, trio.current_time())
                if isinstance(notification, EpochTaken):
                    self._follow_address()
                if is_about_member(notification):
                    self.wake()
                if isinstance(notification, MemberUp | MemberUpdated):
                    self.publish()  # backends at its addresses can now be assigned to its host

    def _follow_address(self) -> None:
        """Let the backends at this host's new address be its own, if it has one."""
        own = self._parts.own_addresses()
        if own is not None and own != self._builder.table.own_addresses:
            self._controller.set_own_addresses(own)
            self.events.emit("host", f"this node's address is now {self.membership.me.endpoint}")
            self.publish()
            self.wake()

    # Refreshing the desired state

    async def _refresh_loop(self) -> None:
        while True:
            since = await self._wakeups.wait(self._controller.again_at)
            refreshed, self._refreshed = self._refreshed, trio.Event()  # later waiters need the next round
            rest = Rest()
            await self._refresh(since)
            refreshed.set()
            if not self.ready.is_set():
                for reconciler in self._own_reconcilers:
                    await reconciler.settled.wait()
                self.ready.set()
                continue  # the first round is always long
            await rest.take()

    async def _refresh(self, since: float | None) -> None:
        controller, before = self._controller, self._builder.state
        state = await in_slices(controller.look(self._sources.snapshots(), self.monitor.known(), trio.current_time()))
        self.prober.wake()
        to_publish = (
            self._steering.outline(),
            controller.orphans.entries,
            self._builder.changed_verdicts,
            controller.standby.sources,
        )
        if to_publish != self._last_published:
            self._last_published = to_publish
            self.publish()  # also starts and ends health checks
        self._intentions = controller.intentions()
        for reconciler in self.reconcilers.values():
            reconciler.want(state, since=since, intentions=self._intentions)
        self._change_events.note(before, state, self._builder.take_refusals(), controller.states.hosts.reach)
