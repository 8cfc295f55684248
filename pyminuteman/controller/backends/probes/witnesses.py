"""Chooses the machines whose answers show that this host's link towards a silent host works, and has them probed. Pure.

They are the gateway and a few hosts of TCP backends. These probes say nothing against a backend.
"""

from collections.abc import Callable, Container, Iterable, Iterator
from functools import cache
from typing import Final, NamedTuple

from pyminuteman.controller.backends.evidence.probe_records import Gateway, HostProbes
from pyminuteman.controller.backends.evidence.shared_results import Pair
from pyminuteman.controller.backends.probes.schedule import Probes
from pyminuteman.ipvs import Protocol
from pyminuteman.vips.choosing.standing import WELL, Standings
from pyminuteman.vips.model import VIP, BackendKey, VIPKey
from pyminuteman.vips.table.desired import DesiredTable

_HOSTS_MAX: Final = 8


class Routes(NamedTuple):
    """How this process reaches other hosts. If its routes are not the clients', probes only confirm its own checks."""

    source_for: Callable[[str], str | None] = lambda _address: None  # the address from which it reaches another
    gateway_for: Callable[[str], Gateway | None] = lambda _address: None  # the gateway on the device that leads there
    are_those_of_clients: bool = True  # false in another network namespace


class Witnesses:
    """The witnesses of one host. ``probed`` has the names under which the last question has them probed."""

    def __init__(self, table: DesiredTable, probes: Probes, routes: Routes) -> None:
        self.probed: set[str] = set()
        self._routes = routes
        self._table = table
        self._probes = probes

    def ask(
        self, silent: Iterable[str], members: Container[str], standings: Standings, now: float
    ) -> dict[str, list[HostProbes]]:
        """Return the probes of the witnesses for each silent address. Backends in trouble are the last choice."""
        self.probed = set()
        source_for = cache(self._routes.source_for)
        hosts: dict[str | None, list[HostProbes]] = {}
        witnesses = {}
        for address in silent:
            source = source_for(address)
            if source not in hosts:
                backends = self._backends(self._table.vips.values(), standings)
                hosts[source] = self._ask_hosts(_reached_from(source, backends, source_for), now)
            # When a second network loses its route, the default route takes over, with another source address.
            is_peer = address in members and source in self._table.own_addresses
            witnesses[address] = hosts[source] + self._ask_gateway(address, now, is_peer=is_peer)
        return witnesses

    def ask_servers(self, silent: Iterable[Pair], standings: Standings, now: float) -> dict[Pair, list[HostProbes]]:
        """Like :meth:`ask`, with only the other hosts of each backend's VIP.

        Those of any VIP count if it has none, or if it has a backend on this host, to which the clients can go.
        """
        self.probed = set()
        source_for = cache(self._routes.source_for)

        @cache
        def hosts_of(vip: VIPKey | None, source: str | None) -> list[HostProbes]:
            vips = self._table.vips.values() if vip is None else [self._table.vips[vip]]
            return self._ask_hosts(_reached_from(source, self._backends(vips, standings), source_for), now)

        @cache
        def is_served_here(vip: VIPKey) -> bool:
            return any((backend.agent or backend.address) in self._table.here for backend in self._table.vips[vip].backends)

        witnesses = {}
        for vip, key in silent:
            for scope in (None,) if is_served_here(vip) else (vip, None):
                hosts = hosts_of(scope, source_for(key.address))
                witnesses[vip, key] = [host for host in hosts if host.daemon.address != key.address]
                if witnesses[vip, key]:
                    break
        return witnesses

    def _ask_gateway(self, address: str, now: float, *, is_peer: bool) -> list[HostProbes]:
        gateway = self._routes.gateway_for(address)
        if gateway is None:
            return []
        if gateway.is_on_the_way and not is_peer:
            return []  # it also answers while its uplink is away
        self.probed.add(gateway.name)
        return [self._probes.gateway(gateway, now)]

    def _ask_hosts(self, backends: Iterable[BackendKey], now: float) -> list[HostProbes]:
        asked: dict[str, HostProbes] = {}
        for key in backends:
            asked[key.address] = self._probes.hosts.get(key.address) or self._probes.host(key, (), now)
            if len(asked) == _HOSTS_MAX:
                break
        self.probed.update(asked)
        return list(asked.values())

    def _backends(self, vips: Iterable[VIP], standings: Standings) -> Iterator[BackendKey]:
        """The TCP backends on other hosts, beginning with those that are most likely to answer."""
        last = []
        for vip in vips:
            for backend in vip.backends if vip.key.protocol is Protocol.TCP else ():
                if not self._table.own_addresses.isdisjoint((backend.address, backend.agent)):
                    continue
                if standings.get((vip.key, backend.key), WELL).trouble:
                    last.append(backend.key)
                else:
                    yield backend.key
        yield from last


def _reached_from(
    source: str | None, backends: Iterable[BackendKey], source_for: Callable[[str], str | None]
) -> Iterator[BackendKey]:
    """Neither a container nor a further address of this host may speak for the network."""
    return (key for key in backends if key.address != source and source_for(key.address) == source)
