"""The desired table: computes this host's IPVS services from claims, addresses and reachability. Pure.

1. The result depends on the current inputs, not on their order of arrival. Only :attr:`DesiredState.dismissed`, slow starts
   and the address families of a name without backends have a memory.
2. :meth:`DesiredTable.refresh` resolves only VIPs affected by a change. The others keep their tuple objects, which
   :meth:`pyminuteman.ipvs.IPVSTable.converge` recognises as already packed.
3. No claim makes it raise: anything that the kernel cannot hold is left out, with a reason.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, KeysView, Mapping, Sequence
from dataclasses import replace
from functools import cache, partial
from itertools import chain
from math import inf
from operator import is_
from typing import Final, NamedTuple

from pyminuteman._util.pieces import Pieces, at_once
from pyminuteman.ipvs.destination import ForwardingMethod
from pyminuteman.ipvs.service import ServiceKey
from pyminuteman.vips.address_book import AddressBook
from pyminuteman.vips.choosing.client_addresses import WaysBack, with_containers
from pyminuteman.vips.choosing.places import place_inside
from pyminuteman.vips.choosing.source_health import FailureOrder, order_after, order_at_start
from pyminuteman.vips.choosing.standing import WELL, Standings
from pyminuteman.vips.claims import Claim, Conflict, join, with_latest_places
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPKey, VIPName
from pyminuteman.vips.resolution import Adjustments, BackendTarget, Conditions, Reach, Resolution, resolve
from pyminuteman.vips.table.backend_index import VIPsByBackend
from pyminuteman.vips.table.desired_state import AllServices
from pyminuteman.vips.table.desired_state import DesiredState as DesiredState
from pyminuteman.vips.table.held_backends import HeldBackends, with_held
from pyminuteman.vips.table.host_index import HostIndex
from pyminuteman.vips.table.name_records import NamedVIPs
from pyminuteman.vips.table.name_records import NameRecord as NameRecord
from pyminuteman.vips.table.one_packet import Masquerading, without_lossy_ops
from pyminuteman.vips.table.slow_start import SlowStarts
from pyminuteman.vips.table.sorted_map import SortedMap
from pyminuteman.vips.table.together import with_own_ports

_PROXY_SECONDS: Final = 5.0
"""Docker can restart with another setting, and Nomad's tasks with it, without any change of a claim."""


class _Use(NamedTuple):
    """The backends of a resolution, as sets."""

    listed: frozenset[BackendKey]
    in_use: frozenset[BackendKey]
    at_weight_zero: frozenset[BackendKey]


