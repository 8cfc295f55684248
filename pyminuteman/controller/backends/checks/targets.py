"""Selects the backends that this node health-checks. Pure.

The default check is made on the backends of TCP VIPs that are on its own host, and on those that its sources list on hosts
without a daemon. A backend has one default check: that of the first source which has checks enabled. Any other check belongs to
one VIP (:mod:`pyminuteman.controller.backends.checks.verdicts`): the VIP's own, one of UDP or SCTP, or that of a later source.
"""

from bisect import bisect_left
from collections.abc import Collection, Container, Iterable, Sequence
from dataclasses import dataclass, field, replace
from operator import attrgetter
from typing import NamedTuple

from pyminuteman._util.pieces import Pieces, at_once
from pyminuteman.addresses import IPV4, IPV6
from pyminuteman.controller.backends.evidence.shared_results import Pair
from pyminuteman.health.hysteresis import PacedPolicy
from pyminuteman.health.monitor import Target
from pyminuteman.health.options import SourceHealthConfig
from pyminuteman.health.targets import suits, target_maker, target_of
from pyminuteman.ipvs import Protocol
from pyminuteman.vips.choosing.former_addresses import arrivals
from pyminuteman.vips.health_check import HealthCheck
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPKey
from pyminuteman.vips.table.backend_index import BackendIndex


class ListedVIPs(NamedTuple):
    """The VIPs of one source, with its settings for checks.

    Other nodes use this node's results only if it publishes the claims.
    """

    source: str
    health: SourceHealthConfig
    vips: Collection[VIP]
    is_published: bool = True


def has_default_check(vip: VIP) -> bool:
    """Whether its backends have the check that is made once for all VIPs, and that all nodes follow and may repeat."""
    return vip.key.protocol is Protocol.TCP and vip.settings.check is None


def default_target(health: SourceHealthConfig, backend: Backend, own_addresses: Container[str]) -> Target | None:
    """That check of one backend; None if ``health`` has none for TCP."""
    check = health.default_check
    return target_of(check, health, backend, Protocol.TCP, own_addresses) if suits(check, Protocol.TCP) else None


def with_container(backend: Backend, vip: VIP) -> Backend:
    """A backend from the store, with the address of its container if the VIP shows that it has one.

    The store has only ``local``. A container without IPv6 lacks that on its IPv6 backend, but has it on the IPv4 one.
    """
    if backend.is_found_inside:
        return backend
    if backend.local is not None:
        return replace(backend, container_address=backend.local.address)
    if backend.family == IPV4:
        return backend
    for other in vip.backends:
        if other.local is None or other.family == IPV6:
            continue
        if (other.agent, other.port) == (backend.agent, backend.port):
            return replace(backend, container_address=other.local.address)
    return backend


def checks_of_vip(vip: VIP, health: SourceHealthConfig, own_addresses: Container[str]) -> dict[Pair, Target]:
    """The checks of a VIP that has no default check in that sense. That of ``health`` counts if it has none of its own."""
    check, protocol = vip.settings.check or health.default_check, vip.key.protocol
    if not check.kind or (vip.settings.check is None and not suits(check, protocol)):
        return {}
    target = target_maker(check, health, protocol, own_addresses)
    return {(vip.key, backend.key): target(backend) for backend in vip.backends}


