"""The routes by which this host's own programs reach its VIPs. Calls block, and may raise HostSetupError.

A program's packet is built for the local route to the VIP, and only then does IPVS send it to a backend. The route that the
kernel makes for an address is wrong for that in three ways, so ours goes before it:

1. It forgets what routers say about the path's MTU, so an IPv4 upload hangs at a tunnel. The kernel files that under the route
   whose device the packet left by (__ip_rt_update_pmtu in net/ipv4/route.c), which is lo. So our route names lo.
2. Every datagram fits the loopback's MTU, so it is marked "don't fragment", and IPVS drops it if it is too large for the way to
   the backend (ensure_mtu_is_adequate in ip_vs_xmit.c). A route whose MTU is *locked* sets no such mark (ip_dont_fragment in
   include/net/ip.h). Only an address with a UDP service gets that, since TCP does better by finding the path's MTU.
3. Its source is the VIP itself, so a scheduler that hashes the client's address takes all hosts for one client. Such a VIP gets
   a source of its own, which differs from host to host. The host's own address would not do: IPVS tells replies apart by the
   client's address and port, and would take those of a direct connection from the same port for its own.

IPv6 needs only the third. It has no cure for the second, because IPVS refuses any large datagram that did not arrive in
fragments.

Open connections need their source. So a source that is replaced stays on the device until the host's last VIP goes. It is
marked by a route from itself to itself, which outlasts a restart.
"""

import socket
from collections.abc import Collection
from typing import NamedTuple

from pyminuteman.host.client_sources import USUAL_NETWORKS, Sources
from pyminuteman.host.interfaces import messages
from pyminuteman.host.interfaces.links import Announce, Link, Links
from pyminuteman.host.interfaces.messages import LOOPBACK_INDEX, Route


class Needs(NamedTuple):
    """The announced VIP addresses, those of them with a UDP service, and those whose services tell clients apart by address."""

    addresses: frozenset[str]
    with_udp: frozenset[str] = frozenset()
    hashed: frozenset[str] = frozenset()
    source_networks: tuple[str, ...] = USUAL_NETWORKS


