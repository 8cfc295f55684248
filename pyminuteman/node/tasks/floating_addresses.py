"""Connects the floating addresses of a host to the rest of its node.

Four times a second it looks at the kernel's services, the drains and the other nodes' entries. It tells the elections what
follows from them, and gives the control loop this node's entries. It looks at all of them, since that is simpler than following
each.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from math import inf
from typing import Final

import trio

from pyminuteman.addresses import NodeId
from pyminuteman.controller.floating import peers, report
from pyminuteman.controller.floating.election import NEIGHBOURS_MAX, Wishes
from pyminuteman.controller.floating.firewall import FirewallWatch
from pyminuteman.controller.floating.fitness import PATIENCE_SECONDS, REST_SECONDS, Fitness, why_hand_over
from pyminuteman.controller.floating.keeper import LanKeeper
from pyminuteman.controller.floating.peers import Peer, Peers, Role
from pyminuteman.controller.floating.report import FloatingStatus, View
from pyminuteman.controller.floating.segment import Segment
from pyminuteman.controller.floating.self_tests import SelfTests
from pyminuteman.controller.floating.services import FloatingService, name_of, services_at
from pyminuteman.controller.loop import NodeRunner
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.floating.forwarding import why_not_forwarding
from pyminuteman.host.setup import HostSetup
from pyminuteman.host.trace.outside import Way
from pyminuteman.ipvs import ServiceKey
from pyminuteman.node.tasks.kept_clients import KeptClients
from pyminuteman.node.tasks.lost_connections import LostConnections
from pyminuteman.vips.table.desired import DesiredState

_REVIEW_SECONDS: Final = 0.25
_GRACE_SECONDS: Final = 2.0
"""How long something must last to be a problem. During a move, an address has no holder or two for a moment."""
_LEAVE_SECONDS: Final = 2.0
"""How long a node that leaves goes on serving, while it waits for another one to take its addresses."""


class FloatingAddresses:
    """The floating addresses of a running node. For use in its trio loop."""

    def __init__(self, keeper: LanKeeper, runner: NodeRunner, setup: HostSetup) -> None:
        self._keeper, self._runner, self._setup = keeper, runner, setup
        self._addresses = addresses = setup.settings.floating
        self._peers = {address: Peers() for address in addresses}
        self.kept_clients = KeptClients(keeper, runner, setup, self._peers)
        self._self_tests, self._firewall = SelfTests(runner.prober.states.own_connections), FirewallWatch()
        self._views: list[View] = []
        self._entries: dict[str, bytes] = {}
        self._desired: tuple[DesiredState | None, dict[ServiceKey, FloatingService]] = None, {}
        self._in_kernel: tuple[frozenset[ServiceKey] | None, frozenset[ServiceKey]] = None, frozenset()
        self._outdone_since: dict[Segment, float] = {}
        self._rests_until = -inf
        self._troubled_since: dict[tuple[str, str], float] = {}
        self._problems: dict[tuple[str, str], str] = {}
        """Both are by address and cause."""
        self._holders: dict[str, NodeId] = {}
        """The last known holder of each address."""
        self._given_up: frozenset[str] = frozenset()
        """The addresses that another program has given up, and that the packet filter does not guard yet."""
        self._is_leaving = False
        self._lost = LostConnections(runner.reconcilers[""])
        self._were_held: set[str] = set()
        """The addresses that this node holds, or has let go without a known successor yet."""
        runner.reconcilers[""].lost_connections = self._lost.judge

    # For the control loop and the status

    def entries(self) -> Mapping[str, bytes]:
        return self._entries

    def status(self) -> tuple[FloatingStatus, ...]:
        return tuple(view.status() for view in self._views)

    def problems(self) -> Iterator[tuple[str, str]]:
        yield from (("floating", text) for text in self._problems.values())
        yield from self.kept_clients.problems()

    # Running

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._self_tests.run)
            nursery.start_soon(self._firewall.run)
            nursery.start_soon(self.kept_clients.run)
            while True:
                self._review()
                self._follow_moves(nursery)
                await trio.sleep(_REVIEW_SECONDS)

    def _follow_moves(self, nursery: trio.Nursery) -> None:
        elsewhere = {}
        for view in self._views:
            segment = self._keeper.segment_of(view.address)
            if view.me.role.holds:
                self._were_held.add(view.address)
            elif segment is not None and view.holder is not None:
                elsewhere[view.address] = segment.lan.device
        self._lost.elsewhere = elsewhere
        is_drained = self._runner.store.me in self._runner.controller.overrides.node_drains
        for address in self._were_held.intersection(elsewhere):
            self._were_held.remove(address)
            if is_drained:
                nursery.start_soon(self._lost.reset, address, elsewhere[address])

    async def leave(self) -> None:
        """Let the addresses go for good, and wait briefly until clients have been told about the next holder."""
        held = [view.address for view in self._views if view.me.role.holds]
        self._is_leaving = True
        self._review()
        try:
            with trio.move_on_after(_LEAVE_SECONDS):
                while not all(_is_handed_over(view) for view in self._views if view.address in held):
                    await trio.sleep(0.05)
                    self._review()
        except trio.Cancelled:  # the elections are cancelled too, so they cannot do it
            self._keeper.release_at_once()
            raise

    def _review(self) -> None:
        runner, now = self._runner, trio.current_time()
        members = runner.controller.members()
        for address, others in self._peers.items():
            others.follow(runner.store.get_all(peers.PREFIX + address), members)
        services, in_kernel = self._services(), self._served()
        works = self._self_tests.judge(self._doubted(services, in_kernel or frozenset()), len(members) + 1)
        self._firewall.ways = self._ways(services)
        works |= dict.fromkeys(self._firewall.blocked, False)
        served = None if in_kernel is None else frozenset(key.address for key in in_kernel)
        if self._is_leaving:
            served = frozenset()
        self._guard_given_up()
        may_take = self._setup.guarded_floating()
        fitness = {segment: self._fitness(segment, works, now) for segment in self._keeper.segments}
        wishes = {segment: self._wishes(segment, own, served, len(members) + 1) for segment, own in fitness.items()}
        self._keeper.wish(wishes, may_take)
        self._views = [self._view(address, fitness, may_take & (served or frozenset())) for address in self._addresses]
        self._follow_views(now)

    def _guard_given_up(self) -> None:
        """No address is taken without its guard, and the next regular audit may be a minute away."""
        before, self._given_up = self._given_up, self._setup.floating_of_others() - self._keeper.used_by_others
        if self._given_up - before:
            self._runner.reconcilers[""].wake(audit=True)

    # The services

    def _services(self) -> dict[ServiceKey, FloatingService]:
        state = self._runner.state
        if state is not self._desired[0]:
            self._desired = state, services_at(self._addresses, state)
        return self._desired[1]

    def _served(self) -> frozenset[ServiceKey] | None:
        """The services at floating addresses that the kernel has; None before the first sync."""
        reconciler = self._runner.reconcilers[""]
        if reconciler.status.last_sync_at is None:
            return None
        if reconciler.served is not self._in_kernel[0]:
            self._in_kernel = reconciler.served, frozenset(key for key in reconciler.served if key.address in self._peers)
        return self._in_kernel[1]

    def _doubted(
        self, services: Mapping[ServiceKey, FloatingService], in_kernel: frozenset[ServiceKey]
    ) -> dict[ServiceKey, FloatingService]:
        doubted = {}
        for key, service in services.items():
            is_broken_elsewhere = any(name_of(key) in peer.role.fitness.broken for peer in self._peers[key.address].running)
            if key in in_kernel and (is_broken_elsewhere or not service.has_working_backend):
                doubted[key] = service
        return doubted

    def _ways(self, services: Mapping[ServiceKey, FloatingService]) -> dict[ServiceKey, Way]:
        ways = {}
        for key, service in services.items():
            if (segment := self._keeper.segment_of(key.address)) is not None:
                ways[key] = Way(segment.lan.device, service.backends, is_routed=bool(service.routed_backends))
        return ways

    # Fitness

    def _fitness(self, segment: Segment, works: Mapping[ServiceKey, bool], now: float) -> Fitness:
        own = {name_of(key): result for key, result in works.items() if key.address in segment.addresses}
        return Fitness(
            forwards=not _why_not_forwarding(segment, self._firewall.devices),
            broken=frozenset(key for key, result in own.items() if not result),
            proven=frozenset(key for key, result in own.items() if result),
            is_drained=self._runner.store.me in self._runner.controller.overrides.node_drains,
            is_resting=now < self._rests_until,
        )

    def _wishes(self, segment: Segment, own: Fitness, served: frozenset[str] | None, crowd: int) -> Wishes:
        now = trio.current_time()
        wishes = Wishes(served, own.handicap, crowd=crowd, neighbours=self._neighbours(segment))
        reasons = dict(self._successors(segment, own))
        if not reasons:
            if self._outdone_since.pop(segment, None) is not None and own.broken and not segment.election.held:
                self._rests_until = now + REST_SECONDS
            return wishes
        since = self._outdone_since.setdefault(segment, now)
        if now - since < PATIENCE_SECONDS and not own.is_drained:
            return wishes
        return replace(wishes, successors=frozenset(reasons), reason=min(reasons.values()))

    def _neighbours(self, segment: Segment) -> tuple[str, ...]:
        standbys = (peer.role for peer in self._peers[min(segment.addresses)].running if not peer.role.holds)
        addresses = [role.own_address for role in standbys if role.own_address and (":" in role.own_address) != segment.is_ipv4]
        return tuple(addresses[:NEIGHBOURS_MAX])

    def _successors(self, segment: Segment, own: Fitness) -> Iterator[tuple[bytes, str]]:
        """The MAC addresses of the nodes that should have all that this node holds on a LAN, each with the reason."""
        ready = [{peer.id: peer for peer in self._peers[held].running if peer.role.is_ready} for held in segment.election.held]
        for node, peer in ready[0].items() if ready else ():
            if not all(node in others for others in ready):
                continue
            theirs = replace(peer.role.fitness, is_drained=node in self._runner.controller.overrides.node_drains)
            if reason := why_hand_over(own, theirs):
                yield from ((mac, reason) for mac in peer.role.macs[:1])

    # What is shown and published

    def _view(self, address: str, fitness: Mapping[Segment, Fitness], takeable: frozenset[str]) -> View:
        me, others, segment = self._runner.membership.me, self._peers[address], self._keeper.segment_of(address)
        role = Role(me.epoch, is_used_by_other=address in self._keeper.used_by_others)
        view = View(
            address=address,
            me=Peer(me.id, me.name, role),
            fault=self._keeper.fault_of(address),
            has_vip=any(key.address == address for key in (*self._desired[1], *self._in_kernel[1])),
            peers=others.running,
        )
        if segment is None:
            return view
        election = segment.election
        role = replace(
            role,
            macs=self._keeper.macs_of(segment),
            holds=address in election.held,
            is_ready=address in takeable and not (view.fault or role.is_used_by_other or election.is_cut_off),
            fitness=fitness[segment],
            own_address=segment.lan.own_address,
            offer=self.kept_clients.offers.get(address),
        )
        blocked = [cause for key, cause in self._firewall.blocked.items() if key.address == address]
        return replace(
            view,
            me=view.me._replace(role=role),
            device=segment.lan.device,
            gateway=segment.lan.gateway,
            obstacles=[*filter(None, [_why_not_forwarding(segment, self._firewall.devices)]), *blocked[:1]],
            answerer=election.answerer(address),
            owner=others.owner_of(election.answerer(address)),
            is_free=election.is_free(address),
            is_cut_off=election.is_cut_off,
            link_fault=election.link_fault,
        )

    def _follow_views(self, now: float) -> None:
        cleared = frozenset(view.address for view in self._views if view.belongs_to_the_cluster and not view.fault)
        if self._setup.clear_floating(cleared):
            self._runner.reconcilers[""].wake(audit=True)
        entries = {peers.PREFIX + view.address: peers.encode(view.me.role) for view in self._views}
        if entries != self._entries:
            self._entries = entries
            self._runner.publish()
        self._tell_of_holders()
        if self._runner.ready.is_set():
            self._follow_problems(now)

    def _follow_problems(self, now: float) -> None:
        """Keep the problems that have lasted, and emit an event when one begins."""
        found = {(view.address, cause): text for view in self._views for cause, text in report.problems(view)}
        self._troubled_since = {key: self._troubled_since.get(key, now) for key in found}
        lasting = {key: text for key, text in found.items() if now - self._troubled_since[key] >= _GRACE_SECONDS}
        for (address, cause), text in lasting.items():
            if (address, cause) not in self._problems:
                self._runner.events.emit("floating", text, {"address": address, "problem": True})
        self._problems = lasting

    def _tell_of_holders(self) -> None:
        """Emit an event when another node has become a holder. The election itself tells of this node's moves."""
        for view in self._views:
            holder = view.holder
            if holder is None or holder.id == self._holders.get(view.address):
                continue
            if not holder.role.holds:  # gossip with it is blocked, or its daemon is restarting
                continue
            self._holders[view.address] = holder.id
            if holder is not view.me:
                data = {"address": view.address, "holds": True, "node": str(holder.id)}
                self._runner.events.emit("floating", f"{holder.name} now holds {view.address}", data)


def _why_not_forwarding(segment: Segment, devices: Iterable[str]) -> str:
    try:
        return why_not_forwarding(segment.lan.own_address, devices)
    except HostSetupError:  # what cannot be read is not known to be wrong
        return ""


def _is_handed_over(view: View) -> bool:
    if view.me.role.holds:
        return False
    return view.answerer is not None or not any(peer.role.is_ready for peer in view.peers)
