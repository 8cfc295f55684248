"""Asks the kernel which route each destination takes. Calls block, and may raise OSError or HostSetupError.

1. The tables and the routing rules only say where to ask. The choice of a route can change only at the edge of a network that
   one of them names. So one address stands for all of a network that no narrower one covers.
2. The kernel answers for that address, so rules, metrics and dead links need no code here.
3. A device whose route is not chosen gets a question of its own. So a backup route is known before it takes over.
4. At first, a route of the main table needs no question if it has no rival. That spares a large table most of them.
5. After a change of a route or a device, only the networks that it may concern are asked again. Other changes need a new map.
"""

import socket
from bisect import bisect_right, insort
from collections.abc import Iterable, Iterator
from contextlib import suppress
from errno import EACCES, EAGAIN, EHOSTUNREACH, EINVAL, ENETDOWN, ENETUNREACH, ENODEV, EOPNOTSUPP
from itertools import islice
from typing import Final, NamedTuple

from pyminuteman.host.interfaces import routing
from pyminuteman.host.interfaces.links import GET_LINK, LINK
from pyminuteman.host.interfaces.messages import (
    ADDRESS,
    DELETE_ADDRESS,
    DELETE_ROUTE,
    GET_ADDRESS,
    GET_ROUTE,
    LOOPBACK_INDEX,
    MAIN_TABLE,
    NEW_ADDRESS,
    NEW_ROUTE,
)
from pyminuteman.host.interfaces.routing import NEXTHOP_BYTES, ROUTE, Hop, Route, Routing, Span
from pyminuteman.host.kernel_calls import netlink
from pyminuteman.host.netns.namespaces import in_namespace

ROUTES_MAX: Final = 50_000
"""Asking about so many takes a few seconds. A router with the Internet's whole table has more."""
_NEW_LINK, _DELETE_LINK, _GET_RULE = 16, 17, 34
_NEW_NEXTHOP, _DELETE_NEXTHOP, _GET_NEXTHOP = 104, 105, 106
_GROUPS: Final = 0x1 | 0x10 | 0x40 | 0x80 | 0x100 | 0x400 | 1 << 18 | 1 << 31
"""The links, the addresses, routes and rules of IPv4 and IPv6, and the nexthop objects."""
_SO_RCVBUFFORCE: Final = 33
_BUFFER_BYTES: Final = 1 << 20
"""It holds the messages of a few thousand routes, as a routing daemon changes them at once."""
_NO_ROUTE: Final = frozenset({ENETUNREACH, EHOSTUNREACH, EACCES, EINVAL, EAGAIN, ENETDOWN, ENODEV})
"""They include the errors of routes that discard (fib_props in net/ipv4/fib_semantics.c)."""
_TRIES: Final = 9
_SPARE_NETWORKS: Final = 1000


class Answer(NamedTuple):
    """The ways of the route that a network takes now, and the ways by other devices that may take over."""

    span: Span
    chosen: list[Hop]
    spare: list[Hop]


