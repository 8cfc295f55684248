"""Selects the backends that this node health-checks. Pure.

The default check is made on the backends of TCP VIPs that are on its own host, and on those that its sources list on hosts
without a daemon. A backend has one default check: that of the first source which has checks enabled. Any other check belongs to
one VIP (:mod:`pyminuteman.controller.backends.verdicts`): the VIP's own, one of UDP or SCTP, or that of a later source.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Container, Iterable, Iterator
from dataclasses import replace
from itertools import chain
from typing import Final, NamedTuple

from pyminuteman._util.pieces import Pieces
from pyminuteman.controller.backends.verdicts import Pair
from pyminuteman.health.monitor import Target
from pyminuteman.health.options import SourceHealthConfig
from pyminuteman.health.targets import suits, target_of
from pyminuteman.ipvs import Protocol
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPKey

_PIECE: Final = 256
"""VIPs examined between two yields; takes 50 us if they are unchanged."""
_HERE: Final = ""
"""Stands for this host in place of an address."""


class ListedVIPs(NamedTuple):
    """The VIPs of one source, with its settings for checks.

    Other nodes use this node's results only if it publishes the claims.
    """

    source: str
    health: SourceHealthConfig
    vips: Collection[VIP]
    is_published: bool = True


def has_default_check(vip: VIP) -> bool:
    """Whether its backends have the check that is made once for all VIPs, and that all nodes follow and may repeat."""
    return vip.key.protocol is Protocol.TCP and vip.settings.check is None


def default_target(health: SourceHealthConfig, backend: Backend, own_addresses: Container[str]) -> Target | None:
    """That check of one backend; None if ``health`` has none for TCP."""
    check = health.default_check
    return target_of(check, health, backend, Protocol.TCP, own_addresses) if suits(check, Protocol.TCP) else None


def with_container(backend: Backend, vip: VIP) -> Backend:
    """A backend from the store, with the address of its container if the VIP shows that it has one.

    The store has only ``local``. A container without IPv6 lacks that on its IPv6 backend, but has it on the IPv4 one.
    """
    if backend.local is not None:
        return replace(backend, container_address=backend.local.address)
    if ":" not in backend.address:
        return backend
    for other in vip.backends:
        if other.local is None or ":" in other.address:
            continue
        if (other.agent, other.port) == (backend.agent, backend.port):
            return replace(backend, container_address=other.local.address)
    return backend


def _ways_to(backend: Backend) -> tuple[object, ...]:
    return backend.local, backend.agent, backend.container_address, backend.published_ports


def checks_of_vip(vip: VIP, health: SourceHealthConfig, own_addresses: Container[str]) -> dict[Pair, Target]:
    """The checks of a VIP that has no default check in that sense. That of ``health`` counts if it has none of its own."""
    check, protocol = vip.settings.check or health.default_check, vip.key.protocol
    if not check.kind or (vip.settings.check is None and not suits(check, protocol)):
        return {}
    return {(vip.key, backend.key): target_of(check, health, backend, protocol, own_addresses) for backend in vip.backends}


class CheckTargets:
    """The health check targets of one node."""

    def __init__(self, own_addresses: Collection[str]) -> None:
        self._own = own_addresses
        self._wanted: dict[str, _SourceBackends] = {}

    def follow(self, sources: Iterable[ListedVIPs]) -> Pieces[None]:
        """Update from the sources' states. VIPs that are the same objects as before are skipped."""
        wanted: dict[str, _SourceBackends] = {}
        for name, health, vips, is_published in sources:
            backends = self._wanted.get(name)
            if backends is None or backends.health != health:
                backends = _SourceBackends(self._own, health)
            yield from backends.follow(vips)
            backends.is_published = is_published
            wanted[name] = backends
        self._wanted = wanted

    def own(self) -> dict[BackendKey, Target]:
        """Targets on this host that this node's sources list."""
        return self._targets(_SourceBackends.here)

    def elsewhere(self, has_daemon: Callable[[str], bool]) -> dict[BackendKey, Target]:
        """Targets on hosts without a daemon, which no other node would check."""
        return self._targets(lambda wanted: wanted.elsewhere(has_daemon))

    def of_others(self, here: Iterable[Backend], health: SourceHealthConfig) -> dict[BackendKey, Target]:
        """Targets among ``here``, all backends on this host, that only other nodes' sources list."""
        others = (backend for backend in here if not any(wanted.has(backend.key) for wanted in self._wanted.values()))
        return {backend.key: target for backend in others if (target := default_target(health, backend, self._own)) is not None}

    def of_vips(self) -> dict[Pair, Target]:
        """The checks of this node's sources that belong to one VIP."""
        targets: dict[Pair, Target] = {}
        defaults: list[SourceHealthConfig] = []
        for wanted in self._wanted.values():
            found = dict(pair for of_vip in wanted.of_vips.values() for pair in of_vip.items())
            if any(health != wanted.health for health in defaults):
                found.update(
                    ((vip, backend.key), target)
                    for vip, backend in wanted.with_default_check()
                    if (target := wanted.target(backend)) is not None and target != self.listed(backend)
                )
            targets = found | targets
            defaults.append(wanted.health)
        return targets

    def unpublished(self, backends: Iterable[BackendKey]) -> set[BackendKey]:
        """Those of these backends that none of this node's published claims has."""
        published = [wanted for wanted in self._wanted.values() if wanted.is_published]
        if len(published) == len(self._wanted):
            return set()
        return {key for key in backends if not any(wanted.has(key) for wanted in published)}

    def listed(self, backend: Backend) -> Target | None:
        """The target that this node's sources give a backend, wherever it is."""
        targets = (wanted.target(backend) for wanted in self._wanted.values() if wanted.has(backend.key))
        return next(filter(None, targets), None)

    def _targets(self, backends_of: Callable[[_SourceBackends], Iterable[Backend]]) -> dict[BackendKey, Target]:
        targets: dict[BackendKey, Target] = {}
        for wanted in self._wanted.values():
            for backend in backends_of(wanted):
                if backend.key not in targets and (target := wanted.target(backend)) is not None:
                    targets[backend.key] = target
        return targets


