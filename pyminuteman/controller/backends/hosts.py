"""Gathers what is known of the hosts of backends, has :mod:`~pyminuteman.controller.backends.rule` grade it, and probes. Pure.

A host without a daemon is probed only while clients have open connections to backends on it that are out. That can only show it
to be dead, so that those clients get a reset. Which backends take connections is decided by the probes of the backends.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Iterable, Mapping
from math import inf
from typing import Final, NamedTuple

from pyminuteman._util.verdict import Verdict
from pyminuteman.addresses import GOSSIP_PORT
from pyminuteman.controller.backends import rule
from pyminuteman.controller.backends.probes import Probes
from pyminuteman.controller.backends.records import DEAD_SECONDS, HostProbes
from pyminuteman.controller.backends.rule import Gossip
from pyminuteman.ipvs import Protocol
from pyminuteman.vips.desired import DesiredTable
from pyminuteman.vips.model import VIP, Backend, BackendKey
from pyminuteman.vips.resolution import Reach, Reason

_DEPARTURES: Final = {Gossip.LEFT: Reason.LEFT, Gossip.SHUT_DOWN: Reason.SHUT_DOWN}


class HostNews(NamedTuple):
    """What is said of a host, and the port of its daemon."""

    gossip: Gossip
    port: int


class HostStates:
    """The states of the hosts of a table's backends. The attributes are the results of the last :meth:`decide`.

    Attributes:
        reach: The hosts that are not reachable.
        departed: Those of them that have left or shut down.
        silent: Those of them that have ignored this host's own probe, or have shut down.
        away: Those of them that have ignored its probes for three seconds.
        graded: Those of them that are not both down and silent. The backends of the others would all get the same grade.
        returned: The hosts that were silent, and have just become reachable.
        probed: The hosts that are to be probed.
        dead: The hosts that have been silent for ten seconds, each with the backends that it has, or had when it fell silent.
        dead_without_daemon: Those of these backends whose host has no daemon.
        unattended: Hosts that have long answered without their daemon, so that nobody there checks their backends.
        again_at: When to decide again without any news.
        waited_for: Set by the caller: the backends that are out and have open connections, if their host has no daemon.
        watched: Set by the caller: further addresses to probe, each with a port. These probes give no host a grade.
    """

    def __init__(self, table: DesiredTable, probes: Probes) -> None:
        self.reach: dict[str, Reach] = {}
        self.departed: dict[str, Reason] = {}
        self.silent: set[str] = set()
        self.returned: set[str] = set()
        self.away: set[str] = set()
        self.graded: list[str] = []
        self.probed: dict[str, HostProbes] = {}
        self.dead: dict[str, Collection[BackendKey]] = {}
        self.dead_without_daemon: frozenset[BackendKey] = frozenset()
        self.waited_for: frozenset[BackendKey] = frozenset()
        self.watched: Mapping[str, int] = {}
        self.unattended: frozenset[str] = frozenset()
        self.again_at = inf
        self._table = table
        self._probes = probes
        self._changed = table.watch_agents()
        """The hosts whose backends have changed since the last decision."""
        self._unheard: set[str] = set()
        self._inputs: object = None

    def decide(self, news: Mapping[str, HostNews], now: float) -> None:
        """Update the attributes, and probe the hosts whose daemons are not heard."""
        without_daemon = self.waited_for | self.dead_without_daemon
        inputs = dict(news), dict(self.watched), without_daemon, self._table.own_addresses, self._probes.host_changes
        if inputs != self._inputs or self._may_be_outdated():
            self._decide(news, now)
        else:
            self.returned = set()
        self._inputs = inputs
        self._changed.clear()

    def _may_be_outdated(self) -> bool:
        """Whether the time or the table may lead to another decision from the same news and probes."""
        if self.again_at < inf:
            return True
        if self.waited_for or self.dead_without_daemon:
            return True  # the table knows no host of these backends, so it does not report their changes
        return not self._changed.isdisjoint(self._unheard | self.watched.keys())

    def _decide(self, news: Mapping[str, HostNews], now: float) -> None:
        self._unheard = set()
        self.again_at = inf
        self.reach = {}
        probed: dict[str, HostProbes] = {}
        for address, (gossip, port) in news.items():
            if gossip is Gossip.ALIVE or address in self._table.own_addresses:
                continue
            self._unheard.add(address)
            if gossip is not Gossip.LEFT and self._has_or_had_backends(address, now):
                probes = probed[address] = self._probe(BackendKey(address, port), now)
                reach = rule.grade_host(gossip, probes.verdict, has_lasted=probes.has_lasted)
            else:
                reach = rule.grade_host(gossip, Verdict.UNKNOWN, has_lasted=False)
            if gossip is Gossip.SHUT_DOWN:
                self.silent.add(address)  # after even the quickest reboot, its servers must show that they have started
            if reach is not Reach.UP:
                self.reach[address] = reach
        self.departed = {host: _DEPARTURES[news[host].gossip] for host in self.reach if news[host].gossip in _DEPARTURES}
        self._sum_up(probed)
        self.graded = [host for host, reach in self.reach.items() if reach is Reach.SUSPECT or host not in self.silent]
        probed |= self._decide_without_daemon(news, now)
        for address in sorted(self.watched.keys() - probed.keys()):
            probed[address] = self._probe(BackendKey(address, self.watched[address]), now)
        self.probed = probed

    def _decide_without_daemon(self, members: Container[str], now: float) -> dict[str, HostProbes]:
        """Return the hosts that are probed. One that is dead has no connections any more, and is probed until it is back."""
        by_host: dict[str, list[BackendKey]] = {}
        for key in sorted(self.waited_for | self.dead_without_daemon):
            if key.address not in members and self._table.vips_with(key):
                by_host.setdefault(key.address, []).append(key)
        dead: list[BackendKey] = []
        probed: dict[str, HostProbes] = {}
        for address, keys in by_host.items():
            probed[address] = self._probes.host(BackendKey(address, GOSSIP_PORT), keys, now, has_daemon=False)
            if probed[address].is_dead:
                self.dead[address] = keys
                dead += keys
        self.dead_without_daemon = frozenset(dead)
        return probed

    def _sum_up(self, probed: Mapping[str, HostProbes]) -> None:
        self.returned = self.silent - self.reach.keys()
        self.silent -= self.returned
        self.away = {address for address, probes in probed.items() if probes.has_missed_for_long}
        self.dead = {address: frozenset(probes.seen) for address, probes in probed.items() if probes.is_dead}
        unattended: set[str] = set()
        for address, probes in probed.items():
            if probes.verdict is Verdict.BAD:
                self.silent.add(address)
            if probes.verdict is Verdict.GOOD and probes.has_lasted:
                unattended.add(address)
        self.unattended = frozenset(unattended)

    def _probe(self, daemon: BackendKey, now: float) -> HostProbes:
        probes = self.probed.get(daemon.address)
        if probes is not None and self._is_current(probes, daemon):
            return probes
        vip_backends = list(self._table.backends_on(daemon.address))
        return self._probes.host(daemon, _probeable(vip_backends), now, seen=(backend.key for _, backend in vip_backends))

    def _is_current(self, probes: HostProbes, daemon: BackendKey) -> bool:
        if daemon.address in self._changed:
            return False
        if self._probes.hosts.get(daemon.address) is not probes:
            return False
        return probes.daemon == daemon and probes.has_daemon

    def _has_or_had_backends(self, address: str, now: float) -> bool:
        if address in self._table.agents:
            return True
        # A source may drop the backends of a silent host. They are draining then, and their clients hang all the same.
        probes = self._probes.hosts.get(address)
        if probes is None or probes.verdict is not Verdict.BAD:
            return False
        if now - probes.since >= 2 * DEAD_SECONDS:
            return False  # they have been removed by now
        self.again_at = now + DEAD_SECONDS
        return True


def _probeable(vip_backends: Iterable[tuple[VIP, Backend]]) -> list[BackendKey]:
    """The TCP backends, each once and in order. Plain tuples are hashed and compared several times faster than keys."""
    keys = {(backend.address, backend.port): backend.key for vip, backend in vip_backends if vip.key.protocol is Protocol.TCP}
    return [keys[endpoint] for endpoint in sorted(keys)]