class RouteMap:
    """The routing of one namespace. Not thread safe.

    Attributes:
        has_routes: False if there are too many. Only the devices and the addresses are known then.
    """

    def __init__(self, netns: str | None) -> None:
        self._netns = netns
        with self.connect() as kernel:
            self.devices = dict(map(routing.decode_device, _dump(kernel, GET_LINK, LINK.size)))
            self.addresses = list(filter(None, map(routing.decode_assigned, _dump(kernel, GET_ADDRESS, ADDRESS.size))))
            self._nexthops = dict(map(routing.decode_nexthop, _dump(kernel, _GET_NEXTHOP, NEXTHOP_BYTES)))
            ruled = list(filter(None, map(routing.decode_rule, _dump(kernel, _GET_RULE, ROUTE.size))))
            dump = netlink.answers(kernel, netlink.message(GET_ROUTE, netlink.DUMP, bytes(ROUTE.size)))
            payloads = list(islice(filter(routing.may_lead_to_backends, dump), ROUTES_MAX + 1))
        self.has_routes = len(payloads) <= ROUTES_MAX
        self._devices_of: dict[Span, tuple[int, ...]] = dict.fromkeys(ruled if self.has_routes else (), ())
        """Each network, with the devices that its routes have or had."""
        self._table_of: dict[Span, int] = {}
        """The table of the chosen route, for each network that takes a route of its own."""
        self._used_devices: set[int] = set()
        self._used_nexthops: set[int] = set()
        self._used_sources: set[bytes] = set()
        self._assigned = {assigned.address.packed for assigned in self.addresses}
        self._unrivalled: dict[Span, Route] = {}
        """The routes of rule 4, until the first answers have been given."""
        contested: set[Span] = set()
        for payload in payloads if self.has_routes else ():
            if route := routing.decode_route(payload, self._nexthops):
                if route.table != MAIN_TABLE or routing.is_conditional(payload):
                    contested.add(route.span)
                if route.span in self._devices_of:
                    self._unrivalled.pop(route.span, None)
                else:
                    self._unrivalled[route.span] = route
                self._add(route)
        self._spans = sorted(self._devices_of)
        for wider in contested:
            for span in (wider, *self._within(wider)):
                self._unrivalled.pop(span, None)
        self._spans_max = min(2 * len(self._spans), ROUTES_MAX) + _SPARE_NETWORKS
        self._due = set(self._spans)

    def connect(self) -> socket.socket:
        """Open a socket for :meth:`route_to`."""
        return netlink.open_socket(netns=self._netns)

    def _add(self, route: Route) -> None:
        devices = {way.device for way in route.ways}
        known = filter(self.devices.__contains__, self._devices_of.get(route.span, ()))
        self._devices_of[route.span] = tuple(devices.union(known))
        self._used_devices |= devices
        self._used_nexthops.update(route.objects)
        self._used_sources.add(route.source)

    # Changes

    def note(self, datagrams: Iterable[bytes]) -> bool:
        """Take what a socket of :func:`watch_routing` has received. Return False if a new map is needed."""
        return all(self._note(*message) for datagram in datagrams for message in netlink.messages(datagram))

    def _note(self, kind: int, payload: bytes) -> bool:
        if kind in {NEW_ROUTE, DELETE_ROUTE}:
            self._note_route(payload)
            return len(self._spans) <= self._spans_max  # only a new map drops the networks of deleted routes
        if kind in {_NEW_LINK, _DELETE_LINK}:
            self._note_link(payload, is_gone=kind == _DELETE_LINK)
            return True
        if kind in {_NEW_NEXTHOP, _DELETE_NEXTHOP}:
            number, self._nexthops[number] = routing.decode_nexthop(payload)
            if kind == _DELETE_NEXTHOP:
                del self._nexthops[number]
            return number not in self._used_nexthops
        if kind in {NEW_ADDRESS, DELETE_ADDRESS}:
            return not self._is_news_of_address(payload, is_gone=kind == DELETE_ADDRESS)
        return False

    def _is_news_of_address(self, payload: bytes, *, is_gone: bool) -> bool:
        address = routing.address_in(payload)
        if is_gone:  # the routes that have it as their src change without a message
            return address in self._assigned or address in self._used_sources
        if assigned := routing.decode_assigned(payload):
            return assigned not in self.addresses  # otherwise a lease is renewed
        return address in self._assigned  # it has become deprecated

    def _note_route(self, payload: bytes) -> None:
        if not self.has_routes or not routing.may_lead_to_backends(payload):
            return
        if route := routing.decode_route(payload, self._nexthops):
            if route.span not in self._devices_of:
                insort(self._spans, route.span)
            self._add(route)
            self._due.add(route.span)
            # A narrower route of the same table still wins.
            self._due.update(span for span in self._within(route.span) if self._table_of.get(span) != route.table)

    def _note_link(self, payload: bytes, *, is_gone: bool) -> None:
        if payload[0] != socket.AF_UNSPEC:  # a bridge reports on its ports with the same kinds of message
            return
        index, device = routing.decode_device(payload)
        # IPv4 drops the routes of a link that goes down without a message (fib_disable_ip in net/ipv4/fib_frontend.c).
        if index in self._used_devices and (is_gone or device != self.devices.get(index)):
            for span in [span for span, devices in self._devices_of.items() if index in devices]:
                self._due.update([span], self._within(span))
        self.devices[index] = device
        if is_gone:
            del self.devices[index]
            self._used_devices.discard(index)

    def _within(self, span: Span) -> list[Span]:
        after = Span(span.family, span.last + 1, 0, 0)
        return self._spans[bisect_right(self._spans, span) : bisect_right(self._spans, after)]

    # Questions

    def answers(self) -> Iterator[Answer]:
        """Ask about the networks that may have changed since the last call, and at first about all."""
        due, self._due = sorted(self._due), set()
        unrivalled, self._unrivalled = self._unrivalled, {}
        if not due:
            return
        with self.connect() as kernel:
            # The kernel reports some changes before it makes them. Unlike a question for a route, this waits for its lock.
            netlink.ask(kernel, netlink.message(GET_LINK, netlink.ACKNOWLEDGE, LINK.pack(0, 0, LOOPBACK_INDEX, 0, 0)))
            for span in due:
                if route := unrivalled.get(span):
                    self._table_of[span] = route.table
                    yield Answer(span, route.hops(), [])
                else:
                    yield self._answer(kernel, span)

    def _answer(self, kernel: socket.socket, span: Span) -> Answer:
        route = self._route_of(kernel, span)
        self._table_of[span] = route.table if route and route.span == span else 0
        answer = Answer(span, route.hops() if route else [], [])
        for device in set(self._devices_of[span]).difference(hop.device for hop in answer.chosen):
            if route := self._route_of(kernel, span, device):
                answer.spare.extend(hop for hop in route.hops() if hop.device == device)
        return answer

    def _route_of(self, kernel: socket.socket, span: Span, device: int = 0) -> Route | None:
        for address in islice(self._samples(span), _TRIES):
            route = self.route_to(kernel, span.family, address, device)
            if route is None:
                return None
            # Otherwise it is a special address, such as the host's own, or it has a narrower route.
            if route.ways and route.span.covers(span):
                return route
        return None

    def _samples(self, span: Span) -> Iterator[int]:
        """Addresses of a network, first those outside the narrower ones."""
        free = span.first
        for inner in self._within(span):
            if free < inner.first:
                yield from ((free + inner.first) // 2, inner.first - 1, free)
            free = max(free, inner.last + 1)
        if free > span.last:  # as under the two halves that a VPN lays over the default route
            free = span.first
        yield from ((free + span.last) // 2, span.last, free)

    def route_to(self, kernel: socket.socket, family: int, address: int, device: int = 0) -> Route | None:
        """The route that IPVS would take to an address. With a ``device``, only routes through that one count."""
        try:
            payload = netlink.ask_for_one(kernel, netlink.message(GET_ROUTE, 0, routing.route_query(family, address, device)))
        except OSError as error:
            if error.errno in _NO_ROUTE:
                return None
            raise
        return routing.decode_route(payload, self._nexthops)


def _dump(kernel: socket.socket, kind: int, size: int) -> list[bytes]:
    try:
        return netlink.whole_dump(kernel, kind, bytes(size))
    except OSError as error:
        if error.errno == EOPNOTSUPP:  # a kernel may lack routing rules and nexthop objects
            return []
        raise


def read_routing(netns: str | None) -> Routing:
    """Ask once about everything."""
    routes = RouteMap(netns)
    hops = dict.fromkeys(hop for answer in routes.answers() for hop in answer.chosen + answer.spare)
    return Routing(routes.devices, routes.addresses, list(hops) if routes.has_routes else None)


def watch_routing(netns: str | None) -> socket.socket:
    """Open a socket that gets a message for each change that a map depends on. It does not block."""
    watch = in_namespace(netns, lambda: netlink.subscribe(_GROUPS))
    with suppress(PermissionError):  # with a smaller buffer, a burst only costs a new map
        watch.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, _BUFFER_BYTES)
    return watch
