"""Forgets the flows through VIPs whose fixed source address has left this host. Calls block.

The kernel does that by itself only for masqueraded flows (masq_inet_event in net/netfilter/nf_nat_masquerade.c). Each datagram
renews a UDP flow, so a client with one socket would otherwise send from the lost address for good.
"""

from __future__ import annotations

from functools import cache
from ipaddress import ip_address
from socket import IPPROTO_TCP, IPPROTO_UDP

from pyminuteman.addresses import IPV4, IPV6
from pyminuteman.host.filter.sources import Sources
from pyminuteman.host.interfaces.links import LOOPBACK, Links
from pyminuteman.host.interfaces.routing import Routing
from pyminuteman.host.kernel_calls.conntrack import delete_flows, find_masqueraded


class LostSources:
    """Remembers the fixed sources of the caller's namespace.

    A TCP connection is forgotten, and so reset by its server, only once its device has another address. Until then its tunnel
    may return.
    """

    def __init__(self) -> None:
        self._devices: dict[str, str] = {}
        """The device of each address that is or was a fixed source."""
        self._lost: set[str] = set()
        self._replaced: set[str] = set()
        self.is_due = True
        """Whether to call :meth:`forget_flows`. An address may have left before this process began."""

    def note(self, routing: Routing, sources: Sources) -> None:
        """Take a new reading."""
        self._devices |= {source.address: source.device for source in sources if source.address and source.device != LOOPBACK}
        lost = self._devices.keys() - {str(one.address) for one in routing.addresses}
        present = (one for one in routing.addresses if one.device in routing.devices)
        usable = {(routing.devices[one.device].name, one.address.version) for one in present}
        replaced = {address for address in lost if (self._devices[address], ip_address(address).version) in usable}
        self.is_due |= not (lost <= self._lost and replaced <= self._replaced)
        self._lost, self._replaced = lost, replaced

    def forget_flows(self) -> None:
        """Raises HostSetupError if the kernel refuses."""
        self.is_due = False
        with Links() as links:
            is_local = cache(links.is_local)
            for family in (IPV4, IPV6):
                flows = find_masqueraded(family, IPPROTO_UDP, lambda source: not is_local(source))
                if self._replaced:
                    flows += find_masqueraded(
                        family, IPPROTO_TCP, lambda source: source in self._replaced and not is_local(source)
                    )
                delete_flows(flows, unanswered=False)
        for address in self._replaced:
            del self._devices[address]
        self._replaced = set()
