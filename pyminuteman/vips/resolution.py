"""Resolves one VIP: which of its backends take connections, and why the others do not. Pure.

1. Every backend becomes a destination with its intended weight, or has an :class:`Exclusion` with the reason.
2. A service *fails open*: if no backend is known to work, it keeps using those most likely to. Weight 0 from a source or an
   operator stays 0. With ``when_all_fail = "refuse"`` it uses none.
3. Weight 0 would not move a flow of UDP or SCTP, so a backend of theirs that is out is removed. It stays if its flows have
   nowhere else to go, or if its host is only suspected and may be back in a moment.
4. The hashing schedulers would refuse the clients of a backend of weight 0 (:mod:`pyminuteman.ipvs.weight_zero`). So ``mh``
   and ``sh`` get their fallback flag, and under ``dh`` the backend is removed if another takes connections.
5. Of the backends that could be used, backups and far ones stand by while they are not needed.
6. The same VIP under the same conditions gives the same destinations, in the same order.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import IntEnum, StrEnum
from functools import lru_cache
from typing import Final, NamedTuple

from pyminuteman.addresses import IPV4, IPV6
from pyminuteman.ipvs.destination import Destination, ForwardingMethod
from pyminuteman.ipvs.errors import InvalidDestinationError, InvalidServiceError
from pyminuteman.ipvs.service import Protocol, Service, ServiceFlags, ServiceKey
from pyminuteman.vips.address_book import AddressBook
from pyminuteman.vips.model import VIP, WEIGHT_MAX, Backend, BackendKey, InvalidVIPError, VIPKey

_ROWS_KEPT: Final = 1 << 15
"""The size of the destination cache. The desired state holds those in use anyway, so an entry adds about 200 bytes."""
Target = tuple[VIPKey | None, BackendKey]
"""A backend behind one VIP; or, with None, behind every VIP that has it."""


class Reach(IntEnum):
    """The reachability of a host, from worst to best. Only DOWN is falsy."""

    DOWN = 0
    """Unreachable: its backends are removed."""
    SUSPECT = 1
    """Silent, but may be back soon: its backends keep their connections, and get no new ones."""
    UP = 2


class Reason(StrEnum):
    """Why a backend is left out, or takes no new connections."""

    SOURCE = "its source gives it weight 0"
    HALTED = "it is stopped or paused"
    OPERATOR = "an operator gives it weight 0"
    DRAINED = "an operator drains it"
    UNHEALTHY = "it fails its health check"
    EJECTED = "connections from this host to it fail"
    WAITING = "it has been out, and must answer this host's probes before it returns"
    SUSPECT = "its host has fallen silent"
    DOWN = "its host is out of reach"
    OTHER_FAMILY = "it is not of the VIP's address family"
    NO_ADDRESS = "the VIP's name has no address in its family"
    SETTINGS = "the kernel could not hold the VIP in its family with these settings"
    DUPLICATE = "another backend of the VIP is reached at the same place"
    INVALID = "the kernel takes no such destination"
    BACKUP = "it is a backup, and an ordinary backend works"
    REPLACED = "no ordinary backend works, so a backup is used"
    FAR = "enough nearer backends work"


@dataclass(frozen=True, slots=True)
class Exclusion:
    """A backend that takes no new connections.

    Attributes:
        held: Whether it stays in the table with weight 0, keeping its connections; otherwise it is left out.
        detail: The host, an error message, or the like. May be empty.
        is_cut: Whether it is left out at once, without a drain, because its VIP has ``cut_connections``.
        has_other_role: Whether its failed check is no fault: see :attr:`Adjustments.other_roles`.
    """

    vip: VIPKey
    backend: BackendKey
    held: bool
    reason: Reason
    detail: str = ""
    is_cut: bool = False
    has_other_role: bool = False

    def __str__(self) -> str:
        verdict = "takes no new connections" if self.held else "is left out"
        return f"{self.vip}: {self.backend} {verdict}: {self.reason}" + (f" ({self.detail})" if self.detail else "")


@dataclass(frozen=True, slots=True)
class FailedOpen:
    """A service that keeps unreachable or unhealthy backends because it has no others.

    Attributes:
        reason: DOWN or SUSPECT: no host is reachable, and those in this state are kept. UNHEALTHY: no reachable backend is
            healthy. EJECTED: connections to all reachable backends fail.
    """

    vip: VIPKey
    service: ServiceKey
    reason: Reason

    def __str__(self) -> str:
        return f"{self.vip} ({self.service}) fails open: all of its backends would be out, because {self.reason}"


@dataclass(frozen=True, slots=True)
class Adjustments:
    """Weight overrides: drains, operator weights, failed checks.

    Raises:
        InvalidVIPError: A weight out of its range.
    """

    unhealthy: frozenset[Target] = frozenset()
    """Backends that fail their health checks."""
    drained: frozenset[Target] = frozenset()
    """Backends that operators take out of service, keeping their connections."""
    drained_agents: frozenset[str] = frozenset()
    """Hosts whose backends are all drained, by address in canonical form."""
    weights: Mapping[Target, int] = field(default_factory=dict)
    """Operator weights, 0 to 65535. A weight for one VIP takes precedence over one for all VIPs."""
    silent: Mapping[BackendKey, Reach] = field(default_factory=dict)
    """The reachability of single backends, where it is worse than that of their hosts."""
    ejected: frozenset[Target] = frozenset()
    """Backends that this host cannot connect to."""
    waiting: frozenset[Target] = frozenset()
    """Backends that have been out, and have not answered for long enough since."""
    other_roles: frozenset[Target] = frozenset()
    """Those of ``unhealthy`` that fail because they serve another VIP, as a replica fails the check of the primary's."""

    def __post_init__(self) -> None:
        for (vip, backend), weight in self.weights.items():
            if isinstance(weight, bool) or not isinstance(weight, int) or not 0 <= weight <= WEIGHT_MAX:
                raise InvalidVIPError(f"{vip or 'every VIP'}: {backend}: {weight!r} is not a weight (0 to {WEIGHT_MAX})")

    @property
    def is_empty(self) -> bool:
        return not (
            self.unhealthy or self.drained or self.drained_agents or self.weights or self.silent or self.ejected or self.waiting
        )

    def weigh(self, vip: VIPKey, backend: Backend) -> tuple[int, Reason]:
        """The weight of a backend that is reachable and healthy; and, if that is 0, why."""
        here, everywhere = (vip, backend.key), (None, backend.key)
        if here in self.drained or everywhere in self.drained or backend.agent in self.drained_agents:
            return 0, Reason.DRAINED
        weight = self.weights.get(here, self.weights.get(everywhere))
        return (backend.weight, _why_zero(backend)) if weight is None else (weight, Reason.OPERATOR)

    def fails(self, vip: VIPKey, backend: Backend) -> bool:
        """Whether it fails its health check."""
        return (vip, backend.key) in self.unhealthy or (None, backend.key) in self.unhealthy


