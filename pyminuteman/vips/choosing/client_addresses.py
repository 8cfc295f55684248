"""Which backends of a VIP at a floating address see their outside clients' addresses. Pure.

:mod:`pyminuteman.host.way_back` has the rules that decide this for each connection, in the same way.
"""

from collections.abc import Container, Mapping
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from pyminuteman.ipvs.destination import ForwardingMethod
from pyminuteman.ipvs.service import Protocol
from pyminuteman.vips.choosing.places import place_inside, place_of_backend
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPKey

_NO_NODE: Final = "no node of 0.12.0 or later with this floating address has the backend's address on that LAN"
_OTHER_SOURCE: Final = "a UDP server that listens on all addresses would answer outside clients from another address"
_PUBLISHED: Final = 'it is a container behind the proxy of its published port. Give the VIP client_address = "keep"'
_THROUGH_PROXY: Final = "with more_ports, a container of this host must publish each port under its own number"
_SCTP: Final = 'SCTP is masqueraded unless the VIP has client_address = "keep"'

type Containers = Mapping[VIPKey, Mapping[BackendKey, BackendKey]]
"""The endpoints inside the containers to which ports of this host lead."""


def may_be_published(vip: VIP, backend: Backend, here: Container[str]) -> bool:
    """Whether only the kernel can say if a backend is a container of this host."""
    if vip.settings.forward is not ForwardingMethod.MASQUERADE:
        return False
    return backend.address in here and (backend.local is None or backend.is_found_inside)


def with_containers(vip: VIP, inside: Mapping[BackendKey, BackendKey]) -> VIP:
    """The VIP as if its source had given these backends ``local``, if it has ``"keep"``.

    Any other stays with the engine's proxy, which follows a container that moves while no daemon runs.
    """
    if not inside or not vip.settings.keeps_clients:
        return vip
    return vip.with_backends(
        replace(backend, agent=backend.agent or backend.address, local=inside[backend.key], is_found_inside=True)
        if backend.key in inside and backend.local is None
        else backend
        for backend in vip.backends
    )


class WayBack(NamedTuple):
    """What is known of one address of a node.

    Attributes:
        obstacle: Why its host does not send replies back; empty if it does.
        is_source: Whether its UDP servers answer outside clients from it.
    """

    obstacle: str = ""
    is_source: bool = True


@dataclass(frozen=True, slots=True)
class WaysBack:
    """How replies return to this host.

    Attributes:
        hosts: For each floating address, the addresses of the other nodes on its LAN.
        fault: Why this host masquerades all connections; empty if it need not.
        masquerades: False if it masquerades none.
    """

    hosts: Mapping[str, Mapping[str, WayBack]] = field(default_factory=dict)
    fault: str = ""
    masquerades: bool = True
    containers: Containers = field(default_factory=dict)

    def obstacle(self, vip: VIP, backend: Backend, here: Container[str]) -> str:
        """Why a backend would see this host's address in place of its client's; empty if it would not."""
        if not self.masquerades or vip.settings.forward is not ForwardingMethod.MASQUERADE:
            return ""
        is_container = place_of_backend(vip, backend, here) != backend.key
        if backend.address in here and not is_container:
            return self._proxy_before(vip, backend, here)
        if self.fault:
            return self.fault
        way = WayBack() if is_container else self.hosts.get(str(vip.key.host), {}).get(backend.address, WayBack(_NO_NODE))
        if way.obstacle or vip.settings.keeps_clients:
            return way.obstacle
        if vip.key.protocol is Protocol.UDP and not way.is_source:
            return _OTHER_SOURCE
        return _SCTP if vip.key.protocol is Protocol.SCTP else ""

    def _proxy_before(self, vip: VIP, backend: Backend, here: Container[str]) -> str:
        """The obstacle of a backend that this host reaches at its own address."""
        if place_inside(backend, here) and vip.settings.more_ports:
            return _THROUGH_PROXY
        return _PUBLISHED if backend.key in self.containers.get(vip.key, ()) else ""
