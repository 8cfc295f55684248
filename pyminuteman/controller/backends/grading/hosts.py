"""Gathers what is known of the hosts of backends, has :mod:`~pyminuteman.controller.backends.rule` grade it, and probes. Pure.

A host without a daemon is probed only while clients have open connections to backends on it that are out. That can only show it
to be dead, so that those clients get a reset. Which backends take connections is decided by the probes of the backends.
"""

from collections.abc import Container, Iterable, Mapping
from dataclasses import replace
from itertools import chain, starmap
from math import inf
from typing import Final

from pyminuteman._util.verdict import Verdict
from pyminuteman.addresses import GOSSIP_PORT
from pyminuteman.controller.backends import rule
from pyminuteman.controller.backends.decision import HostDecision
from pyminuteman.controller.backends.evidence.probe_records import DEAD_SECONDS, HostProbes
from pyminuteman.controller.backends.knowledge import HostNews, Knowledge, LocalNews
from pyminuteman.controller.backends.probes.schedule import Probes
from pyminuteman.controller.backends.rule import Gossip
from pyminuteman.ipvs import Protocol
from pyminuteman.vips.model import VIP, Backend, BackendKey
from pyminuteman.vips.resolution import Reach, Reason
from pyminuteman.vips.table.desired import DesiredTable

_DEPARTURES: Final = {Gossip.LEFT: Reason.LEFT, Gossip.SHUT_DOWN: Reason.SHUT_DOWN}


class HostStates:
    """Decides on the hosts of a table's backends."""

    def __init__(self, table: DesiredTable, probes: Probes) -> None:
        self._table = table
        self._probes = probes
        self._changed = table.watch_agents()
        """The hosts whose backends have changed since the last decision."""
        self._unheard: set[str] = set()
        self._inputs: object = None

    def decide(self, known: Knowledge, previous: HostDecision, now: float) -> HostDecision:
        """Decide, and probe the hosts whose daemons are not heard."""
        watched = known.local.watched
        without_daemon = known.local.with_clients | previous.dead_without_daemon
        inputs = dict(known.hosts), dict(watched), without_daemon, self._table.own_addresses, self._probes.host_changes
        if (inputs, previous) == self._inputs and not self._may_be_outdated(known.local, previous):
            hosts = replace(previous, returned=frozenset())
        else:
            hosts = self._decide_members(known.hosts, previous, now)
            hosts = self._decide_without_daemon(hosts, without_daemon, known.hosts, now)
            others = sorted(watched.keys() - hosts.probed.keys())
            probed = {address: self._probe(BackendKey(address, watched[address]), previous, now) for address in others}
            hosts = replace(hosts, probed={**hosts.probed, **probed})
        self._inputs = inputs, hosts
        self._changed.clear()
        return hosts

    def _may_be_outdated(self, local: LocalNews, previous: HostDecision) -> bool:
        """Whether the time or the table may lead to another decision from the same news and probes."""
        if previous.again_at < inf:
            return True
        if local.with_clients or previous.dead_without_daemon:
            return True  # the table knows no host of these backends, so it does not report their changes
        return not self._changed.isdisjoint(self._unheard | local.watched.keys())

    def _decide_members(self, news: Mapping[str, HostNews], previous: HostDecision, now: float) -> HostDecision:
        self._unheard = set()
        reach: dict[str, Reach] = {}
        probed: dict[str, HostProbes] = {}
        silent = set(previous.silent)
        for address, (gossip, port) in news.items():
            if gossip is Gossip.ALIVE or address in self._table.own_addresses:
                continue
            self._unheard.add(address)
            if gossip is not Gossip.LEFT and self._has_or_had_backends(address, now):
                probes = probed[address] = self._probe(BackendKey(address, port), previous, now)
                grade = rule.grade_host(gossip, probes.verdict, has_lasted=probes.has_lasted)
            else:
                grade = rule.grade_host(gossip, Verdict.UNKNOWN, has_lasted=False)
            if gossip is Gossip.SHUT_DOWN:
                silent.add(address)  # after even the quickest reboot, its servers must show that they have started
            if grade is not Reach.UP:
                reach[address] = grade
        returned = frozenset(silent - reach.keys())
        silent -= returned
        silent.update(host for host, probes in probed.items() if probes.verdict is Verdict.BAD)
        answering = (host for host, probes in probed.items() if probes.verdict is Verdict.GOOD)
        return HostDecision(
            reach=reach,
            departed={host: _DEPARTURES[news[host].gossip] for host in reach if news[host].gossip in _DEPARTURES},
            silent=frozenset(silent),
            away=frozenset(host for host, probes in probed.items() if probes.has_missed_for_long),
            graded=tuple(host for host, grade in reach.items() if grade is Reach.SUSPECT or host not in silent),
            dead={host: frozenset(probes.seen) for host, probes in probed.items() if probes.is_dead},
            returned=returned,
            unattended=frozenset(host for host in answering if probed[host].has_lasted),
            probed=probed,
            # The probes of a host that has lost its backends end by the clock, which no news would show.
            again_at=inf if all(host in self._table.agents for host in probed) else now + DEAD_SECONDS,
        )

    def _decide_without_daemon(
        self, hosts: HostDecision, backends: Iterable[BackendKey], members: Container[str], now: float
    ) -> HostDecision:
        """Add the hosts of these backends. One that is dead has no connections any more, and is probed until it is back."""
        by_host: dict[str, list[BackendKey]] = {}
        for key in sorted(backends):
            if key.address not in members and self._table.vips_with(key):
                by_host.setdefault(key.address, []).append(key)
        probed = dict(hosts.probed)
        for address, keys in by_host.items():
            probed[address] = self._probes.host(BackendKey(address, GOSSIP_PORT), keys, now, has_daemon=False)
            pairs = ((vip, key) for key in keys for vip in self._table.vips_with(key))
            probed[address].has_drained_backend = any(starmap(self._table.is_stopped, pairs))
        dead = {address: keys for address, keys in by_host.items() if probed[address].is_dead}
        return replace(hosts, probed=probed, dead={**hosts.dead, **dead}, dead_without_daemon=frozenset(chain(*dead.values())))

    def _probe(self, daemon: BackendKey, previous: HostDecision, now: float) -> HostProbes:
        probes = previous.probed.get(daemon.address)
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
        return now - probes.since < 2 * DEAD_SECONDS  # they have been removed by then


def _probeable(vip_backends: Iterable[tuple[VIP, Backend]]) -> list[BackendKey]:
    """The TCP backends, each once and in order. Plain tuples are hashed and compared several times faster than keys."""
    keys = {(backend.address, backend.port): backend.key for vip, backend in vip_backends if vip.key.protocol is Protocol.TCP}
    return [keys[endpoint] for endpoint in sorted(keys)]
