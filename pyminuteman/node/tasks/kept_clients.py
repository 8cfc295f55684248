"""Lets the servers behind this host's floating addresses see their clients (:mod:`pyminuteman.host.way_back`).

Standbys do all that the holder does, so that a move need not wait for it. The control loop hears of a way back only once the
kernel has its rule.
"""

import socket
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from ipaddress import ip_address
from math import inf
from random import sample
from typing import Final, NoReturn

import trio

from pyminuteman._util.port_ranges import joined, texts
from pyminuteman._util.strings import abbreviate
from pyminuteman.controller.floating.keeper import LanKeeper
from pyminuteman.controller.floating.neighbours import Neighbours
from pyminuteman.controller.floating.peers import Peers
from pyminuteman.controller.floating.segment import Segment, in_thread
from pyminuteman.controller.loop import NodeRunner
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.interfaces.messages import NEW_ADDRESS
from pyminuteman.host.interfaces.route_map import read_routing, watch_routing
from pyminuteman.host.interfaces.routing import Hop
from pyminuteman.host.kernel_calls import netlink
from pyminuteman.host.setup import HostSetup
from pyminuteman.host.trace.kernel import route_to
from pyminuteman.host.way_back import probes, settings
from pyminuteman.host.way_back.plan import Attachment, Neighbour, Offer, Plan, Ports, routed_elsewhere
from pyminuteman.node.tasks.lost_ways import LostWays
from pyminuteman.node.tasks.published_ports import PublishedPorts
from pyminuteman.vips.choosing.client_addresses import Containers, WayBack, WaysBack
from pyminuteman.vips.choosing.places import place_of_backend
from pyminuteman.vips.table.desired import DesiredState

_REVIEW_SECONDS: Final = 0.25
_ROUND_SECONDS: Final = 1.0
"""The time between rounds of probes while none is missed, and between looks at the routes and the settings after a change."""
_SETTLING_SECONDS, _CALM_SECONDS = 3.0, 5.0
_READING_PAUSE: Final = 20
"""A host with many routes that keep changing spends only a small share of its time on reading them."""
_RETRY_SECONDS: Final = 30.0
"""A failed transaction counts as a change of the firewall, which other parts of the node then read."""
_NOT_YET: Final = "this node has not written its rules yet"
_NO_NFTABLES: Final = "this node masquerades without nftables. Install nft, and leave host.masquerade at its default"