class DesiredTable:
    """Turns accepted claims into desired states, incrementally.

    ``own_addresses`` must be in canonical form. ``resolved`` counts the VIP resolutions so far.
    """

    node = ""
    """This node's id, as claims have it. To be set before the first claim."""
    _ways_back = WaysBack()

    def __init__(self, *, own_addresses: Iterable[str] = (), book: AddressBook | None = None) -> None:
        self.own_addresses = frozenset(own_addresses)
        self.here = self.own_addresses
        """Those, and the further addresses that this node lists for its host. IPVS bypasses the port mappings of all."""
        self.masquerading = Masquerading()
        """To be set before the first refresh."""
        self.lacks_docker_proxy: Callable[[Iterable[str]], bool] = lambda _containers: False
        """Likewise. While a backend needs that proxy, each refresh asks, with the containers that are reached inside."""
        self._proxied: set[VIPKey] = set()
        self._lacked_docker_proxy = False
        self._host_addresses: frozenset[str] = frozenset()
        self._host_ports: Mapping[ServiceKey, VIPKey] = {}
        self._ports_by_vip: dict[VIPKey, list[ServiceKey]] = {}
        self._drained_ports: frozenset[ServiceKey] = frozenset()
        self._are_ports_cut = False
        self._book = AddressBook() if book is None else book
        self._adjustments = Adjustments()
        self._standings: Standings | None = {}
        self._vips: dict[VIPKey, VIP] = {}
        self._claims: dict[VIPKey, tuple[Claim, ...]] = {}
        self._to_hold: Mapping[VIPKey, VIP] = {}
        self._held: dict[VIPKey, HeldBackends] = {}
        self._hosts = HostIndex(self._vips)
        self._index = VIPsByBackend()
        self._backends: dict[VIPKey, dict[BackendKey, Backend]] = {}
        self._claimants: dict[VIPKey, dict[BackendKey, frozenset[str]]] = {}
        """Both are made on demand, and kept until the VIP's claims change.

        A search would be repeated for each failing backend.
        """
        self._named = NamedVIPs(self._book)
        self._unreachable: dict[str, Reach] = {}
        self.routed: set[VIPKey] = set()
        """The VIPs that forward by route or tunnel."""
        self.checked: set[VIPKey] = set()
        """The VIPs to which a claim gives a check of their own."""
        self._near: Mapping[str, frozenset[str]] = {}
        self._slow_starts = SlowStarts()
        self._failure_orders: dict[VIPKey, FailureOrder] = {}
        self._has_refreshed = False
        self._uses: dict[VIPKey, _Use] = {}
        """Made on demand, and kept until the VIP changes. Each decision asks about every backend in trouble."""
        self._dirty: set[VIPKey] = set()
        self._gone: set[VIPKey] = set()
        self._watches: list[set[VIPKey]] = []
        # Replaced, never mutated: states share them, and compare them by identity.
        self._resolutions = SortedMap[VIPKey, Resolution](_sort_key)
        self._conflicts = SortedMap[VIPKey, tuple[Conflict, ...]](_sort_key)
        self._unknown: frozenset[ServiceKey | None] = frozenset()
        self._removed: tuple[frozenset[BackendKey], frozenset[BackendKey]] = frozenset(), frozenset()
        self._stopped: dict[VIPKey, frozenset[BackendKey]] = {}
        """The halted backends that had a weight until they left, for as long as their VIP has no sound backend."""
        self._state = DesiredState(
            AllServices(self._resolutions), self._resolutions, self._named.records, (), self._named.unaddressed
        )
        self._composed_conflicts = self._conflicts
        self.resolved = 0

    # Inputs

    def put(self, key: VIPKey, claims: Sequence[Claim]) -> None:
        """Replace the accepted claims on one VIP (:meth:`pyminuteman.vips.policy.Policy.judge`). No claims removes it.

        Raises:
            ValueError: A claim is on another VIP.
        """
        if any(claim.vip.key != key for claim in claims):
            raise ValueError(f"a claim on another VIP was put to {key}")
        stated = tuple(sorted(claims, key=lambda claim: claim.sort_key))
        if self._claims.get(key, ()) == stated:
            return
        self._claims.pop(key, None)
        if stated:
            self._claims[key] = stated
        (self.checked.discard if all(claim.check_kind is None for claim in stated) else self.checked.add)(key)
        self._update(key)

    def hold(self, vips: Mapping[VIPKey, VIP]) -> None:
        """Keep the backends of these VIPs without a claim, because their removal is held back."""
        before, self._to_hold = self._to_hold, vips
        for key in before.keys() | vips.keys():
            if before.get(key) != vips.get(key):
                self._update(key)

    def _update(self, key: VIPKey) -> None:
        self._backends.pop(key, None)
        self._claimants.pop(key, None)
        self._held.pop(key, None)
        if key in self._claims or key in self._to_hold:
            self._join(key)
        else:
            self._leave(key)

    def _join(self, key: VIPKey) -> None:
        self._note_change(key)
        vip, conflicts = join(with_latest_places(self._claims[key], self.node)) if key in self._claims else (None, ())
        if vip is not None:
            vip = with_containers(_with_hosts(vip, self._host_addresses), self._ways_back.containers.get(key, {}))
        if vip is None or key in self._to_hold:
            vip, self._held[key] = with_held(vip, _with_hosts(self._to_hold[key], self._host_addresses))
            self._slow_starts.note_warm(key, self._held[key].keys)
        before = self._vips.get(key)
        self._note_conflicts(key, conflicts)
        if before == vip:
            return  # only the claimants changed
        self._hosts.follow(key, vip.backends)
        if before is None:
            self._enter(key)
            self._index.add(key, vip.backends)
        else:
            self._index.replace(key, before.backends, vip.backends)
            self._note_stopped(before, vip)
        self._vips[key] = vip
        (self._proxied.add if any(backend.needs_docker_proxy for backend in vip.backends) else self._proxied.discard)(key)
        (self.routed.discard if vip.settings.forward is ForwardingMethod.MASQUERADE else self.routed.add)(key)
        self._dirty.add(key)

    def replace(self, claims: Iterable[Claim]) -> None:
        """Replace all claims. VIPs with unchanged claims are not resolved again."""
        by_key: dict[VIPKey, list[Claim]] = {}
        for claim in claims:
            by_key.setdefault(claim.vip.key, []).append(claim)
        for key in [key for key in self._claims if key not in by_key]:
            self.put(key, ())
        for key, stated in by_key.items():
            self.put(key, stated)

    def is_stopped(self, key: VIPKey, backend: BackendKey) -> bool:
        """Whether an operator or a source gives a backend of this VIP weight 0."""
        return not self._adjustments.weigh(key, self.backend(key, backend))[0]

    def adjust(self, adjustments: Adjustments, standings: Standings | None = None) -> None:
        """Set :attr:`Conditions.adjustments` and :attr:`Conditions.standings`."""
        earlier, before = self._present_standings(), self._adjustments
        self._standings, self._adjustments = standings, adjustments
        standings = self._present_standings()
        targets: set[BackendTarget] = set(before.drained ^ adjustments.drained) | (before.cut ^ adjustments.cut)
        for pair, _ in earlier.items() ^ standings.items():
            if not earlier.get(pair, WELL).has_effect_of(standings.get(pair, WELL)):
                targets.add(pair)
        targets |= {target for target, _ in before.weights.items() ^ adjustments.weights.items()}
        targets |= {(None, backend) for backend, _ in before.silent.items() ^ adjustments.silent.items()}
        for vip, backend in targets:
            self._dirty.update(self._index.vips_of(backend) if vip is None else {vip} & self._vips.keys())
        departed = {agent for agent, _ in before.departed.items() ^ adjustments.departed.items()}
        drained = (before.drained_agents ^ adjustments.drained_agents) | (before.cut_agents ^ adjustments.cut_agents)
        for agent in departed | drained:
            self._dirty |= self._hosts.vips_on(agent)

    def _present_standings(self) -> Standings:
        """Those that the adjustments give are not kept, because they also count for VIPs that come later."""
        if self._standings is not None:
            return self._standings
        adjustments = self._adjustments
        return {(vip, key): adjustments.standing(vip, key) for key in adjustments.failing() for vip in self.vips_with(key)}

    def resume(self, vip: VIP, in_use: Iterable[BackendKey]) -> None:
        """Note which backends of a VIP the kernel had in use when this node started."""
        if vip.key not in self._vips:
            return  # the caller pauses between VIPs, and this one has gone meanwhile
        if order := order_at_start(vip, in_use):
            self._failure_orders[vip.key] = order
            self._dirty.add(vip.key)

    def set_own_addresses(self, addresses: frozenset[str]) -> None:
        for agent in self.own_addresses ^ addresses:
            self._dirty |= self._hosts.vips_on(agent)
        self.own_addresses = addresses
        self.here = addresses.union(self._near.get("", ()))

    def set_host_addresses(self, addresses: frozenset[str]) -> None:
        """Let each of these addresses stand for the host of the backends at it, unless their claims name one."""
        changed, self._host_addresses = self._host_addresses ^ addresses, addresses
        if not changed:
            return
        for key in {key for backend, keys in self._index.users.items() if backend.address in changed for key in keys}:
            self._backends.pop(key, None)
            self._join(key)

    def set_host_ports(self, ports: Mapping[ServiceKey, VIPKey], *, are_drained: bool = False, are_cut: bool = False) -> None:
        """Set :attr:`DesiredState.host_ports`."""
        self._drained_ports = frozenset(ports if are_drained else ())
        self._are_ports_cut = are_cut
        if ports != self._host_ports:
            self._dirty.update(key for _, key in ports.items() ^ self._host_ports.items() if key in self._vips)
            self._host_ports, self._ports_by_vip = dict(ports), {}
            for port, key in ports.items():
                self._ports_by_vip.setdefault(key, []).append(port)

    def set_near(self, near: Mapping[str, frozenset[str]]) -> None:
        """Set :attr:`Conditions.near`."""
        if near != self._near:
            before, self.here = self.here, self.own_addresses.union(near.get("", ()))
            self._near = near
            self._dirty.update(*map(self._hosts.vips_on, before ^ self.here))
            self._dirty.update(key for key, vip in self._vips.items() if vip.settings.prefer)

    def set_ways_back(self, ways: WaysBack) -> None:
        """Set :attr:`Conditions.ways_back`."""
        before, self._ways_back = self._ways_back, ways
        if ways == before:
            return
        floating = ways.hosts.keys() | before.hosts.keys()
        for key in [key for key in self._vips if key.host in floating]:
            self._dirty.add(key)
            if ways.containers.get(key) != before.containers.get(key):
                self._update(key)

    def set_time(self, now: float) -> None:
        """Set the time of the next refresh, in monotonic seconds. Without it, no backend starts slowly."""
        self._slow_starts.now = now
        self._dirty.update(key for key, due in self._slow_starts.due.items() if due <= now)

    @property
    def again_at(self) -> float:
        """When a slow start needs the next refresh, or Docker's setting has to be read again."""
        ask_at = (self._slow_starts.now or 0.0) + _PROXY_SECONDS if self._proxied else inf
        return min([ask_at, *self._slow_starts.due.values()])

    def set_unknown(self, keys: Iterable[VIPKey | None]) -> None:
        """Set :attr:`DesiredState.unknown`. A named VIP is taken to be at the addresses that it would get now."""
        listed = set(keys)
        vips = [key for key in listed if key is not None]
        names = [key.host for key in vips if isinstance(key.host, VIPName)]
        for name in names:
            self._book.add(name)
        services: set[ServiceKey | None] = {service for key in vips for service in self.service_keys(key)}
        for name in names:
            self._book.remove(name)  # other nodes do not know it, and all must give out the same addresses
        if None in listed:
            services.add(None)
        self._unknown = frozenset(services)

    def set_removed(self, *, dead: frozenset[BackendKey], dismissed: frozenset[BackendKey]) -> None:
        """Set :attr:`DesiredState.dead` and :attr:`DesiredState.dismissed`."""
        self._removed = dead, dismissed

    @property
    def book(self) -> AddressBook:
        return self._book

    @property
    def vips(self) -> Mapping[VIPKey, VIP]:
        return self._vips

    def watch(self) -> set[VIPKey]:
        """A set of all VIPs, to which the table adds each one whose claims or backends change. Its reader empties it."""
        self._watches.append(set(self._vips))
        return self._watches[-1]

    def _note_change(self, key: VIPKey) -> None:
        for changed in self._watches:
            changed.add(key)

    def service_keys(self, key: VIPKey) -> list[ServiceKey]:
        """The services that a VIP has, or would have with backends of each family."""
        host = key.host
        addresses = [host] if isinstance(host, str) else [self._book.address(host, family) for family in self._book.families]
        own = [ServiceKey(key.protocol, address, key.port) for address in addresses if address is not None]
        return own + self._ports_by_vip.get(key, [])

    def claims_on(self, key: VIPKey) -> Sequence[Claim]:
        return self._claims.get(key, ())

    def held_backends(self, key: VIPKey) -> set[BackendKey]:
        """The backends that a VIP has only because their removal is held back."""
        return self._held[key].keys if key in self._held else set()

    def takes_connections(self, key: VIPKey, backend: BackendKey) -> bool:
        """Whether a backend was in use after the last refresh."""
        return backend in self._last_use(key).in_use

    def has_row(self, key: VIPKey, backend: BackendKey) -> bool:
        """Whether a backend was in the table after the last refresh, with or without a weight."""
        use = self._last_use(key)
        return backend in use.in_use or backend in use.at_weight_zero

    def was_resolved(self, key: VIPKey, backend: BackendKey) -> bool:
        """Whether the VIP had this backend at the last refresh, in use or not."""
        return backend in self._last_use(key).listed

    def new_backends(self) -> Iterator[tuple[VIP, list[BackendKey]]]:
        """The VIPs that have changed since the last refresh, each with the backends that it lacked then."""
        for key in self._dirty:
            vip, before = self._vips[key], self._resolutions.get(key)
            if before is None:
                yield vip, [backend.key for backend in vip.backends]
            elif before.vip is not vip:
                yield vip, [backend.key for backend in vip.backends if not self.was_resolved(key, backend.key)]

    def had_backends(self, key: VIPKey) -> bool:
        """Whether the VIP had any at the last refresh."""
        return bool(self._last_use(key).listed)

    def _last_use(self, key: VIPKey) -> _Use:
        resolution = self._resolutions.get(key)
        if resolution is None:
            return _Use(frozenset(), frozenset(), frozenset())
        use = self._uses.get(key)
        if use is None:
            listed = frozenset(backend.key for backend in resolution.vip.backends)
            in_use = listed.difference(exclusion.backend for exclusion in resolution.exclusions)
            at_weight_zero = frozenset(exclusion.backend for exclusion in resolution.exclusions if exclusion.held)
            use = self._uses[key] = _Use(listed, in_use, at_weight_zero)
        return use

    def backend_addresses(self) -> set[str]:
        return {backend.address for backend in self._index.users}

    def vips_with(self, backend: BackendKey) -> Collection[VIPKey]:
        return self._index.users.get(backend, ())

    def keys_of(self, called: BackendKey) -> set[BackendKey]:
        """The backends that have this host name and port, or are this container. Any other key stands for itself."""
        return self._index.keys_of(called) or {called}

    def backends_at(self, key: BackendKey) -> list[tuple[VIPKey, Backend]]:
        """The backend at this address and port, as each of its VIPs has it."""
        return [(vip, self.backend(vip, key)) for vip in self.vips_with(key)]

    def placed(self, backend: BackendKey) -> dict[VIPKey, str]:
        """The VIPs that have this backend, each with the backend's host (empty if unspecified)."""
        return {key: self.backend(key, backend).agent for key in self.vips_with(backend)}

    def backend(self, key: VIPKey, backend: BackendKey) -> Backend:
        """A backend that the VIP has."""
        index = self._backends.get(key)
        if index is None:
            index = self._backends[key] = {backend.key: backend for backend in self._vips[key].backends}
        return index[backend]

    def claimants(self, backend: BackendKey) -> dict[VIPKey, frozenset[str]]:
        """The VIPs that have this backend, each with the nodes that claim it."""
        found = {}
        for key in self.vips_with(backend):
            index = self._claimants.get(key)
            if index is None:
                index = self._claimants[key] = _claimants_by_backend(self.claims_on(key))
            found[key] = index.get(backend, frozenset())  # a held backend has none
        return found

    @property
    def agents(self) -> KeysView[str]:
        """The addresses of the hosts that run backends."""
        return self._hosts.hosts

    def backends_on(self, agent: str) -> Iterator[tuple[VIP, Backend]]:
        yield from self._hosts.backends_on(agent)

    def watch_agents(self) -> set[str]:
        """A set to which the table adds each host whose backends change. Its reader empties it."""
        return self._hosts.watch()

    # Results

    def refresh(self, reach: Callable[[str], Reach]) -> DesiredState:
        return at_once(self.refreshing(reach))

    def refreshing(self, reach: Callable[[str], Reach]) -> Pieces[DesiredState]:
        """Compute the desired state; the same object as last time if nothing changed.

        Args:
            reach: Returns the reachability of a canonical host address. Called once per other host with backends. Return UP
                until the membership knows anyone, or a starting node has only its own backends.
        """
        reaches = {agent: reach(agent) for agent in self.agents if agent not in self.own_addresses}
        return (yield from self.refreshing_with({agent: reach for agent, reach in reaches.items() if reach is not Reach.UP}))

    def refreshing_with(self, unreachable: Mapping[str, Reach]) -> Pieces[DesiredState]:
        """Like :meth:`refreshing`, but all other hosts count as reachable, and cause no work."""
        for agent, _ in self._unreachable.items() ^ unreachable.items():
            self._dirty |= self._hosts.vips_on(agent)
        self._unreachable = dict(unreachable)
        names = self._book.take_changed()
        for name in names:
            self._dirty.update(self._named.vips_of(name))
        conditions, here = self._conditions(), self.here
        changes: dict[VIPKey, Resolution | None] = dict.fromkeys(self._gone)
        for key in self._dirty:
            before, vip = self._resolutions.get(key), self._vips[key]
            if before is not None and before.vip is not vip:
                self._note_failures(before.vip, vip)
            resolution = resolve(vip, self._book, conditions)
            is_running = before is not None or not self._has_refreshed  # a restart repeats no slow start
            resolution = self._slow_starts.apply(resolution, here, is_running=is_running)
            resolution = without_lossy_ops(resolution, self.masquerading, here)
            if ports := self._ports_by_vip.get(key):
                resolution = _with_host_ports(resolution, ports)
            resolution = with_own_ports(resolution, here)
            if before is not None:
                resolution = _reuse_unchanged(before, resolution)
            if resolution is not before:
                changes[key] = resolution
            yield
        if changes:
            self._resolutions = self._resolutions.with_changes(changes)
            self._uses = {key: use for key, use in self._uses.items() if key not in changes}
        assert len(self._vips) <= len(self._claims) + len(self._held), "every VIP has claims, or is held"
        self.resolved += len(self._dirty)
        self._named.update(names | {key.host for key in self._dirty if isinstance(key.host, VIPName)}, self._resolutions)
        self._dirty.clear()
        self._gone.clear()
        self._has_refreshed = True
        self._state = self._compose()
        return self._state

    def _conditions(self) -> Conditions:
        """Those of this refresh. The VIPs for which they have changed are resolved again."""
        places = (place_inside(backend, self.here) for vip in self._vips.values() for backend in vip.backends)
        containers = (place.address for place in places if place)
        if self._proxied and self.lacks_docker_proxy(containers) != self._lacked_docker_proxy:
            self._lacked_docker_proxy = not self._lacked_docker_proxy
            self._dirty |= self._proxied
        for name in {key.host for key in self._dirty if isinstance(key.host, VIPName)}:  # its families may have changed
            self._dirty.update(key for key in self._named.vips_of(name) if not self._vips[key].backends)
        return Conditions(
            self._reach_of,
            self.own_addresses,
            self._adjustments,
            self._near,
            self._failure_orders,
            self._lacked_docker_proxy,
            cache(partial(self._named.empty_families, vips=self._vips, own_addresses=self.own_addresses)),
            self._standings,
            self.claims_on,
            self._ways_back,
        )

    def _note_failures(self, before: VIP, vip: VIP) -> None:
        if order := order_after(self._failure_orders.pop(vip.key, {}), before, vip, self._slow_starts.now or 0.0):
            self._failure_orders[vip.key] = order

    def _reach_of(self, agent: str) -> Reach:
        return self._unreachable.get(agent, Reach.UP)

    def _compose(self) -> DesiredState:
        before = self._state
        services, conflicts = before.services, before.conflicts
        if self._resolutions is not before.resolutions:
            services = AllServices(self._resolutions)
        if self._conflicts is not self._composed_conflicts:
            self._composed_conflicts = self._conflicts
            conflicts = tuple(chain.from_iterable(self._conflicts.values()))
        parts = services, self._resolutions, self._named.records, conflicts, self._named.unaddressed
        known = before.services, before.resolutions, before.names, before.conflicts, before.unaddressed
        dead, dismissed = self._removed
        removed = dead, dismissed.union(*self._stopped.values()) if self._stopped else dismissed
        rest = self._unknown, *removed, self._host_ports, self._held.copy()
        rest_before = before.unknown, before.dead, before.dismissed, before.host_ports, before.held_back
        drained, are_cut = self._drained_ports, self._are_ports_cut
        if all(map(is_, parts, known, strict=False)) and (rest, drained, are_cut) == (
            rest_before,
            before.drained_ports,
            before.are_ports_cut,
        ):
            return before
        return DesiredState(*parts, *rest, drained_ports=drained, own_addresses=self.here, are_ports_cut=are_cut)

    # VIPs that come, change and go

    def _note_conflicts(self, key: VIPKey, conflicts: tuple[Conflict, ...]) -> None:
        self._conflicts = self._conflicts.with_news({key: conflicts or None})

    def _note_stopped(self, before: VIP, after: VIP) -> None:
        stopped = self._stopped.pop(after.key, frozenset())
        if not any(backend.weight and not backend.is_halted for backend in after.backends):
            stopped |= {backend.key for backend in before.backends if backend.weight and backend.is_halted}
            if stopped := stopped - {backend.key for backend in after.backends}:
                self._stopped[after.key] = stopped

    def _enter(self, key: VIPKey) -> None:
        self._gone.discard(key)
        if isinstance(key.host, VIPName):
            self._named.add(key.host, key)
        else:
            self._book.reserve(key.host)

    def _leave(self, key: VIPKey) -> None:
        self._note_change(key)
        self._hosts.follow(key, ())
        self._index.remove(key, self._vips.pop(key).backends)
        self._stopped.pop(key, None)
        self.routed.discard(key)
        self._proxied.discard(key)
        self._slow_starts.forget(key)
        self._failure_orders.pop(key, None)
        self._note_conflicts(key, ())
        if key in self._resolutions:
            self._gone.add(key)
        self._dirty.discard(key)
        if isinstance(key.host, VIPName):
            self._named.remove(key.host, key)
            self._dirty.update(self._named.vips_of(key.host))  # its record has a port fewer
        else:
            self._book.release(key.host)


