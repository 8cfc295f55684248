"""Which backends of a VIP at a floating address see their outside clients' addresses. Pure.

:mod:`pyminuteman.host.way_back` has the rules that decide this for each connection, in the same way.
"""

from collections.abc import Container, Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from pyminuteman.ipvs.destination import ForwardingMethod
from pyminuteman.ipvs.service import Protocol
from pyminuteman.vips.choosing.places import place_of_backend
from pyminuteman.vips.model import VIP, Backend

_NO_NODE: Final = "no node of 0.12.0 or later with this floating address has the backend's address on that LAN"
_OTHER_SOURCE: Final = "a UDP server that listens on all addresses would answer outside clients from another address"
_SCTP: Final = 'SCTP is masqueraded unless the VIP has client_address = "keep"'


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

    def obstacle(self, vip: VIP, backend: Backend, here: Container[str]) -> str:
        """Why a backend would see this host's address in place of its client's; empty if it would not."""
        if not self.masquerades or vip.settings.forward is not ForwardingMethod.MASQUERADE:
            return ""
        is_container = place_of_backend(vip, backend, here) != backend.key
        if backend.address in here and not is_container:
            return ""
        if self.fault:
            return self.fault
        way = WayBack() if is_container else self.hosts.get(str(vip.key.host), {}).get(backend.address, WayBack(_NO_NODE))
        if way.obstacle or vip.settings.keeps_clients:
            return way.obstacle
        if vip.key.protocol is Protocol.UDP and not way.is_source:
            return _OTHER_SOURCE
        return _SCTP if vip.key.protocol is Protocol.SCTP else ""