class ClientRoutes:
    """The routes of one namespace. It remembers what it has read until :meth:`forget`. Not thread safe."""

    def __init__(self, mode: Announce, floating: Collection[str]) -> None:
        self._mode, self._floating = mode, floating
        self._routes: dict[str, Route] | None = None
        self._is_fresh = False
        """Whether the routes have been read since they were last followed."""

    def forget(self) -> None:
        self._routes = None

    def sources(self, links: Links, link: Link | None) -> frozenset[str]:
        """The addresses that exist only as the sources of these routes."""
        return self._sources_of(self._read(links, link).values())

    def by_address(self, links: Links, link: Link | None) -> dict[str, str]:
        """The same addresses, by the address that each is the source for."""
        return {address: source for address, route in self._read(links, link).items() for source in self._sources_of([route])}

    def _sources_of(self, routes: Collection[Route]) -> frozenset[str]:
        if self._mode is Announce.INSIDE:  # there the source is the namespace's own address
            return frozenset()
        return frozenset(route.source for route in routes if route.source is not None)

    def _read(self, links: Links, link: Link | None) -> dict[str, Route]:
        if self._routes is None:
            found = links.routes(socket.AF_INET, LOOPBACK_INDEX)
            if link is not None:
                found += links.routes(socket.AF_INET6, link.index)
            self._routes = {route.address: route for route in found}
            self._is_fresh = True
        return self._routes

    def remove(self, links: Links, link: Link | None, addresses: Collection[str]) -> dict[str, int]:
        """Remove the routes to these addresses, and their sources. Return the error number of each that failed."""
        routes = self._read(links, link)
        gone = [routes.pop(address) for address in addresses if address in routes]
        failed = links.carry_out([(route.address, messages.route_request(route, add=False)) for route in gone], add=False)
        if link is not None:
            unmarked = self._sources_of(gone).difference(routes)  # one that was once replaced goes with its mark
            failed |= links.change(self._mode, link, unmarked, add=False)
        return failed

    def remove_all(self, links: Links, link: Link | None) -> frozenset[str]:
        """Remove the routes of all our addresses, and of those that have gone. Return the addresses."""
        addresses = frozenset(self._read(links, link)) - self._of_others(links, link)
        self.remove(links, link, addresses)
        return addresses

    def follow(self, links: Links, link: Link, needs: Needs, *, inside_source: str | None, host: str) -> dict[str, int]:
        """Give each address the route that it needs. Return the error number of each address that failed."""
        routes = self._read(links, link)
        is_audit, self._is_fresh = self._is_fresh, False
        of_others = self._of_others(links, link)
        gone = routes.keys() - needs.addresses - of_others
        if needs.addresses:  # connections to any of them may still use a replaced source
            gone = {address for address in gone if routes[address].source != address}
        failed = self.remove(links, link, gone)
        # The host's other traffic to the address of another device must stay as it is.
        addresses = needs.addresses - (of_others - routes.keys())
        sources = dict.fromkeys(addresses, inside_source)
        if self._mode is not Announce.INSIDE:
            sources |= self._choose_sources(links, link, addresses, needs, host)
        wanted = []
        for address, source in sources.items():
            old = routes.get(address)
            route = self._route(address, link, source, has_udp=address in needs.with_udp)
            if route is None and old is not None:  # in IPv6 it has taken the place of the kernel's own, so it must stay
                route = old._replace(source=None)
            # An audit adds a source again, in case another program has removed it.
            if route is not None and (route != old or (is_audit and self._sources_of([route]))):
                wanted.append(route)
        before = self._sources_of([routes[route.address] for route in wanted if route.address in routes])
        replaced = before - self._sources_of(wanted) - needs.addresses
        if marks := [mark for route in replaced if (mark := self._route(route, link, route, has_udp=False))]:
            failed |= self.add(links, link, marks)
        return failed | self.add(links, link, wanted)

    def _of_others(self, links: Links, link: Link | None) -> frozenset[str]:
        return links.elsewhere(link).difference(self._floating)

    def _choose_sources(self, links: Links, link: Link, addresses: frozenset[str], needs: Needs, host: str) -> dict[str, str]:
        usable, before = Sources(needs.source_networks), self.by_address(links, link)
        # A source stays as long as it can, also under another scheduler, because a new one may lead to another backend.
        chosen = {
            address: source
            for address, source in before.items()
            if address in addresses
            if source in usable
            if source not in needs.addresses  # a VIP has the better right
        }
        # A replaced source may serve again. Otherwise each return to masquerading would add another one.
        in_use = {source for address, source in before.items() if source != address}
        taken = {*needs.addresses, *in_use, *self._floating}
        for address in sorted((addresses & needs.hashed) - chosen.keys()):
            for candidate in usable.candidates(address, host):
                if candidate in taken:
                    continue
                is_ours = before.get(candidate) == candidate
                if not is_ours and links.has_route_to(candidate):  # a machine may have it
                    continue
                chosen[address] = candidate
                taken.add(candidate)
                break
        return chosen

    def _route(self, address: str, link: Link, source: str | None, *, has_udp: bool) -> Route | None:
        if ":" not in address:
            return Route(address, LOOPBACK_INDEX, source=source, is_mtu_locked=has_udp)
        if source is None or self._mode is not Announce.ADDRESS:  # to a mere route, IPv6 connects from the host's own address
            return None
        return Route(address, link.index, source=source)

    def add(self, links: Links, link: Link, wanted: list[Route]) -> dict[str, int]:
        """Add these routes and their sources. Return the error number of each address that failed."""
        routes = self._read(links, link)
        failed = dict(links.change(self._mode, link, self._sources_of(wanted), add=True))
        outdated = [routes[route.address] for route in wanted if routes.get(route.address, route) != route]
        # An address stays local meanwhile, by its announcement.
        failed |= links.carry_out([(route.address, messages.route_request(route, add=False)) for route in outdated], add=False)
        failed |= links.carry_out([(route.address, messages.route_request(route, add=True)) for route in wanted], add=True)
        added = [route for route in wanted if route.address not in failed]
        routes.update((route.address, route) for route in added)
        # In IPv6 no route can go before the kernel's own, which has the metric 0. So ours takes its place.
        replaced = [(route.address, messages.kernel_route_removal(route)) for route in added if ":" in route.address]
        return failed | links.carry_out(replaced, add=False)
