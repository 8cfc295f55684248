"""Forgets the flows through VIPs whose source address is out of date. IPVS keeps their backends. Calls block.

The kernel does that by itself only for masqueraded flows, when their address goes or their device changes (masq_inet_event and
nf_nat_oif_changed in net/netfilter). Each datagram renews a UDP flow, so a client with one socket would otherwise keep its
source for good.

1. A UDP flow is forgotten if its source has left the host.
2. It is also forgotten if a new one would get another source, and a direct one would too. That is so for this host's sockets
   without an address, and for any other once its route has left the device. A server may know a session by its source.
3. A TCP connection is forgotten, and so reset by its server, only once its source has left the host and its device has another
   address. Until then its tunnel may return.
"""

from collections.abc import Iterator
from functools import cache, lru_cache, partial
from ipaddress import ip_address, ip_network
from socket import IPPROTO_TCP, IPPROTO_UDP, socket

from pyminuteman._system.local_addresses import address_towards
from pyminuteman.addresses import IPV4, IPV6
from pyminuteman.host.filter.sets import Listed, Port
from pyminuteman.host.filter.sources import SOURCES_MAX, Sources
from pyminuteman.host.interfaces.links import LOOPBACK, Links
from pyminuteman.host.interfaces.route_map import RouteMap
from pyminuteman.host.interfaces.sockets import unbound_udp_ports
from pyminuteman.host.kernel_calls import netlink
from pyminuteman.host.kernel_calls.conntrack import delete_flows, find_masqueraded
from pyminuteman.host.kernel_calls.nfnetlink import Flow

_network = lru_cache(SOURCES_MAX)(ip_network)


class LostSources:
    """Remembers the fixed sources of the caller's namespace."""

    def __init__(self) -> None:
        self._devices: dict[str, set[str]] = {}
        """The devices for which each address is or was a fixed source."""

    def note(self, sources: Sources) -> bool:
        """Take the present sources. Return whether any flow can have a fixed one."""
        for source in sources:
            if source.address and source.device != LOOPBACK:
                self._devices.setdefault(source.address, set()).add(source.device)
        return bool(self._devices)

    def forget_flows(self, routes: RouteMap, sources: Sources, ours: Listed) -> None:
        """Raises HostSetupError or OSError if the kernel refuses."""
        named = (assigned for assigned in routes.addresses if assigned.device in routes.devices)
        usable = {(routes.devices[assigned.device].name, assigned.address.version) for assigned in named}
        with Links() as links, netlink.open_socket() as kernel:
            is_local = cache(links.is_local)
            fits = cache(partial(self._fits, kernel, routes, sources))
            unbound = unbound_udp_ports()

            def is_stale(family: int, flow: Flow, source: str) -> bool:
                if not is_local(source):
                    return True
                follows_route = flow.client[1] in unbound and is_local(flow.client[0])
                if not follows_route and source not in self._devices:
                    return False  # it is masqueraded, perhaps by a container engine's rule
                return not fits(family, source, flow.server[0], follows_route=follows_route)

            lost = {address for address in self._devices if not is_local(address)}
            replaced = {
                address
                for address in lost
                if any((device, ip_address(address).version) in usable for device in self._devices[address])
            }
            for family in (IPV4, IPV6):
                stale = [flow for flow, source in _flows(family, IPPROTO_UDP, ours) if is_stale(family, flow, source)]
                if replaced:
                    stale += [flow for flow, source in _flows(family, IPPROTO_TCP, ours) if source in replaced]
                delete_flows(stale, unanswered=False)
        for address in replaced:
            del self._devices[address]

    def _fits(  # noqa: PLR0917
        self, kernel: socket, routes: RouteMap, sources: Sources, family: int, source: str, server: str, *, follows_route: bool
    ) -> bool:
        """Whether a flow may keep this source. With several ways, it may take any of them."""
        address = ip_address(server)
        route = routes.route_to(kernel, family, int(address))
        if route is None or not route.ways:  # there is nothing better, or the server is on this host
            return True
        for way in route.ways:
            if (device := routes.devices.get(way.device)) is None:  # it is new, so another look follows
                return True
            if not follows_route and device.name in self._devices[source]:
                return True
            rules = (rule for rule in sources if rule.device == device.name and address in _network(rule.network))
            fixed = next((rule.address for rule in rules), "")
            if fixed == source:
                return True
            if not fixed and (source not in self._devices or source == address_towards(server)):
                return True
        return False


def _flows(family: int, protocol: int, ours: Listed) -> Iterator[tuple[Flow, str]]:
    """The flows that our rules have given a source, each with that source."""
    name = "udp" if protocol == IPPROTO_UDP else "tcp"
    for flow in find_masqueraded(family, protocol):
        address, port = flow.target
        if flow.seen_as is not None and ours.masquerades(Port(address, name, port)):
            yield flow, flow.seen_as[0]