class _SourceBackends:
    """The backends of one source, indexed by host."""

    def __init__(self, own_addresses: Collection[str], health: SourceHealthConfig) -> None:
        self.health = health
        self.is_published = True
        self.of_vips: dict[int, dict[Pair, Target]] = {}
        """By ``id`` of the VIP."""
        self._own = own_addresses
        self._targets: dict[BackendKey, tuple[Backend, Target | None]] = {}
        self._vips: dict[int, VIP] = {}
        self._uses: Counter[BackendKey] = Counter()
        self._by_host: dict[str, dict[int, tuple[Backend, ...]]] = {}
        """Backends with the default check, by host and ``id`` of the VIP: during an update both versions of a VIP are here."""

    def has(self, backend: BackendKey) -> bool:
        return backend in self._uses

    def target(self, backend: Backend) -> Target | None:
        """Cached, because building a check validates it. A container may keep its key and get another address."""
        known = self._targets.get(backend.key)
        if known is None or _ways_to(known[0]) != _ways_to(backend):
            known = self._targets[backend.key] = backend, default_target(self.health, backend, self._own)
        return known[1]

    def with_default_check(self) -> Iterator[tuple[VIPKey, Backend]]:
        return ((vip.key, backend) for vip in self._vips.values() if has_default_check(vip) for backend in vip.backends)

    def here(self) -> Iterator[Backend]:
        return chain.from_iterable(self._by_host.get(_HERE, {}).values())

    def elsewhere(self, has_daemon: Callable[[str], bool]) -> Iterator[Backend]:
        for host, backends in self._by_host.items():
            if host != _HERE and not has_daemon(host):
                yield from chain.from_iterable(backends.values())

    def follow(self, vips: Collection[VIP]) -> Pieces[None]:
        """Add new VIPs before dropping old ones, so that a reader in between misses nothing."""
        before, now = self._vips, dict[int, VIP]()
        for count, vip in enumerate(vips):
            now[id(vip)] = vip
            if count % _PIECE == 0:
                yield
        self._vips = now
        for vip_id in now.keys() - before.keys():
            self._add(now[vip_id])
            yield
        for vip_id in before.keys() - now.keys():
            self._drop(before[vip_id])
            yield

    def _add(self, vip: VIP) -> None:
        if not has_default_check(vip):
            self.of_vips[id(vip)] = checks_of_vip(vip, self.health, self._own)
            return
        by_host: dict[str, list[Backend]] = {}
        for backend in vip.backends:
            self._uses[backend.key] += 1
            by_host.setdefault(self._host_of(backend), []).append(backend)
        vip_id = id(vip)  # one int object for all hosts
        for host, backends in by_host.items():
            self._by_host.setdefault(host, {})[vip_id] = tuple(backends)

    def _drop(self, vip: VIP) -> None:
        if self.of_vips.pop(id(vip), None) is not None:
            return
        for backend in vip.backends:
            self._uses[backend.key] -= 1
            if not self._uses[backend.key]:
                del self._uses[backend.key]
                self._targets.pop(backend.key, None)
        for host in set(map(self._host_of, vip.backends)) & self._by_host.keys():
            self._by_host[host].pop(id(vip), None)
            if not self._by_host[host]:
                del self._by_host[host]

    def _host_of(self, backend: Backend) -> str:
        is_here = backend.address in self._own or backend.agent in self._own
        return _HERE if is_here else backend.agent or backend.address