class KeptClients:
    """For use in the node's trio loop. ``peers`` are the other nodes of each floating address, which the caller follows.

    Attributes:
        offers: What this node tells the others, by floating address.
    """

    def __init__(self, keeper: LanKeeper, runner: NodeRunner, setup: HostSetup, peers: Mapping[str, Peers]) -> None:
        self._keeper, self._runner, self._setup, self._peers = keeper, runner, setup, peers
        self._neighbours = Neighbours()
        self.offers: dict[str, Offer] = {}
        self._obstacles: dict[str, str] = {}
        """Why this host answers no probes, by LAN."""
        self._plan = Plan()
        self._fault, self._error = _NOT_YET, ""
        self._ways_back = WaysBack()
        self._desired: tuple[DesiredState | None, frozenset[str], frozenset[Ports]] = None, frozenset(), frozenset()
        self._has_news = trio.Event()
        self._published = PublishedPorts(keeper, runner.parts.builder.table, peers)
        self._lost_ways = LostWays(peers)
        self._hops: Sequence[Hop] = ()
        self._situation: object = None
        self._containers: Containers = {}
        """Those that the control loop knows."""

    def ways_back(self) -> WaysBack:
        """For the control loop."""
        self._containers = self._read_containers()
        return replace(self._ways_back, containers=self._containers)

    def _read_containers(self) -> Containers:
        return self._published.containers() if self._has_nftables() else {}

    def problems(self) -> Iterator[tuple[str, str]]:
        if self._error and not self._fault:  # a fault is shown at each backend that it concerns
            yield "floating", f"servers may not see their clients' addresses: {self._error}"
        for address in sorted({port.address for port in self._desired[2]}):
            if old := [peer.name for peer in self._peers[address].running if peer.role.is_ready and peer.role.offer is None]:
                text = f'{abbreviate(sorted(old))} would masquerade at {address} in spite of client_address = "keep"'
                yield "floating", f"{text}. Upgrade all nodes of that LAN"

    async def resume(self) -> None:
        """Go on from what the last run has left, so that a restart takes no backend out. Call it before the loop starts."""
        if not self._has_nftables():
            self._fault = _NO_NFTABLES
        else:
            with suppress(HostSetupError):  # the first write reports that
                known, returning = await in_thread(self._setup.way_back.left)
                self._neighbours = Neighbours(known, returning or ())
                self._fault = _NOT_YET if returning is None else ""
        await self._survey()
        self._tell_loop(self._read_ways())

    async def run(self) -> None:
        if not self._has_nftables():
            with suppress(HostSetupError):  # an earlier run may have had it; 'doctor --undo' reports what is left
                await in_thread(self._setup.way_back.undo)
            while True:
                await trio.sleep(_ROUND_SECONDS)
                await self._survey()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._probe)
            nursery.start_soon(self._lost_ways.run)
            # The rules of the last run know more until this one has its VIPs. A host without any must answer probes before
            # that, or the address would move to it, as the only node that can use its servers.
            if not self._fault:
                await self._runner.ready.wait()
            with watch_routing(None) as changes:
                await self._write(changes)

    def _has_nftables(self) -> bool:
        return self._setup.masquerading_tool() == "nft"

    # This host

    def _attachments(self) -> dict[Segment, Attachment]:
        found = {}
        for segment in self._keeper.segments:
            lan, floating = segment.lan, tuple(sorted(segment.addresses))
            answers = not self._obstacles.get(floating[0], _NOT_YET)
            found[segment] = Attachment(floating, lan.device, lan.index, lan.mac, self._keeper.mtu_of(segment), answers)
        return found

    async def _survey(self) -> None:
        offers: dict[str, Offer] = {}
        for segment, attachment in self._attachments().items():
            addresses = self._keeper.addresses_of(segment)
            source, obstacle, is_strict = await in_thread(self._ask_host, attachment)
            self._obstacles[attachment.lan] = obstacle
            sources = tuple(address for address in addresses if address == source) if source else addresses[:1]
            if self._fault and self._fault != _NOT_YET:
                obstacle = f"on its host, {self._fault}"
            offer = Offer(segment.lan.own_address, self._keeper.senders_of(segment), addresses, sources, obstacle)
            offer = offer._replace(elsewhere=routed_elsewhere(self._hops, attachment, source), is_strict=is_strict)
            offers |= dict.fromkeys(attachment.floating, offer)
        self.offers = offers

    def _ask_host(self, attachment: Attachment) -> tuple[str, str, bool]:
        """This host's address towards outside clients, if any; why it must not send replies back; and whether it is strict."""
        outward = route_to(probes.OUTSIDERS[attachment.version][0])
        source = "" if outward is None else outward.source
        if not self._has_nftables():
            return source, _NO_NFTABLES, False
        try:
            is_strict = ":" not in attachment.lan and settings.is_strict(attachment.device)
            if is_strict and outward is not None and outward.device != attachment.device:
                return source, settings.why_filtered(attachment.device), is_strict
            may_write = self._setup.settings.sysctls and any(others.running for others in self._peers.values())
            return source, settings.inherit_marks(self._setup.journal, may_write=may_write), is_strict
        except HostSetupError, OSError:  # what cannot be read for a moment has not changed
            return source, self._obstacles.get(attachment.lan, _NOT_YET), True

    # The rules

    async def _write(self, changes: socket.socket) -> NoReturn:
        looked_at, read_at, unsettled_until, has_read = -inf, -inf, -inf, False
        while True:
            now = trio.current_time()
            if _has_news(changes) or not self._is_settled():
                unsettled_until, has_read = now + _SETTLING_SECONDS, False
            if not has_read and now >= read_at:
                await self._read_routes()
                has_read, read_at = True, now + _READING_PAUSE * (trio.current_time() - now)
                looked_at = -inf
            if is_due := now >= looked_at + (_ROUND_SECONDS if now < unsettled_until else _CALM_SECONDS):
                looked_at = now
                await self._survey()
            plan, ways = self._make_plan(), self._read_ways()
            if is_due or plan != self._plan:
                await self._apply(plan)
            self._tell_loop(replace(ways, fault=self._fault))
            with trio.move_on_after(_RETRY_SECONDS if self._error and self._fault else _REVIEW_SECONDS):
                await self._has_news.wait()
            self._has_news = trio.Event()

    def _is_settled(self) -> bool:
        """Whether the LANs and their nodes are still those of the last look."""
        situation = [(segment.lan, self._keeper.addresses_of(segment)) for segment in self._keeper.segments]
        before, self._situation = self._situation, (situation, any(others.running for others in self._peers.values()))
        return before == self._situation

    async def _read_routes(self) -> None:
        with suppress(HostSetupError, OSError):  # the rules that masquerade report that
            self._hops = (await in_thread(read_routing, None)).hops or ()

    async def _apply(self, plan: Plan) -> None:
        before = self._plan
        try:
            await in_thread(self._setup.way_back.apply, plan)
        except HostSetupError as error:
            self._error = f"the rules for the way back cannot be written: {error.reason}"
            self._fault = self._fault and self._error
            await self._survey()
            await trio.sleep(_ROUND_SECONDS)
            return
        self._plan, self._fault, self._error = plan, "", ""
        self._renew_lease()
        await self._lost_ways.follow(before.returning, plan.returning)

    def _make_plan(self) -> Plan:
        attachments = tuple(self._attachments().values())
        for attachment in attachments:
            for address in attachment.floating:
                self._neighbours.follow(attachment.lan, self._peers[address].running)
        self._neighbours.keep_only(self._peers, set(map(str, self._runner.controller.members())))
        ways: dict[str, WayBack] = {}
        for attachment in attachments:
            ways |= self._neighbours.ways_back(attachment.lan)
        returning = frozenset(address for address, way in ways.items() if not way.obstacle)
        returning_udp = frozenset(address for address in returning if ways[address].is_source)
        return Plan(attachments, self._neighbours.all(), returning, returning_udp, *self._read_vips())

    def _read_vips(self) -> tuple[frozenset[str], frozenset[Ports]]:
        state = self._runner.state
        if state is not self._desired[0]:
            containers: set[str] = set()
            kept: dict[tuple[str, str], list[tuple[int, int]]] = {}
            for key, resolution in state.resolutions.items():
                if not isinstance(key.host, str) or key.host not in self._peers:
                    continue
                if resolution.vip.settings.keeps_clients:
                    kept.setdefault((key.host, key.protocol.name.lower()), []).extend(resolution.vip.ports)
                for backend in resolution.vip.backends:
                    if (place := place_of_backend(resolution.vip, backend, state.own_addresses)) != backend.key:
                        containers.add(place.address)
            # Two VIPs may overlap, which the elements of a set must not.
            insisting = (Ports(*place, text) for place, ranges in kept.items() for text in texts(joined(ranges)))
            self._desired = state, frozenset(containers), frozenset(insisting)
        return self._desired[1:]

    def _read_ways(self) -> WaysBack:
        hosts = {address: self._neighbours.ways_back(address) for address in self._peers}
        for attachment in self._attachments().values():
            hosts |= dict.fromkeys(attachment.floating, hosts[attachment.lan])
        return WaysBack(hosts, self._fault, self._setup.settings.parts.masquerade)

    def _tell_loop(self, ways: WaysBack) -> None:
        if ways != self._ways_back or self._read_containers() != self._containers:
            self._ways_back = ways
            self._runner.wake()

    # The other hosts

    async def _probe(self) -> NoReturn:
        all_at = -inf
        while True:
            if is_for_all := trio.current_time() >= all_at:
                all_at = trio.current_time() + _CALM_SECONDS
                self._renew_lease()
            before = self._read_ways()
            for segment, attachment in self._attachments().items():
                # No client depends on what a standby knows, and it asks everybody within a round of taking the address.
                is_holder = bool(segment.election.held)
                probed = self._neighbours.on(attachment.lan, only_doubtful=not (is_holder or is_for_all))
                if not probed:
                    continue
                with suppress(OSError):  # the link is down, which says nothing about the others
                    answered = await in_thread(_ask_neighbours, attachment, probed)
                    if answered or not segment.election.is_cut_off:
                        self._neighbours.note_round(probed, answered)
            if self._read_ways() != before:
                self._has_news.set()
            await trio.sleep(_REVIEW_SECONDS if self._neighbours.are_in_doubt else _ROUND_SECONDS)

    def _renew_lease(self) -> None:
        if self._error or self._fault:
            return
        for version in {attachment.version for attachment in self._attachments().values()}:
            with suppress(OSError):  # the lease outlasts many rounds
                probes.renew_lease(version)