class _Trouble(IntEnum):
    """What is wrong with a backend, from least to worst. One that answers wrongly may still serve some requests."""

    NONE = 0
    WAITING = 1
    UNHEALTHY = 2
    EJECTED = 3


def _trouble(adjustments: Adjustments, vip: VIPKey, backend: Backend, *, fails: bool) -> _Trouble:
    targets = (vip, backend.key), (None, backend.key)
    if adjustments.ejected and not adjustments.ejected.isdisjoint(targets):
        return _Trouble.EJECTED
    if fails:
        return _Trouble.UNHEALTHY
    return _Trouble.WAITING if adjustments.waiting and not adjustments.waiting.isdisjoint(targets) else _Trouble.NONE


def _why_zero(backend: Backend) -> Reason:
    return Reason.HALTED if backend.is_halted else Reason.SOURCE


_NO_ADJUSTMENTS = Adjustments()


@dataclass(frozen=True, slots=True)
class Conditions:
    """The inputs of resolution, besides the VIP and its addresses.

    Attributes:
        reach: Returns the reachability of a host address.
        own_addresses: This host's, in canonical form. They are always reachable, and their port mappings are bypassed.
        near: For each tag of this node, the addresses of the hosts whose nodes have the same value.
    """

    reach: Callable[[str], Reach]
    own_addresses: frozenset[str] = frozenset()
    adjustments: Adjustments = _NO_ADJUSTMENTS
    near: Mapping[str, frozenset[str]] = field(default_factory=dict)

    def reach_of(self, backend: Backend) -> Reach:
        """The reachability of a backend's host; UP if it has none."""
        return Reach.UP if not backend.agent or backend.agent in self.own_addresses else self.reach(backend.agent)


