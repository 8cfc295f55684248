"""The places in which VIPs have been announced since the boot, and how an old one is vacated.

Calls block, and may raise HostSetupError.

1. Only a place that the journal names is vacated, and only of what has the form that we give it.
2. An address comes to the new place before it leaves the old one, so that open connections survive.
3. A sticky VIP's source moves with it. If the new place has no use for the source, it stays until its last socket closes.
4. What a place had before we came is not ours.
"""

import os
import socket
from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

from pyminuteman.host.announcing.announcements import VIPAddresses
from pyminuteman.host.announcing.client_routes import ClientRoutes
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.interfaces import messages
from pyminuteman.host.interfaces.links import Announce, Link, Links
from pyminuteman.host.interfaces.messages import LOOPBACK_INDEX, Route
from pyminuteman.host.interfaces.sockets import sources_in_use
from pyminuteman.host.journal import Journal, namespace_id
from pyminuteman.host.kernel_calls.netlink import Request

DEVICE_STEP: Final = "device"
ADDRESS_STEP: Final = "addresses"
"""The first mode, and the addresses that were found then. Journals stored by releases up to 0.7.0 have only this record."""
_USED: Final = "places in use"
_FOUND: Final = "found in places"
_MANAGED: Final = "places are managed"


class Place(NamedTuple):
    """Where and how addresses are announced."""

    mode: Announce
    device: str

    def __str__(self) -> str:
        return f"{self.mode.name} {self.device}"


class Places:
    """The journal's record of one namespace. ``device`` is the configured one."""

    def __init__(self, journal: Journal, netns: str | None, device: str) -> None:
        self._journal, self._netns, self._device = journal, netns, device

    def used(self) -> list[Place]:
        """The places that may still have addresses of ours."""
        if not self._recall(ADDRESS_STEP):
            return []
        if self._recall(_FOUND):
            return list(_by_place(self._recall(_USED)))
        # A journal stored by a release up to 0.7.0 does not have the changes of mode.
        places = list(self.found())
        for device, state in self._recall(DEVICE_STEP).items():
            if state == "absent":
                places += [Place(Announce.ADDRESS, device), Place(Announce.ROUTE, device)]
        return list(dict.fromkeys(places))

    def found(self) -> dict[Place, frozenset[str]]:
        """What each place had before we came."""
        first = self._recall(ADDRESS_STEP)
        if not first:
            return {}
        if recorded := self._recall(_FOUND):
            return _by_place(recorded)
        # A journal stored by a release up to 0.7.0 names the device only if that had to be created or brought up.
        device = next(iter(self._recall(DEVICE_STEP)), self._device)
        return _by_place({f"{first.get('mode')} {device}": " ".join(first.keys() - {"mode"})})

    def enter(self, addresses: VIPAddresses) -> None:
        """Record a place before our first change of it."""
        namespace, place = namespace_id(self._netns), Place(addresses.mode, addresses.device)
        if not self._recall(ADDRESS_STEP):
            for step in (_USED, _FOUND, _MANAGED):  # a stored journal may still have them after an undo
                self._journal.forget(namespace, step)
            before: dict[str, str] = {}
            if place.mode is not Announce.INSIDE:  # those routes are ours, although a stored journal may not list them
                before = dict.fromkeys(sorted(addresses.present()), "there")
            self._write([place], {place: frozenset(before)})
            self._journal.remember(namespace, ADDRESS_STEP, {"mode": place.mode.name, **before})
        if str(place) in self._recall(_USED):
            return
        used, found = self.used(), self.found()
        if place not in used:
            found.setdefault(place, self._addresses_in(place))
        self._write([*used, place], found)

    def leave(self, place: Place) -> None:
        """Record that a place has nothing of ours any more."""
        self._write(self.used(), self.found())  # a stored journal may have only the first mode so far
        self._journal.forget(namespace_id(self._netns), _USED, [str(place)])

    def are_managed(self) -> bool:
        """Whether a node is known to have announced there. After ``doctor --fix``, users add the addresses themselves."""
        return bool(self._recall(_MANAGED))

    def set_managed(self, *, are_managed: bool) -> None:
        if are_managed == self.are_managed():
            return
        if are_managed:
            self._journal.remember(namespace_id(self._netns), _MANAGED, {"by": "node"})
        else:
            self._journal.forget(namespace_id(self._netns), _MANAGED)

    def forget(self) -> None:
        for step in (ADDRESS_STEP, _USED, _FOUND, _MANAGED):
            self._journal.forget(namespace_id(self._netns), step)

    def _write(self, used: list[Place], found: Mapping[Place, frozenset[str]]) -> None:
        namespace = namespace_id(self._netns)
        self._journal.remember(namespace, _USED, dict.fromkeys(map(str, used), ""))
        self._journal.remember(namespace, _FOUND, {str(place): " ".join(sorted(there)) for place, there in found.items()})

    def _addresses_in(self, place: Place) -> frozenset[str]:
        if place.mode is not Announce.ADDRESS:  # routes with our protocol number are nobody else's
            return frozenset()
        with Links(self._netns) as links:
            link = links.get(place.device)
            return frozenset() if link is None else links.addresses(place.mode, link)

    def _recall(self, step: str) -> Mapping[str, str]:
        return self._journal.recall(namespace_id(self._netns), step)