class CheckTargets:
    """The health check targets of one node. Those of a VIP are built once, and kept while it is the same object."""

    def __init__(self, own_addresses: Collection[str]) -> None:
        self._own = own_addresses
        self._wanted: dict[str, _SourceBackends] = {}
        self._of_others: dict[Backend, Target | None] = {}
        self._health_of_others: SourceHealthConfig | None = None

    def follow(self, sources: Iterable[ListedVIPs]) -> Pieces[None]:
        """Update from the sources' states."""
        wanted: dict[str, _SourceBackends] = {}
        for name, health, vips, is_published in sources:
            backends = self._wanted.get(name)
            if backends is None or backends.health != health:
                backends = _SourceBackends(self._own, health)
            yield from backends.follow(vips)
            backends.is_published = is_published
            wanted[name] = backends
        self._wanted = wanted

    def prepare(self, daemons: frozenset[str]) -> Pieces[None]:
        """Build in pieces what :meth:`elsewhere` would build at once, which takes seconds after a large push."""
        for wanted in self._wanted.values():
            yield from wanted.prepare(daemons)

    def own(self) -> dict[BackendKey, Target]:
        """Targets on this host that this node's sources list."""
        return _first_of([targets.here for wanted in self._wanted.values() for targets in wanted.vips.values() if targets.here])

    def elsewhere(self, daemons: frozenset[str]) -> dict[BackendKey, Target]:
        """Targets on hosts without a daemon, which no other node would check. ``daemons`` are the addresses of the others."""
        return _first_of([targets for wanted in self._wanted.values() for targets in wanted.elsewhere(daemons)])

    def beyond_connecting(self) -> dict[BackendKey, Target]:
        """The default checks, on any host, that show more than this host's own connections and probes do."""
        targets: dict[BackendKey, Target] = {}
        for wanted in reversed(self._wanted.values()):
            if wanted.health.default_check not in (HealthCheck("syn"), HealthCheck("tcp")):
                targets |= wanted.everywhere()
        return targets

    def of_others(self, here: Iterable[Backend], health: SourceHealthConfig) -> dict[BackendKey, Target]:
        """Targets among ``here``, all backends on this host, that only other nodes' sources list."""
        known = self._of_others if health == self._health_of_others else {}
        others = (backend for backend in here if not any(backend.key in wanted.uses for wanted in self._wanted.values()))
        self._of_others = {backend: known.get(backend) or default_target(health, backend, self._own) for backend in others}
        self._health_of_others = health
        return {backend.key: target for backend, target in self._of_others.items() if target is not None}

    def of_vips(self) -> dict[VIPKey, dict[Pair, Target]]:
        """The checks of this node's sources that belong to one VIP."""
        targets: dict[VIPKey, dict[Pair, Target]] = {}
        earlier: list[_SourceBackends] = []
        for wanted in self._wanted.values():
            found = {targets.vip.key: targets.of_vip for targets in wanted.vips.values() if targets.of_vip}
            if any(wanted.may_differ_from(other) for other in earlier):
                found |= self._second_checks(wanted)
            for vip in found.keys() & targets.keys():
                found[vip] = found[vip] | targets[vip]
            targets |= found
            earlier.append(wanted)
        return targets

    def _second_checks(self, wanted: _SourceBackends) -> dict[VIPKey, dict[Pair, Target]]:
        """A source's default checks of the backends to which an earlier source gives another one."""
        found: dict[VIPKey, dict[Pair, Target]] = {}
        for targets in wanted.vips.values():
            for backend in _with_default_check(targets.vip):
                target = wanted.target(backend)
                if target is not None and target != self._first_target(backend):
                    found.setdefault(targets.vip.key, {})[targets.vip.key, backend.key] = target
        return found

    def _first_target(self, own: Backend) -> Target | None:
        targets = (wanted.target(own) for wanted in self._wanted.values() if own.key in wanted.uses)
        return next(filter(None, targets), None)

    def unpublished(self) -> set[BackendKey]:
        """The backends of this node's sources that none of its published claims has."""
        backends = set[BackendKey]().union(*(wanted.uses for wanted in self._wanted.values() if not wanted.is_published))
        for wanted in self._wanted.values():
            if wanted.is_published:
                backends = backends.difference(wanted.uses)
        return backends

    def listed(self, backend: Backend) -> Target | None:
        """The target that this node's sources give a backend, wherever it is."""
        # Another node may have chosen the container or the name of ``backend`` itself, and would get the check's secrets.
        sources = (wanted for wanted in self._wanted.values() if backend.key in wanted.uses)
        targets = (wanted.target(wanted.as_listed(backend.key)) for wanted in sources)
        return next(filter(None, targets), None)


def _with_default_check(vip: VIP) -> tuple[Backend, ...]:
    return vip.backends if has_default_check(vip) else ()


def _starting_quickly(target: Target) -> Target:
    """The check of a name's new address. The name may move again before a long rise ends, and the VIP would then never open."""
    if not isinstance(target.policy, PacedPolicy):
        return target
    return replace(target, policy=replace(target.policy, starts_quickly=True))


def _first_of(parts: Sequence[dict[BackendKey, Target]]) -> dict[BackendKey, Target]:
    """For each backend, the target of the first part that has one."""
    targets: dict[BackendKey, Target] = {}
    for part in reversed(parts):
        targets.update(part)
    return targets