@dataclass(frozen=True, slots=True)
class Resolution:
    """A VIP as the kernel should hold it: at most one service per address family.

    Attributes:
        slow_starts: The backends that are in a slow start, each with the percentage of its weight that it has reached.
    """

    vip: VIP
    services: tuple[tuple[Service, tuple[Destination, ...]], ...] = ()
    exclusions: tuple[Exclusion, ...] = ()
    failed_open: tuple[FailedOpen, ...] = ()
    slow_starts: tuple[tuple[BackendKey, int], ...] = ()


class _Candidate(NamedTuple):
    backend: Backend
    destination: Destination
    reach: Reach
    fails: bool = False
    trouble: _Trouble = _Trouble.NONE
    zero_reason: Reason | None = None
    """The reason if its weight is 0; None without adjustments."""


def resolve(vip: VIP, book: AddressBook, conditions: Conditions) -> Resolution:
    """Resolve a VIP into IPVS services. Settings and backends that the kernel cannot hold are left out with a reason."""
    of_family: dict[int, list[Backend]] = {
        IPV4: [backend for backend in vip.backends if ":" not in backend.address],
        IPV6: [backend for backend in vip.backends if ":" in backend.address],
    }
    services: list[tuple[Service, tuple[Destination, ...]]] = []
    exclusions: list[Exclusion] = []
    failures: list[FailedOpen] = []
    host = vip.key.host
    for family, backends in of_family.items():
        if isinstance(host, str):
            # Without backends, too: connections to the address are refused then, and do not reach the host's own port.
            address, reason = host if family == _family(host) else None, Reason.OTHER_FAMILY
        else:
            address, reason = book.address(host, family) if backends else None, Reason.NO_ADDRESS
        if address is None:
            detail = "" if isinstance(host, str) else book.reason(host, family)
            exclusions += _all_out(vip, backends, reason, detail)
            continue
        try:
            service = vip.settings.service(ServiceKey(vip.key.protocol, address, vip.key.port))
        except InvalidServiceError as error:
            exclusions += _all_out(vip, backends, Reason.SETTINGS, str(error))
            continue
        destinations, failed = _destinations(vip, backends, conditions, exclusions)
        if service.scheduler in {"mh", "sh"} and not all(row.weight for row in destinations):
            service = replace(vip.settings, flags=service.flags | ServiceFlags.SH_FALLBACK).service(service.key)
        services.append((service, destinations))
        failures += [FailedOpen(vip.key, service.key, why) for why in failed]
    exclusions.sort(key=lambda exclusion: exclusion.backend)
    return Resolution(vip, tuple(services), tuple(exclusions), tuple(failures))