def _by_place(entries: Mapping[str, str]) -> dict[Place, frozenset[str]]:
    places = {}
    for key, addresses in entries.items():
        mode, _, device = key.partition(" ")
        if mode in Announce.__members__:
            places[Place(Announce[mode], device)] = frozenset(addresses.split())
    return places


class Vacated(NamedTuple):
    """The addresses that have left a place, and those that open connections still need there."""

    gone: frozenset[str] = frozenset()
    lingering: frozenset[str] = frozenset()


def vacate(netns: str | None, old: Place, new: VIPAddresses | None, *, vips: frozenset[str], spared: frozenset[str]) -> Vacated:
    """Move ``vips`` and their sources to the new place, if there is one. Remove all else, except ``spared``."""
    with Links(netns) as links:
        link = links.get(old.device)
        if link is None:
            return Vacated()
        forms = _ours(links, link, old, new)
        held = frozenset().union(*forms.values())
        routes = links.routes(socket.AF_INET, LOOPBACK_INDEX) + links.routes(socket.AF_INET6, link.index)
        routes = [route for route in routes if route.address in held]
        kept = [route for route in routes if _is_needed(route, new, vips)]
        moved: frozenset[str] = frozenset()
        if new is not None:
            moved = held & vips.union(route.source for route in kept if route.source is not None)
            new.announce(moved)
            if new.device == old.device:  # there a VIP only changes its form
                spared -= moved
        unwanted = held - moved - vips - spared
        lingering = unwanted & sources_in_use(netns) if vips and unwanted else frozenset()
        gone = held - spared - lingering

        # The IPv4 routes of clients name lo, so they suit any place.
        outdated = [route for route in routes if ":" in route.address or route not in kept]
        _remove_routes(links, link, outdated, staying=held - gone)
        _withdraw(links, link, {form: addresses & gone for form, addresses in forms.items()}, new, moved)
        if new is not None:
            _carry_routes(links, new, [route for route in kept if ":" in route.address], moved)
        return Vacated(gone, lingering)


def _ours(links: Links, link: Link, old: Place, new: VIPAddresses | None) -> dict[Announce, frozenset[str]]:
    addresses = links.addresses(old.mode, link)
    if old.mode is not Announce.ADDRESS:
        return {old.mode: addresses}
    forms = {Announce.ADDRESS: addresses - links.sources(link)}  # ours never become the source of other traffic
    if new is None or new.device != old.device:  # otherwise the routes of floating addresses are in their new place already
        forms[Announce.ROUTE] = links.routed(link)
    return forms


def _is_needed(route: Route, new: VIPAddresses | None, vips: frozenset[str]) -> bool:
    """Whether the new place needs this route of the host's own clients."""
    if new is None:
        return False
    if ":" in route.address and new.mode is not Announce.ADDRESS:  # its source must be an address (ip6_route_info_create)
        return False
    if route.source == route.address:  # the mark of a replaced source
        return True
    return route.address in vips


def _remove_routes(links: Links, link: Link, routes: list[Route], staying: frozenset[str]) -> None:
    _check(links.carry_out([(route.address, messages.route_request(route, add=False)) for route in routes], add=False))
    # In IPv6 ours had replaced the kernel's route, which it makes only for a new address.
    routeless = staying.intersection(route.address for route in routes if ":" in route.address)
    _check(links.change(Announce.ADDRESS, link, routeless, add=False))
    _check(links.change(Announce.ADDRESS, link, routeless, add=True))


def _withdraw(
    links: Links, link: Link, forms: Mapping[Announce, frozenset[str]], new: VIPAddresses | None, moved: frozenset[str]
) -> None:
    target = None if new is None else links.get(new.device)
    harmful: set[tuple[str, Request]] = set()
    if new is not None and target is not None:
        for address in moved:  # two places may share a route, such as the local one of IPv6
            harmful.update(links.removals(new.form_of(address), target, [address]))
    for form, addresses in forms.items():
        requests = [request for request in links.removals(form, link, addresses) if request not in harmful]
        routed = links.routed(link) if form is Announce.ADDRESS else frozenset()
        failed = links.carry_out(requests, add=False)
        # With a device's last IPv4 address, the kernel removes all its routes (fib_inetaddr_event).
        _check(failed | dict(links.change(Announce.ROUTE, link, routed, add=True)))


def _carry_routes(links: Links, new: VIPAddresses, routes: list[Route], moved: Collection[str]) -> None:
    # This waits for the kernel's own IPv6 routes, which ours replace. Until now the old place made the addresses local.
    new.announce(address for address in moved if ":" in address)
    if (link := links.get(new.device)) is not None:
        _check(ClientRoutes(new.mode, ()).add(links, link, [route._replace(device=link.index) for route in routes]))


def _check(failed: Mapping[str, int]) -> None:
    if failed:
        address, errno = min(failed.items())
        raise HostSetupError(
            ADDRESS_STEP, f"{address} cannot be moved from where earlier settings put it: {os.strerror(errno)}"
        )
