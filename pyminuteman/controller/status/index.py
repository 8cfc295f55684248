"""Finds VIPs and backends in a snapshot without a search through all of them.

A node's snapshots share one index. Each lookup names the VIPs that it is about, and the index first catches up with what
differs from the last lookup. So it is right for any snapshot and in any thread, and costs nothing while nobody asks.
"""

import threading
from collections.abc import Iterable, Iterator, Mapping, Sequence
from operator import attrgetter

from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import BackendKey, VIPKey, VIPName
from pyminuteman.vips.naming.names import vip_name
from pyminuteman.vips.policy import Judgement
from pyminuteman.vips.resolution import Resolution
from pyminuteman.vips.table.backend_index import VIPsByBackend
from pyminuteman.vips.table.sorted_map import differing

Resolutions = Mapping[VIPKey, Resolution]


class _Follower:
    """An index that is told of each VIP that has changed."""

    def __init__(self) -> None:
        self._known: Resolutions = {}
        self._lock = threading.Lock()

    def _follow(self, resolutions: Resolutions) -> None:
        if resolutions is self._known:
            return
        old, new = differing(self._known, resolutions)
        for key in old | new:
            self._replace(key, old.get(key), new.get(key))
        self._known = resolutions

    def _replace(self, key: VIPKey, before: Resolution | None, after: Resolution | None) -> None:
        raise NotImplementedError


class BackendFinder(_Follower):
    """Finds backends by their addresses, host names and containers."""

    def __init__(self) -> None:
        super().__init__()
        self._index = VIPsByBackend()

    def keys_of(self, resolutions: Resolutions, called: BackendKey) -> set[BackendKey]:
        """The backends that have this host name and port, or are this container."""
        with self._lock:
            self._follow(resolutions)
            return self._index.keys_of(called)

    def vips_with(self, resolutions: Resolutions, backends: Iterable[BackendKey]) -> set[VIPKey]:
        """The VIPs that have any of these addresses and ports."""
        with self._lock:
            self._follow(resolutions)
            return set[VIPKey]().union(*(self._index.users.get(backend, ()) for backend in backends))

    def _replace(self, key: VIPKey, before: Resolution | None, after: Resolution | None) -> None:
        old = () if before is None else before.vip.backends
        new = () if after is None else after.vip.backends
        if old is not new:
            self._index.replace(key, old, new)


class VIPFinder(_Follower):
    """Finds VIPs by their addresses, names and labels."""

    def __init__(self) -> None:
        super().__init__()
        self._vips: dict[str, dict[int, tuple[VIPKey, ...]]] = {}

    def at(self, resolutions: Resolutions, host: str, port: int | None) -> list[VIPKey]:
        """The VIPs with this address, name or label, at this port or at any."""
        with self._lock:
            self._follow(resolutions)
            by_port = self._vips.get(_folded(host), {})
            groups = by_port.values() if port is None else [by_port.get(port, ())]
            return [key for group in groups for key in group]

    def _replace(self, key: VIPKey, before: Resolution | None, after: Resolution | None) -> None:
        for host, port in set(_places(before)):
            by_port = self._vips[host]
            if others := tuple(other for other in by_port.pop(port) if other != key):
                by_port[port] = others
            if not by_port:
                del self._vips[host]
        for host, port in set(_places(after)):
            by_port = self._vips.setdefault(host, {})
            by_port[port] = (*by_port.get(port, ()), key)


def _places(resolution: Resolution | None) -> Iterator[tuple[str, int]]:
    if resolution is None:
        return
    key = resolution.vip.key
    hosts = (str(key.host), key.host.label, vip_name(key)) if isinstance(key.host, VIPName) else (key.host,)
    yield from ((_folded(host), key.port) for host in hosts)
    yield from ((service.key.address, service.key.port) for service, _ in resolution.services)


def _folded(host: str) -> str:
    return host.lower().lstrip("/")


def in_order(keys: Iterable[VIPKey]) -> list[VIPKey]:
    """Sort VIPs as the desired state has them."""
    return sorted(keys, key=attrgetter("sort_key"))


class Index:
    """All lookups of one node."""

    def __init__(self) -> None:
        self.backends, self.vips = BackendFinder(), VIPFinder()
        self._claims: tuple[Judgement | None, Mapping[VIPKey, Sequence[Claim]]] = None, {}

    def claims(self, judgement: Judgement) -> Mapping[VIPKey, Sequence[Claim]]:
        """The accepted claims on each VIP."""
        known, by_vip = self._claims
        if known is judgement:
            return by_vip
        claims: dict[VIPKey, list[Claim]] = {}
        for claim in judgement.accepted:
            claims.setdefault(claim.vip.key, []).append(claim)
        self._claims = judgement, claims
        return claims