def _with_hosts(vip: VIP, addresses: frozenset[str]) -> VIP:
    if not addresses or all(backend.agent or backend.address not in addresses for backend in vip.backends):
        return vip
    return vip.with_backends(
        backend if backend.agent or backend.address not in addresses else replace(backend, agent=backend.address)
        for backend in vip.backends
    )


def _with_host_ports(resolution: Resolution, ports: Iterable[ServiceKey]) -> Resolution:
    """Give each port a copy of the VIP's service of its address family."""
    copies = [
        (replace(service, key=port), rows)
        for port in ports
        for service, rows in resolution.services
        if service.key.family == port.family
    ]
    return replace(resolution, services=(*resolution.services, *copies), host_ports=tuple(copy.key for copy, _ in copies))


def _claimants_by_backend(claims: Sequence[Claim]) -> dict[BackendKey, frozenset[str]]:
    alike: dict[int, list[Claim]] = {}
    for claim in claims:
        alike.setdefault(id(claim.vip), []).append(claim)  # equal claims of many nodes share one object
    index: dict[BackendKey, frozenset[str]] = {}
    for copies in alike.values():
        nodes = frozenset(claim.node for claim in copies)
        for backend in copies[0].vip.backends:
            earlier = index.get(backend.key)
            index[backend.key] = nodes if earlier is None else earlier | nodes
    return index


def _sort_key(key: VIPKey) -> tuple[int, bool, tuple[str, ...], int]:
    return key.sort_key


def _reuse_unchanged(before: Resolution, after: Resolution) -> Resolution:
    """Return ``after`` with the equal tuples of ``before`` reused, or ``before`` itself if nothing differs."""
    if before == after:
        return before
    known = dict(before.services)
    kept = tuple((service, known[service] if known.get(service) == rows else rows) for service, rows in after.services)
    return replace(after, services=kept)
