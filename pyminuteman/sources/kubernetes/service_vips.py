"""From Services and EndpointSlices to VIPs. Pure.

1. Updates are incremental, and the result does not depend on their order.
2. Every listed endpoint is a backend: with weight 1 if ready, otherwise 0 so that its connections continue. That is a verdict
   on its health, so it is never held back. While a VIP has no ready endpoint, terminating ones that still serve have weight 1
   (KEP-1669, "Proxy Terminating Endpoints"). They are marked as halted all the same, so that their end is expected.
3. If Services share an address and port, a ClusterIP wins, then a load balancer address, then the oldest Service. Any author
   can set any external address, and must not be able to hijack another Service's traffic.
4. An invalid object keeps its last valid value. Without one, no VIP that it may refer to is removed
   (:attr:`~pyminuteman.sources.base.SourceState.unknown`).

A VIP's principal is the Service's namespace, the unit of access control in a cluster.
"""

from dataclasses import replace
from functools import lru_cache
from itertools import chain
from typing import Any, Final, NamedTuple

from pyminuteman.ipvs.service import Protocol, ServiceFlags
from pyminuteman.sources.base import SourceProblem, SourceState
from pyminuteman.sources.kubernetes.objects import Condition, Listen, Name, Service, Slice, Unreadable, Updates
from pyminuteman.vips.model import VIP, Backend, VIPKey, VIPSettings

_BACKENDS_KEPT: Final = 1 << 15


class _ObjectCache[T]:
    """The objects of one kind.

    Attributes:
        objects: The last valid value of each object.
        unreadable: The error of each currently invalid object.
        is_listed: Whether a full list has been received.
    """

    def __init__(self) -> None:
        self.is_listed = False
        self.objects: dict[Name, T] = {}
        self.unreadable: dict[Name, str] = {}

    def take(self, updates: Updates[T], *, is_whole: bool) -> dict[Name, tuple[T | None, T | None]]:
        """Apply updates, or a full list if ``is_whole``. Return the old and new value of each changed object."""
        self.is_listed |= is_whole
        if is_whole:
            updates = dict.fromkeys(self.objects.keys() | self.unreadable.keys()) | updates
        changes = {}
        for name, now in updates.items():
            self.unreadable.pop(name, None)
            if isinstance(now, Unreadable):
                self.unreadable[name] = now.reason
                continue
            before = self.objects.pop(name, None)
            if now is not None:
                self.objects[name] = now
            if now != before:
                changes[name] = before, now
        return changes


class _Claim(NamedTuple):
    """A Service's claim to an address and port, with its VIP if it gets one. The winning claim sorts first."""

    origin: int
    created: str
    service: Name
    vip: VIP | None