def _has_news(changes: socket.socket) -> bool:
    """Whether a device, a route or a rule has changed. The renewal of a lease is no news."""
    datagrams = netlink.receive_all(changes)
    kinds = (kind for datagram in datagrams or () for kind, _ in netlink.messages(datagram))
    return datagrams is None or any(kind != NEW_ADDRESS for kind in kinds)


def _ask_neighbours(attachment: Attachment, neighbours: list[Neighbour]) -> set[bytes]:
    sources = sample(probes.OUTSIDERS[attachment.version], 3)
    if route_to(sources[0]) is None:  # then the clients can only be on the LAN
        sources = list(_made_up_neighbours(attachment, neighbours)) or sources
    # A host that has said why it will not answer would only log the probes as dropped.
    macs = [neighbour.offer.macs[0] for neighbour in neighbours if not neighbour.offer.obstacle]
    return probes.probe(attachment, macs, sources) if macs else set()


def _made_up_neighbours(attachment: Attachment, neighbours: list[Neighbour]) -> Iterator[str]:
    """Addresses beside the floating one that no node has. No packet is sent to the machines that may have them."""
    floating, taken = ip_address(attachment.lan), {address for other in neighbours for address in other.offer.addresses}
    for bits in range(1, 8):
        address = str(type(floating)(int(floating) ^ bits))
        route = route_to(address)
        if address not in taken and route is not None and route.device == attachment.device:
            yield address