def _destinations(
    vip: VIP, backends: Sequence[Backend], conditions: Conditions, exclusions: list[Exclusion]
) -> tuple[tuple[Destination, ...], list[Reason]]:
    """The destinations of one service, and its reasons for failing open."""
    candidates = _without_harmful_suspicion(vip, _candidates(vip, backends, conditions, exclusions))
    eligible = [candidate for candidate in candidates if candidate.destination.weight]
    best = max({candidate.reach for candidate in eligible}, default=Reach.UP)
    failed = [] if best is Reach.UP else [Reason.SUSPECT if best is Reach.SUSPECT else Reason.DOWN]
    standing = [candidate for candidate in eligible if candidate.reach is best]
    least = min({candidate.trouble for candidate in standing}, default=_Trouble.NONE)
    if least >= _Trouble.UNHEALTHY:
        are_unhealthy = all(candidate.fails for candidate in standing if candidate.trouble is least)
        failed.append(Reason.UNHEALTHY if are_unhealthy else Reason.EJECTED)
    usable = [candidate for candidate in standing if candidate.trouble is least]
    if failed and vip.settings.refuses:
        failed, best, least, usable = [], Reach.UP, _Trouble.NONE, []
    spare = _standing_by(vip, candidates, usable, conditions, all_fail=bool(failed))
    if len(usable) == len(candidates) and not spare:
        return tuple([candidate.destination for candidate in candidates]), failed
    destinations: list[Destination] = []
    protocol = vip.key.protocol
    for backend, destination, reach, fails, trouble, zero_reason in candidates:
        if reach >= best and destination.weight and trouble <= least and not (spare and backend.key in spare):
            destinations.append(destination)
            continue
        held, detail = protocol is Protocol.TCP or not eligible, ""
        if reach < best:
            # Moving a UDP flow loses little, so that happens as soon as this host has seen the silence for itself.
            keeps_flows = destination.weight > 0 and (protocol is Protocol.SCTP or not trouble)
            held, detail = reach is Reach.SUSPECT and (held or keeps_flows), backend.agent
            reason = Reason.SUSPECT if reach is Reach.SUSPECT else Reason.DOWN
        elif not destination.weight:
            reason = zero_reason or _why_zero(backend)
        elif trouble > least:
            reason = Reason.UNHEALTHY if fails else Reason.EJECTED if trouble is _Trouble.EJECTED else Reason.WAITING
        else:
            reason = spare[backend.key]
        is_cut = fails and vip.settings.cut_connections
        held = held and not is_cut and not (eligible and vip.settings.scheduler == "dh")
        has_role = reason is Reason.UNHEALTHY and (vip.key, backend.key) in conditions.adjustments.other_roles
        exclusions.append(
            Exclusion(vip.key, backend.key, held, reason, "it has another role" if has_role else detail, is_cut, has_role)
        )
        if held:
            destinations.append(_row(destination.address, destination.port, 0, destination.forward))
    assert not usable or any(row.weight for row in destinations), "standing by leaves at least one backend"
    return tuple(destinations), failed


def _without_harmful_suspicion(vip: VIP, candidates: list[_Candidate]) -> list[_Candidate]:
    """A suspicion may be about the daemon alone. Without another backend to use, acting on it would only refuse clients."""
    if not vip.settings.refuses:
        return candidates
    if any(one.destination.weight and one.reach is Reach.UP and one.trouble < _Trouble.UNHEALTHY for one in candidates):
        return candidates
    return [one._replace(reach=Reach.UP) if one.reach is Reach.SUSPECT else one for one in candidates]