class ServiceVIPs:
    """The VIPs of a cluster, updated incrementally."""

    def __init__(self, scheduler: str, flags: ServiceFlags | None = None) -> None:
        """Set the scheduler and the flags of all VIPs; raise InvalidVIPError if they are invalid."""
        if flags is None:  # without the port, mh sends all connections of a host to one pod
            flags = ServiceFlags.MH_PORT if scheduler == "mh" else ServiceFlags.NONE
        self._udp_settings = VIPSettings(scheduler, flags)
        self._settings = VIPSettings(scheduler, flags & ~ServiceFlags.ONE_PACKET)  # only UDP can have that flag
        VIP(VIPKey.udp("192.0.2.1", 80), settings=self._udp_settings)  # validate early
        self._services = _ObjectCache[Service]()
        self._slices = _ObjectCache[Slice]()
        self._kinds: tuple[tuple[str, _ObjectCache[Any]], ...] = (("Service", self._services), ("EndpointSlice", self._slices))
        self._slices_of: dict[Name, dict[Name, Slice]] = {}
        """EndpointSlices by the name of their Service."""
        self._stale: set[Name] = set()
        """Services to recompute."""
        self._claims: dict[Name, dict[VIPKey, _Claim]] = {}
        self._claimants: dict[VIPKey, set[Name]] = {}
        self._vips: dict[VIPKey, VIP] = {}
        """Sorted by key."""
        self._conflicts: dict[VIPKey, list[SourceProblem]] = {}
        self._rivals: dict[VIPKey, list[VIP]] = {}
        self._left_out: dict[Name, list[SourceProblem]] = {}

    @property
    def is_complete(self) -> bool:
        return all(known.is_listed for _, known in self._kinds)

    @property
    def counts(self) -> tuple[int, int]:
        """How many Services and EndpointSlices there are."""
        return len(self._services.objects), len(self._slices.objects)

    def take_services(self, updates: Updates[Service], *, is_whole: bool) -> None:
        """Apply updated Services, or a full list if ``is_whole``."""
        self._stale |= self._services.take(updates, is_whole=is_whole).keys()

    def take_slices(self, updates: Updates[Slice], *, is_whole: bool) -> None:
        for name, (before, now) in self._slices.take(updates, is_whole=is_whole).items():
            if before is not None:
                siblings = self._slices_of[before.service]
                del siblings[name]
                if not siblings:
                    del self._slices_of[before.service]
                self._stale.add(before.service)
            if now is not None:
                self._slices_of.setdefault(now.service, {})[name] = now
                self._stale.add(now.service)

    def state(self) -> SourceState:
        """Build the current state. Unchanged VIPs keep their identity."""
        disputed: set[VIPKey] = set()
        for name in self._stale:
            disputed |= self._claim(name)
        self._stale.clear()
        is_ordered = True
        for key in disputed:
            claims = sorted(self._claims[name][key] for name in self._claimants.get(key, ()))
            vip = claims[0].vip if claims else None
            if vip is None:
                self._vips.pop(key, None)
            else:
                is_ordered &= key in self._vips
                self._vips[key] = vip
            self._conflicts.pop(key, None)
            self._rivals.pop(key, None)
            if others := claims[1:]:
                reason = f"{key} already belongs to Service {claims[0].service}"
                # Whatever the policy says, a Service must not get the address that the cluster has given to another.
                if rivals := [claim.vip for claim in others if claim.vip is not None and claim.origin == claims[0].origin]:
                    self._rivals[key] = rivals
                    reason += ", unless the policy refuses that one"
                self._conflicts[key] = [SourceProblem(f"Service {claim.service}", reason) for claim in others]
        if not is_ordered:
            self._vips = dict(sorted(self._vips.items(), key=lambda item: item[0].sort_key))
        losers = tuple(vip for key in sorted(self._rivals, key=lambda key: key.sort_key) for vip in self._rivals[key])
        return SourceState(tuple(self._vips.values()), self._problems(), self._unknown(), rivals=losers)

    def _claim(self, name: Name) -> set[VIPKey]:
        """Recompute a Service's claims; return the affected keys."""
        service, before = self._services.objects.get(name, Service()), self._claims.pop(name, {})
        after: dict[VIPKey, _Claim] = {}
        for listen in service.listens:
            if listen.key not in after:  # a load balancer's address may be among the external ones, too
                vip, known = self._vip(name, service, listen) if listen.is_served else None, before.get(listen.key)
                kept = known.vip if known is not None and known.vip == vip else vip
                after[listen.key] = _Claim(listen.origin, service.created, name, kept)
        for key in before.keys() - after.keys():
            self._claimants[key].discard(name)
            if not self._claimants[key]:
                del self._claimants[key]
        for key in after.keys() - before.keys():
            self._claimants.setdefault(key, set()).add(name)
        if after:
            self._claims[name] = after
        self._left_out[name] = [SourceProblem(f"Service {name}", f"no VIP for {reason}") for reason in service.left_out]
        if not self._left_out[name]:
            del self._left_out[name]
        return {key for key in before.keys() | after.keys() if before.get(key) != after.get(key)}

    def _vip(self, name: Name, service: Service, listen: Listen) -> VIP:
        is_ipv6 = ":" in str(listen.key.host)
        conditions: dict[tuple[str, int], Condition] = {}
        for endpoint_slice in self._slices_of.get(name, {}).values():
            port = endpoint_slice.ports.get(listen.port)
            if port is None:
                continue
            for address, condition in endpoint_slice.endpoints:
                if (":" in address) == is_ipv6:
                    # "Endpoints may be duplicated in different EndpointSlices". Either copy may be stale, so ready wins.
                    conditions[address, port] = max(conditions.get((address, port), condition), condition)
        needed = Condition.READY if Condition.READY in conditions.values() else Condition.LAST_RESORT
        backends = tuple(
            _backend(address, port, int(condition >= needed), condition) for (address, port), condition in conditions.items()
        )
        settings = self._udp_settings if listen.key.protocol is Protocol.UDP else self._settings
        if service.persistence is not None:
            settings = replace(settings, persistence=service.persistence)
        return VIP(listen.key, backends, settings, name.namespace)

    def _problems(self) -> tuple[SourceProblem, ...]:
        problems = [*chain.from_iterable(self._left_out.values()), *chain.from_iterable(self._conflicts.values())]
        for kind, known in self._kinds:
            for name, reason in known.unreadable.items():
                outcome = "it stays as it was" if name in known.objects else "no VIP that it may refer to is removed"
                problems.append(SourceProblem(f"{kind} {name}", f"{reason}; until it is fixed, {outcome}"))
        return tuple(sorted(problems))

    def _unknown(self) -> frozenset[VIPKey | None]:
        return (
            frozenset({None})
            if any(known.unreadable.keys() - known.objects.keys() for _, known in self._kinds)
            else frozenset()
        )


@lru_cache(maxsize=_BACKENDS_KEPT)
def _backend(address: str, port: int, weight: int, condition: Condition) -> Backend:
    """Share Backend objects: a VIP is rebuilt whenever one endpoint changes, and the unchanged ones dominate the cost."""
    return Backend(address, port, weight, is_halted=condition is not Condition.READY)
