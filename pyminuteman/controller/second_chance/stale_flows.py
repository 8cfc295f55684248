"""Finds the conntrack entries of TCP connections that still wait for a backend which has been taken out. Pure.

While such an entry exists, IPVS drops the next SYN instead of choosing again (``old_ct`` in ip_vs_in_hook), and the client
loses one to four seconds. A deletion cannot be undone, and breaks a handshake that completes meanwhile. So this host must have
met a refusal or silence there itself.
"""

from collections.abc import Callable, Mapping
from collections.abc import Set as AbstractSet
from typing import Final, NamedTuple

from pyminuteman.controller.second_chance.chances import has_second_chance
from pyminuteman.host.kernel_calls.nfnetlink import Flow, RawEndpoint
from pyminuteman.ipvs import ServiceKey
from pyminuteman.vips.choosing.places import possible_places
from pyminuteman.vips.model import Backend, VIPKey
from pyminuteman.vips.resolution import Reason, Resolution
from pyminuteman.vips.table.desired import DesiredState
from pyminuteman.vips.table.sorted_map import differing

_FAILURES: Final = frozenset({Reason.EJECTED, Reason.UNHEALTHY, Reason.SUSPECT, Reason.DOWN, Reason.LEFT, Reason.SHUT_DOWN})
_WAIT_SECONDS: Final = 5.0
"""By then, a client that waits for a backend has repeated its SYN, and this host has probed."""


class _Out(NamedTuple):
    """A backend that has gone out, and at which this host has not met a failure yet."""

    backend: Backend
    services: list[ServiceKey]
    until: float


class StaleFlows:
    """The entries of one address family that are to be deleted.

    Attributes:
        services: The backends that are out, by the address and port of their service.
    """

    def __init__(self) -> None:
        self.services: dict[RawEndpoint, frozenset[RawEndpoint]] = {}

    def __contains__(self, flow: Flow) -> bool:
        return flow.server in self.services.get(flow.target, ())


class FlowChanges:
    """Follows a table's states, and collects the stale flows in ``stale``, by address family."""

    def __init__(self) -> None:
        self.stale: dict[int, StaleFlows] = {}
        self._resolutions: Mapping[VIPKey, Resolution] = {}
        self._own_addresses: frozenset[str] = frozenset()
        self._out: dict[VIPKey, list[_Out]] = {}

    @property
    def is_waiting(self) -> bool:
        """Whether :meth:`confirm` may find more."""
        return bool(self._out)

    def follow(self, state: DesiredState, served: AbstractSet[ServiceKey], now: float) -> None:
        """Note a state that is in the kernel, as far as ``served`` says. Call :meth:`confirm` next."""
        before, changed = differing(self._resolutions, state.resolutions)
        self._resolutions, self._own_addresses = state.resolutions, state.own_addresses
        waiting = {key: self._out.pop(key, []) for key in before}
        for key, resolution in changed.items():
            if not has_second_chance(resolution.vip):
                continue
            if failed := _failed(resolution):
                services = [service.key for service, _ in resolution.services if service.key in served]
                just_failed = failed - _failed(before.get(key))
                self._out[key] = [_Out(backend, services, now + _WAIT_SECONDS) for backend in just_failed]
                self._out[key] += [out for out in waiting.get(key, ()) if out.backend in failed]

    def confirm(self, has_met_failure: Callable[[Backend], bool], now: float) -> None:
        """Collect the connections that wait for a backend which is out, if this host has met a failure there by now."""
        for vip, waiting in list(self._out.items()):
            endpoints: set[RawEndpoint] = set()
            services: set[ServiceKey] = set()
            for out in waiting:
                if has_met_failure(out.backend):
                    endpoints.update(self._endpoints_of(out.backend))
                    services.update(out.services)
            for service in services:
                self._add(service, endpoints)
            unconfirmed = [out for out in waiting if not endpoints.issuperset(self._endpoints_of(out.backend))]
            self._out[vip] = [out for out in unconfirmed if now < out.until]
            if not self._out[vip]:
                del self._out[vip]

    def _endpoints_of(self, backend: Backend) -> list[RawEndpoint]:
        return [(place.address, place.port) for place in possible_places(backend, self._own_addresses)]

    def _add(self, key: ServiceKey, endpoints: set[RawEndpoint]) -> None:
        services, target = self.stale.setdefault(key.family, StaleFlows()).services, (key.address, key.port)
        services[target] = services.get(target, frozenset()) | endpoints  # the backends that went out earlier still count


def _failed(resolution: Resolution | None) -> frozenset[Backend]:
    if resolution is None or not resolution.exclusions:
        return frozenset()
    keys = (exclusion.backend for exclusion in resolution.exclusions if exclusion.reason in _FAILURES)
    # Plain tuples are hashed several times faster than keys.
    out = {(key.address, key.port) for key in keys}
    return frozenset(backend for backend in resolution.vip.backends if (backend.address, backend.port) in out)
