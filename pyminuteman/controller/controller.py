"""A node's decisions: what it publishes, which backends it probes, and what its kernel should hold. Pure.

    sources -> own claims -> store -> all claims x policy x reach x health x overrides -> desired state

Missing information changes nothing (:mod:`pyminuteman.verdict`):

1. If a source is unreadable, or its description of a VIP is invalid, this node's last claims stay.
2. Unclaimed services found in the kernel at startup stay while an unreadable source may want them. Until the store has been
   read once, services found at startup are not changed at all.
3. Backends on hosts of unknown state are probed (:mod:`pyminuteman.controller.backends.probes`); those on hosts without a daemon are
   checked by their claimants (:mod:`pyminuteman.controller.backends.claimant_checks`).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import chain
from typing import Final

from pyminuteman.addresses import NodeId
from pyminuteman.controller.backends import claimant_checks
from pyminuteman.controller.backends.health_reports import PREFIX as UNHEALTHY
from pyminuteman.controller.backends.health_reports import REASON_MAX_BYTES, HealthReports, read_reports, report_key
from pyminuteman.controller.backends.probes import Answer, KernelTable, Probes
from pyminuteman.controller.backends.reachability import Hosts, addresses_of, hosts_of_members
from pyminuteman.controller.claims.own import ClaimCache, OwnClaims, SourceSnapshot, own_claims
from pyminuteman.controller.claims.reader import ClaimReader, StoreReader
from pyminuteman.controller.desired_state import DesiredStateBuilder
from pyminuteman.controller.drain_reports import Tables, has_connections
from pyminuteman.controller.overrides import DRAIN, WEIGHT, Overrides, read_overrides
from pyminuteman.controller.status import OverrideTarget
from pyminuteman.health.monitor import Health
from pyminuteman.ipvs import Protocol, ServiceKey
from pyminuteman.kv.store import Changes
from pyminuteman.membership.members import Member
from pyminuteman.pieces import Pieces
from pyminuteman.sources.base import SourceState
from pyminuteman.verdict import Verdict
from pyminuteman.vips.desired import DesiredState
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPKey

RESTARTING: Final = "restarting/daemon"
"""The key by which a node announces that its daemon is restarting."""


class Controller:
    """One node's decisions. ``overrides``, ``reports`` and ``hosts`` hold the inputs as last read."""

    def __init__(self, store: StoreReader, builder: DesiredStateBuilder, own_addresses: frozenset[str], probes: Probes) -> None:
        self.overrides = Overrides()
        self.reports = HealthReports()
        self.hosts = Hosts()
        self.probes = probes
        self._store = store
        self._builder = builder
        self._own = own_addresses
        self._reader = ClaimReader(store, builder.claims)
        self._claim_cache = ClaimCache()
        self._known: tuple[dict[NodeId, Member], frozenset[NodeId], tuple[str, ...]] | None = None
        self._agents: dict[NodeId, tuple[str, ...]] = {}
        self._in_kernel: frozenset[ServiceKey] = frozenset()
        self._has_old_claims = False
        self._inherited: set[tuple[str, VIPKey]] = set()
        self._described: dict[str, SourceState] = {}
        """By source, the state last scanned for inherited claims. Saves rescans: ``_inherited`` may never become empty."""
        self._previous_hosts: frozenset[str] = frozenset()
        self._began_cut_off = False
        self._answered: set[BackendKey] = set()

    # Publishing

    def own_claims(self, sources: Sequence[SourceSnapshot], members: Mapping[NodeId, Member]) -> Pieces[OwnClaims]:
        for source in sources if self._inherited else ():
            if source.state is None or source.state is self._described.get(source.name):
                continue
            for vip in source.state.vips:
                self._inherited.discard((source.name, vip.key))
                yield
            self._described[source.name] = source.state
        hosts = self._previous_hosts | {address for member in members.values() for address in addresses_of(member.record)}
        return (
            yield from own_claims(
                sources,
                self._builder.claims,
                node=self._store.me,
                own_addresses=self._own,
                hosts=hosts,
                inherited=self._inherited,
                memory=self._claim_cache,
            )
        )

    def set_local(self, entries: Mapping[str, bytes], published: Collection[str]) -> bool:
        return self._reader.set_local(entries, published)

    def has_daemon(self, host: str) -> bool:
        """Whether the host with this address is a known member of the cluster."""
        return host in self._own or host in self.hosts.heard or host in self.hosts.unheard

    def runs_no_daemon(self, backend: Backend) -> bool:
        return backend.address not in self._own and not self.has_daemon(backend.agent or backend.address)

    def backends_here(self) -> list[Backend]:
        """The backends of TCP VIPs on this host, whoever claims them."""
        placed = chain.from_iterable(self._builder.backends_on(address) for address in self._own)
        return [backend for vip, backend in placed if vip.key.protocol is Protocol.TCP]

    def health_entries(
        self, known: Mapping[BackendKey, Health], own: Collection[BackendKey], here: Collection[BackendKey] = ()
    ) -> dict[str, bytes]:
        """Store entries for the backends that this node checks. Old entries stay until checks decide, even across a restart.

        Args:
            known: The check results.
            own: Backends on this host from this node's sources.
            here: Backends on this host from other nodes' sources; unknown until they have answered once.
        """
        published = self._published_health(key for key, health in known.items() if health.verdict is not Verdict.GOOD)
        self._answered = {key for key in here if key in known and (key in self._answered or known[key].verdict is Verdict.GOOD)}
        entries: dict[str, bytes] = {}
        others: dict[BackendKey, Health] = {}
        for key, health in known.items():
            if key not in own and key not in here:
                others[key] = health
                continue
            entry_key = report_key(key)
            if health.verdict is Verdict.UNKNOWN and entry_key in published:
                entries[entry_key] = published[entry_key]
            elif health.verdict is Verdict.BAD and (key in own or key in self._answered or entry_key in published):
                entries[entry_key] = health.reason.encode()[:REASON_MAX_BYTES]
        return entries | claimant_checks.verdicts(others, published)

    def _published_health(self, backends: Iterable[BackendKey]) -> dict[str, bytes]:
        me = self._store.me
        keys = (
            key
            for backend in backends
            for key in (report_key(backend), f"{claimant_checks.GOOD}{backend}", f"{claimant_checks.BAD}{backend}")
        )
        return {key: value for key in keys if (value := self._store.get_all(key).get(me)) is not None}

    def has_connections(self, drained: OverrideTarget, tables: Tables) -> bool:
        return has_connections(self._drained(drained), self._builder.state, tables)

    def _drained(self, target: OverrideTarget) -> Iterator[tuple[VIP, Backend]]:
        """The backends that a drain covers."""
        if isinstance(target, NodeId):
            for address in self._agents.get(target, ()):
                yield from self._builder.backends_on(address)
            return
        only, key = target
        for vip in self._builder.placed(key):
            if only in {None, vip} and (resolution := self._builder.state.resolutions.get(vip)) is not None:
                yield from ((resolution.vip, backend) for backend in resolution.vip.backends if backend.key == key)

    # Reading the store

    def update(self, changes: Changes) -> Pieces[Overrides | None]:
        """Apply changes of the store. Return the previous overrides if they were re-read, else None."""
        yield from self._reader.update(changes)
        if not changes.everything and not any(key.name.startswith((DRAIN, WEIGHT)) for key in changes.shared):
            return None
        before = self.overrides
        self.overrides = read_overrides({**self._store.shared(DRAIN), **self._store.shared(WEIGHT)})
        return before

    # The desired state

    def begin(self, kernel: KernelTable, members: Mapping[NodeId, Member]) -> Pieces[None]:
        """Prepare the first :meth:`look`, given our services as found in the kernel."""
        self._in_kernel = frozenset(kernel)
        yield from self._builder.judge_changes()
        own = self._builder.claims.claims_by(self._store.me)
        self._inherited = {(claim.source, claim.vip.key) for claim in own}
        self._has_old_claims = bool(own)
        # Hosts that were members before the restart still are, even if not heard from yet.
        backends = chain.from_iterable(claim.vip.backends for claim in own)
        self._previous_hosts = frozenset(
            backend.agent for backend in backends if backend.agent and backend.agent == backend.address
        )
        hosts = hosts_of_members(members, self._restarting())
        self._began_cut_off = hosts.alone and len(own) < len(self._builder.claims)
        lost = [agent for agent in self._builder.agents if agent not in hosts.heard and agent not in self._own]
        self.probes.begin(kernel, (backend for agent in lost for backend in self._builder.backends_on(agent)))

    def look(
        self,
        members: Mapping[NodeId, Member],
        me: Iterable[str],
        sources: Iterable[SourceSnapshot],
        answer_of: Callable[[BackendKey], Answer | None],
        now: float,
    ) -> Pieces[DesiredState]:
        """Compute the desired state.

        ``members`` excludes this node, whose addresses are ``me``. ``answer_of`` returns probe results, timed like ``now``.
        """
        self._update_hosts(members, me)
        hosts, agents, builder = self.hosts, self._agents, self._builder
        yield from builder.judge_changes()
        self.reports = read_reports(self._store.entries(UNHEALTHY), lambda node: agents.get(node, ()), builder.placed)
        failing = claimant_checks.failing(self._store.entries(claimant_checks.BAD), self._store.get_all, builder.claimants)
        # The address of a drained node not heard from since startup is unknown, so a probe must not put backends back.
        is_hidden = self.probes.was_out if self.overrides.node_drains.keys() - agents.keys() else _never
        silent = self.probes.look(
            self._unheard(hosts),
            hosts.heard,
            builder.backends_on,
            lambda backend: None if is_hidden(backend) else answer_of(backend),
            now,
        )
        builder.adjust(self.overrides.adjustments(lambda node: agents.get(node, ()), self.reports.unhealthy | failing, silent))
        builder.set_unknown(self._may_be_wanted(sources))
        state = yield from builder.refreshing(hosts.heard)
        if self._store.is_complete:
            return state
        known = {service: rows for service, rows in state.services.items() if service.key not in self._in_kernel}
        return replace(state, services=known, unknown=frozenset((None,)))

    def _update_hosts(self, members: Mapping[NodeId, Member], me: Iterable[str]) -> None:
        known = dict(members), frozenset(self._restarting()), tuple(me)
        if known == self._known:
            return
        self._known = known
        self.hosts = hosts_of_members(members, known[1])
        self._agents = {node: addresses_of(member.record) for node, member in members.items()} | {self._store.me: known[2]}
        self._builder.set_hosts(chain.from_iterable(self._agents.values()))

    def _restarting(self) -> Collection[NodeId]:
        return self._store.get_all(RESTARTING).keys()

    def _unheard(self, hosts: Hosts) -> dict[str, int | None]:
        """The hosts with backends whose reachability is unknown."""
        unheard: dict[str, int | None] = {agent: port for agent, port in hosts.unheard.items() if agent in self._builder.agents}
        is_cut_off = self._began_cut_off and hosts.alone
        for agent in self._builder.agents if is_cut_off or self.probes.has_inherited else ():
            if agent in self._own or agent in hosts.heard or agent in hosts.unheard:
                continue
            if is_cut_off or any(self.probes.is_inherited(backend.key) for _, backend in self._builder.backends_on(agent)):
                unheard[agent] = None
        return unheard

    def _may_be_wanted(self, sources: Iterable[SourceSnapshot]) -> Iterator[VIPKey | None]:
        """The VIPs that unreadable or invalid sources may want; None means any."""
        for source in sources:
            unknown = {None} if source.state is None else source.state.unknown
            yield from (key for key in unknown if key is not None)
            # Earlier claims in the store stand in for the source; without them it may want anything.
            if None in unknown and (source.publish == "none" or not self._has_old_claims):
                yield None


def _never(_: BackendKey) -> bool:
    return False