@dataclass(slots=True, eq=False)
class _VIPTargets:
    """The targets of one VIP. ``elsewhere`` is None until it is asked for."""

    vip: VIP
    of_vip: dict[Pair, Target]
    here: dict[BackendKey, Target]
    elsewhere: dict[BackendKey, Target] | None = None
    arrived: dict[BackendKey, bool] = field(default_factory=dict)


class _SourceBackends:
    """The backends of one source.

    Attributes:
        vips: By ``id`` of the VIP, in the source's order.
        uses: For each backend with the default check, the VIPs that list it.
    """

    def __init__(self, own_addresses: Collection[str], health: SourceHealthConfig) -> None:
        self.health = health
        self.is_published = True
        self.vips: dict[int, _VIPTargets] = {}
        self._index = BackendIndex[_VIPTargets]()
        self.uses = self._index.users
        self._own = own_addresses
        self._daemons: frozenset[str] = frozenset()
        check = health.default_check
        self._make = target_maker(check, health, Protocol.TCP, own_addresses) if suits(check, Protocol.TCP) else None

    def may_differ_from(self, other: _SourceBackends) -> bool:
        """Whether the two sources may give one backend different default checks."""
        if self.health == other.health:
            return False
        return not self.uses.keys().isdisjoint(other.uses.keys())

    def target(self, backend: Backend) -> Target | None:
        """The default check of a backend; None if the source has none for TCP."""
        return None if self._make is None else self._make(backend)

    def as_listed(self, key: BackendKey) -> Backend:
        """A backend as the last of its VIPs lists it."""
        backends = next(reversed(self.uses[key])).vip.backends
        return backends[bisect_left(backends, key, key=attrgetter("key"))]

    def elsewhere(self, daemons: frozenset[str]) -> list[dict[BackendKey, Target]]:
        """For each VIP, its targets on hosts without a daemon."""
        at_once(self.prepare(daemons))
        return [listed.elsewhere for listed in self.vips.values() if listed.elsewhere]

    def prepare(self, daemons: frozenset[str]) -> Pieces[None]:
        if daemons != self._daemons:
            moved, self._daemons = daemons ^ self._daemons, daemons
            for listed in self.vips.values():
                if not moved.isdisjoint([backend.agent or backend.address for backend in listed.vip.backends]):
                    listed.elsewhere = None
        for listed in self.vips.values():
            if listed.elsewhere is None:
                listed.elsewhere = self._targets_of(self._without_daemon(_with_default_check(listed.vip)))
                yield

    def everywhere(self) -> dict[BackendKey, Target]:
        return _first_of([self._targets_of(_with_default_check(listed.vip)) for listed in self.vips.values()])

    def follow(self, vips: Collection[VIP]) -> Pieces[None]:
        """Add new VIPs before dropping old ones, so that a reader in between misses nothing."""
        before, now = self.vips, dict[int, _VIPTargets]()
        listed = dict(zip(map(id, vips), vips, strict=True))
        ended = [before[vip_id] for vip_id in before.keys() - listed.keys()]
        arrived = {targets.vip.key: targets.arrived for targets in ended}
        for vip_id, vip in listed.items():
            if vip_id in before:
                now[vip_id] = before[vip_id]
            else:
                now[vip_id] = self._add(vip, arrived.get(vip.key, {}))
                yield
        self.vips = now
        for of_vip in ended:
            self._index.remove(of_vip, _with_default_check(of_vip.vip))
            yield

    def _add(self, vip: VIP, arrived_before: dict[BackendKey, bool]) -> _VIPTargets:
        if not has_default_check(vip):
            arrived = arrivals(vip.backends, arrived_before)
            targets = checks_of_vip(vip, self.health, self._own)
            targets |= {pair: _starting_quickly(target) for pair, target in targets.items() if arrived.get(pair[1])}
            return _VIPTargets(vip, targets, {}, arrived=arrived)
        own = self._own
        here = [backend for backend in vip.backends if backend.address in own or backend.agent in own]
        listed = _VIPTargets(vip, {}, self._targets_of(here))
        self._index.add(listed, vip.backends)
        return listed

    def _targets_of(self, backends: Iterable[Backend]) -> dict[BackendKey, Target]:
        return {} if self._make is None else {backend.key: self._make(backend) for backend in backends}

    def _without_daemon(self, backends: Iterable[Backend]) -> list[Backend]:
        own = self._own
        elsewhere = [backend for backend in backends if backend.address not in own and backend.agent not in own]
        return [backend for backend in elsewhere if (backend.agent or backend.address) not in self._daemons]
