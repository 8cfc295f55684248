"""Finds the conntrack entries that would keep clients from a VIP's working backends. Pure.

1. A TCP connection that still waits for a backend which has been taken out. While its entry exists, IPVS drops the next SYN
   instead of choosing again (``old_ct`` in ip_vs_in_hook), and the client loses one to four seconds.
2. A flow of UDP or SCTP that began before its VIP was served. Its entry sends it where it went then, and each packet renews it.
"""

from __future__ import annotations

from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from typing import Final

from pyminuteman.controller.backends.chances import has_second_chance
from pyminuteman.host.nfnetlink import Flow, Place
from pyminuteman.ipvs import Protocol, ServiceKey
from pyminuteman.vips.desired import DesiredState
from pyminuteman.vips.model import VIPKey
from pyminuteman.vips.resolution import Reason, Resolution
from pyminuteman.vips.sorted_map import differing

_FAILURES: Final = frozenset({Reason.EJECTED, Reason.UNHEALTHY, Reason.SUSPECT, Reason.DOWN})


class StaleFlows:
    """The entries of one address family and protocol that are to be deleted.

    Attributes:
        services: By address and port: for TCP its backends that are out; otherwise those that it has.
    """

    def __init__(self) -> None:
        self.services: dict[Place, frozenset[Place]] = {}

    def __contains__(self, flow: Flow) -> bool:
        if flow.target not in self.services:
            return False
        places = self.services[flow.target]
        if flow.protocol == Protocol.TCP:
            return flow.server in places
        return not flow.has_reply or flow.server not in places  # without a reply, it may have missed the masquerade rule


class FlowChanges:
    """Follows a table's states, and collects the stale flows in ``stale``, by address family and protocol."""

    def __init__(self) -> None:
        self.stale: dict[tuple[int, Protocol], StaleFlows] = {}
        self._resolutions: Mapping[VIPKey, Resolution] = {}
        self._served: AbstractSet[ServiceKey] = frozenset()
        self._unserved: dict[ServiceKey, Resolution] = {}
        """New services of UDP and SCTP that are not in the kernel yet."""

    def follow(self, state: DesiredState, served: AbstractSet[ServiceKey]) -> None:
        """Note a state that is in the kernel, as far as ``served`` says."""
        before, changed = differing(self._resolutions, state.resolutions)
        self._resolutions = state.resolutions
        for service, _ in (pair for resolution in before.values() for pair in resolution.services):
            self._unserved.pop(service.key, None)
        for key, resolution in changed.items():
            if key.protocol is not Protocol.TCP:
                self._unserved.update((one.key, resolution) for one, _ in resolution.services if one.key not in self._served)
            elif has_second_chance(resolution.vip) and (out := _failed(resolution)) - _failed(before.get(key)):
                for service, _ in resolution.services:
                    if service.key in served:
                        self._add(service.key, key.protocol, out)
        for service_key in [key for key in self._unserved if key in served]:
            resolution = self._unserved.pop(service_key)
            places = frozenset((row.address, row.port) for _, rows in resolution.services for row in rows)
            self._add(service_key, resolution.vip.key.protocol, places)
        self._served = served

    def _add(self, key: ServiceKey, protocol: Protocol, places: frozenset[Place]) -> None:
        self.stale.setdefault((key.family, protocol), StaleFlows()).services[key.address, key.port] = places


def _failed(resolution: Resolution | None) -> frozenset[Place]:
    out = set() if resolution is None else {one.backend for one in resolution.exclusions if one.reason in _FAILURES}
    if resolution is None or not out:
        return frozenset()
    backends = (backend for backend in resolution.vip.backends if backend.key in out)
    return frozenset((place.address, place.port) for backend in backends for place in (backend.key, backend.local) if place)