def _standing_by(
    vip: VIP, candidates: Sequence[_Candidate], usable: Sequence[_Candidate], conditions: Conditions, *, all_fail: bool
) -> dict[BackendKey, Reason]:
    """The usable backends that are not needed."""
    backups = [one.backend for one in usable if one.backend.backup]
    if not backups and not vip.settings.prefer:
        return {}
    ordinary = [one.backend for one in usable if not one.backend.backup]
    # A server of apologies often fails the VIP's check, and is still better than an ordinary backend that does.
    if backups and (all_fail or not ordinary):
        used, spare = backups, dict.fromkeys((backend.key for backend in ordinary), Reason.REPLACED)
    else:
        used, spare = ordinary, dict.fromkeys((backend.key for backend in backups), Reason.BACKUP)
    prefer = vip.settings.prefer
    hosts = frozenset[str]() if prefer == "host" else conditions.near.get(prefer)
    if hosts is None or all_fail or not used:
        return spare
    near = {
        backend.key
        for backend, destination, *_ in candidates
        if (backend.weight or destination.weight) and backend.backup == used[0].backup
        if (host := backend.agent or backend.address) in hosts or host in conditions.own_addresses
    }
    if near and 2 * sum(backend.key in near for backend in used) >= len(near):
        spare.update((backend.key, Reason.FAR) for backend in used if backend.key not in near)
    return spare


def _candidates(vip: VIP, backends: Sequence[Backend], conditions: Conditions, exclusions: list[Exclusion]) -> list[_Candidate]:
    """The backends that the kernel can hold, with their weights before reachability and health are applied."""
    candidates: list[_Candidate] = []
    places: dict[tuple[str, int], BackendKey] = {}
    adjustments, own = conditions.adjustments, conditions.own_addresses
    are_adjusted, forward = not adjustments.is_empty, vip.settings.forward
    reaches = {agent: conditions.reach_of(one) for agent, one in {backend.agent: backend for backend in backends}.items()}
    # Two backends of a VIP can collide only through their host-local endpoints.
    may_collide = any(backend.local is not None and backend.agent in own for backend in backends)
    # A new container may get the address of one that has just ended, so a backend with a weight has the first claim.
    for backend in sorted(backends, key=lambda one: not one.weight) if may_collide else ():
        place = place_of_backend(vip, backend, own)
        places.setdefault((place.address, place.port), backend.key)
    for backend in backends:
        place = place_of_backend(vip, backend, own) if may_collide else backend.key
        weight, reach, fails, trouble, zero_reason = backend.weight, reaches[backend.agent], False, _Trouble.NONE, None
        if are_adjusted:
            weight, zero_reason = adjustments.weigh(vip.key, backend)
            fails = adjustments.fails(vip.key, backend)
            trouble = _trouble(adjustments, vip.key, backend, fails=fails)
            reach = min(reach, adjustments.silent.get(backend.key, reach))
        try:
            destination = _row(place.address, place.port, weight, forward)
        except InvalidDestinationError as error:
            exclusions.append(Exclusion(vip.key, backend.key, held=False, reason=Reason.INVALID, detail=str(error)))
            continue
        if may_collide and (first := places[place.address, place.port]) != backend.key:
            reason, detail = (Reason.HALTED, "") if backend.is_halted else (Reason.DUPLICATE, str(first))
            exclusions.append(Exclusion(vip.key, backend.key, held=False, reason=reason, detail=detail))
            continue
        candidates.append(_Candidate(backend, destination, reach, fails, trouble, zero_reason))
    return candidates


@lru_cache(maxsize=_ROWS_KEPT)
def _row(address: str, port: int, weight: int, forward: ForwardingMethod) -> Destination:
    """Cached: rebuilding unchanged destinations took three quarters of the time to resolve a VIP."""
    return Destination(address, port, weight, forward)


def place_of_backend(vip: VIP, backend: Backend, own_addresses: frozenset[str]) -> BackendKey:
    """The endpoint at which this host reaches a backend. Only masquerading can change the port."""
    local = backend.local
    if (
        local is not None
        and backend.agent in own_addresses
        and vip.settings.forward is ForwardingMethod.MASQUERADE
        and _family(local.address) == _family(backend.address)
    ):
        return local
    return backend.key


def _all_out(vip: VIP, backends: Sequence[Backend], reason: Reason, detail: str) -> list[Exclusion]:
    return [Exclusion(vip.key, backend.key, held=False, reason=reason, detail=detail) for backend in backends]


def _family(address: str) -> int:
    return IPV6 if ":" in address else IPV4
