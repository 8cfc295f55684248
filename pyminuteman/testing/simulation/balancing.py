"""Seeded load-balancing scenarios: sources fail or drop backends, paths break, and nodes die, restart or are partitioned.

Two to five machines run a daemon and servers; two more run only a server. Each act injects a fault, waits for the cluster
to react, and repairs it. :class:`~pyminuteman.testing.checkers.balancing.Balance` checks the kernels throughout.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from pyminuteman._util.strings import counted
from pyminuteman.health.results import Result
from pyminuteman.membership.effects import Effect
from pyminuteman.testing.checkers.balancing import UNLISTED_SECONDS, Balance
from pyminuteman.testing.simulation.balancers import BalancerCore, Balancers
from pyminuteman.testing.simulation.process import Host
from pyminuteman.testing.simulation.seeds import seeded
from pyminuteman.testing.simulation.story import WORLD, Story
from pyminuteman.testing.simulation.vip_sources import Consul, Documents, Files, Marathon, VIPSource
from pyminuteman.testing.simulation.world import Simulation, SimulationFailed
from pyminuteman.vips.model import BackendKey, VIPKey

OUTSIDE: Final = ("10.99.0.1", "10.99.0.2")
"""Machines without a daemon."""
_CHECK_SECONDS: Final = 0.1
_SETTLED_SECONDS: Final = 8.0
"""The time for health checks to decide and propagate after a start or repair."""
_FAULT_SECONDS: Final = 10.0
_LATE_SHARE, _REAL_SHARE = 0.3, 0.7
_QUIET_SECONDS: Final = 70.0
"""After this time without a fault, whatever was held back or leased is settled too."""


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a seed: violations, the event log, and the number of cases checked per property."""

    seed: int
    findings: tuple[str, ...]
    story: tuple[str, ...]
    judged: dict[str, int]


class _World:
    def __init__(self, seed: int) -> None:
        self.rng = seeded("balancing", seed)
        self.cores = Balancers(seed)
        self.story = Story()
        self.nodes = self.rng.choice((2, 2, 2, 3, 4, 5))
        self.world = Simulation(seed, nodes=self.nodes, core=self.cores, story=self.story)
        machines = self.cores.machines
        addresses = [host.endpoint.address for host in self.world.hosts]
        vips = {
            VIPKey.tcp("11.0.0.1", 80): tuple(BackendKey(address, 8080) for address in addresses),
            VIPKey.tcp("11.0.0.2", 80): tuple(BackendKey(address, 8081) for address in addresses[:2]),
            VIPKey.tcp("11.0.0.3", 5432): tuple(BackendKey(address, 5432) for address in OUTSIDE),
        }
        kind: type[VIPSource] = self.rng.choice((Documents, Documents, Files, Marathon, Consul))
        self.claimants = self.rng.choice((1, 1, self.nodes))
        for number, address in enumerate(addresses):
            machines.add(address, [kind("vips", dict(vips))] if number < self.claimants else [])  # type: ignore[call-arg]
        if seed % 2:
            # Only the loss limit stops an emptied source. Odd seeds disable it: no other fault may depend on it.
            self.cores.options = replace(self.cores.options, max_loss_percent=100)
            for machine in machines.by_address.values():
                for source in machine.sources:
                    if type(source) is Documents:
                        source.faults.remove("emptied")
        machines.servers = {backend for backends in vips.values() for backend in backends}
        self.vips = vips
        self.balance = Balance(self.world, machines, vips)
        self.failing: list[tuple[Host, BackendKey, Result]] = []
        """The connections that clients keep reporting."""

    def log(self, what: str) -> None:
        self.world.tell(WORLD, what)

    def run(self, seconds: float) -> None:
        """Advance time, checking the kernels throughout."""
        end = self.world.now + seconds
        while self.world.now < end:
            for host, backend, failure in self.failing:
                self.world.ask(host, partial(_report, backend, failure))
            self.world.run(seconds=_CHECK_SECONDS)
            self.balance.look()

    def run_until_settled(self) -> list[str]:
        """Run until every kernel serves every backend; return the findings on timeout."""
        end = self.world.now + _QUIET_SECONDS
        while (findings := list(self.balance.unsettled())) and self.world.now < end:
            self.run(1.0)
        return findings

    # Faults; each returns the function that repairs it

    def source_fails(self) -> Callable[[], None]:
        """Break one source, and sometimes restart its node meanwhile."""
        host = self.world.hosts[self.rng.randrange(self.claimants)]
        source = self._source_of(host)
        self.log(f"{host.name}'s source {source.err(self.rng, self.world.now)}")
        self._read(host)
        if self.rng.random() < 0.5:  # noqa: PLR2004 - a coin
            self.run(self.rng.uniform(0.2, 3.0))
            self.restart(host)

        def mend() -> None:
            if isinstance(source, Documents):
                source.mend_half()
                self._read(host)
                self.run(self.rng.uniform(0.5, 10.0))
            source.mend()
            self._read(host)

        return mend

    def backends_are_removed(self) -> Callable[[], None]:
        """Take working backends out of the sources: most of them out of files, or one out of a registry."""
        hosts = self.world.hosts[: self.claimants]
        *on_hosts, outside = self.vips
        if isinstance(self._source_of(hosts[0]), Files):
            self._list({vip: self.vips[vip][:1] for vip in on_hosts} | {outside: ()})
            return partial(self._list, self.vips)
        blind = self.rng.choice(hosts)
        if len(hosts) > 1:
            self.log(f"{blind.name} cannot read the registry, and has to yield to the others")
            self._source_of(blind).is_readable = False
            self._read(blind)
            self.run(self.rng.uniform(0.0, UNLISTED_SECONDS))
        self._list(self.vips | {outside: self.vips[outside][:1]})
        if self.rng.random() < 0.5:  # noqa: PLR2004 - a coin
            self.run(UNLISTED_SECONDS)
            self.restart()

        def mend() -> None:
            self._source_of(blind).mend()
            self._list(self.vips)

        return mend

    def _list(self, vips: dict[VIPKey, tuple[BackendKey, ...]]) -> None:
        """Let all sources list these backends."""
        self.log(f"the sources list {counted(sum(map(len, vips.values())), 'backend')}")
        self.balance.note_listed(vips)
        for host in self.world.hosts[: self.claimants]:
            source = self._source_of(host)
            source.vips = dict(vips)
            if isinstance(source, Documents):
                source.write_all()
            self._read(host)

    def restart(self, host: Host | None = None) -> None:
        """Restart a daemon, as for an upgrade."""
        host = host or self.rng.choice(self.world.hosts)
        if host.process is None:
            return
        self.log(f"{host.name}'s daemon is restarted")
        self.world.ask(host, lambda core, now: core.announce_restart(now) if isinstance(core, BalancerCore) else [])
        self.world.run(seconds=0.05)
        self.world.kill(host)
        self.run(self.rng.uniform(0.5, 3.0))
        self.world.start(host)

    def restarts(self) -> Callable[[], None]:
        """Some daemons are restarted, one after the other."""
        for host in self.rng.sample(self.world.hosts, self.rng.randint(1, self.nodes)):
            self.restart(host)
            self.run(self.rng.uniform(1.0, 8.0))
        return _nothing

    def machines_die(self) -> Callable[[], None]:
        """Power off some machines, together or in turn, and sometimes restart a survivor."""
        victims = self.rng.sample(self.world.hosts, self.rng.randint(1, self.nodes - 1))
        pause = self.rng.choice((0.0, 0.3, 3.0))
        for host in victims:
            self.log(f"{host.name} loses power")
            self.cores.machines.switch(host.endpoint.address, on=False)
            self.world.kill(host)
            self.run(pause)
        if self.rng.random() < 0.5:  # noqa: PLR2004 - a coin
            self.run(self.rng.uniform(0.5, 6.0))
            self.restart(self.rng.choice([host for host in self.world.hosts if host not in victims]))

        self.run(self.rng.choice((0.0, _FAULT_SECONDS / 2)))  # sometimes for long enough to be removed

        def mend() -> None:
            machines = self.cores.machines
            addresses = {host.endpoint.address for host in victims}
            late = [
                server for server in sorted(machines.servers) if server.address in addresses and self.rng.random() < _LATE_SHARE
            ]
            for server in late:
                machines.serve(server, on=False)
            for host in victims:
                self.log(f"{host.name} has power again")
                machines.switch(host.endpoint.address, on=True)
                self.world.start(host)
            self.run(_FAULT_SECONDS if late else 0.0)
            for server in late:
                self.log(f"the server at {server} starts late")
                machines.serve(server, on=True)

        return mend

    def daemons_crash(self) -> Callable[[], None]:
        """Kill some daemons while their servers work, sometimes for longer than their claims' lease."""
        victims = self.rng.sample(self.world.hosts, self.rng.randint(1, self.nodes - 1))
        for host in victims:
            self.log(f"{host.name}'s daemon crashes")
            self.world.kill(host)
        if self.rng.random() < 0.5:  # noqa: PLR2004 - a coin
            self.run(_QUIET_SECONDS)
            if self.nodes - len(victims) > 1:
                self.restart(self.rng.choice([host for host in self.world.hosts if host not in victims]))

        def mend() -> None:
            for host in victims:
                self.world.start(host)

        return mend

    def connections_fail(self) -> Callable[[], None]:
        """Report failing connections from one machine to a server. Either a firewall blocks them, or the reports are false."""
        host, vip = self.rng.choice(self.world.hosts), self.rng.choice(list(self.vips))
        backend, failure = self.rng.choice(self.vips[vip]), self.rng.choice((Result.REFUSED, Result.SILENT))
        is_real = self.rng.random() < _REAL_SHARE
        self.log(f"{host.name}'s connections to {backend} {'are' if is_real else 'only seem'} {failure}")
        self.cores.machines.block(host.endpoint.address, backend, failure if is_real else None)
        self.failing.append((host, backend, failure))
        if self.rng.random() < 0.5:  # noqa: PLR2004 - a coin
            self.run(self.rng.uniform(2.0, 6.0))
            self.restart(host)

        def mend() -> None:
            self.log(f"{host.name}'s connections to {backend} work")
            self.cores.machines.block(host.endpoint.address, backend, None)
            self.failing.clear()

        return mend

    def gossip_is_cut(self) -> Callable[[], None]:
        """Drop all gossip while the servers stay reachable."""
        self.log("a filter takes all gossip")
        self.world.partition(*([host] for host in self.world.hosts))
        if self.rng.random() < 0.5:  # noqa: PLR2004 - a coin
            self.run(self.rng.uniform(0.5, 6.0))
            self.restart()

        def mend() -> None:
            self.log("gossip gets through again")
            self.world.heal()

        return mend

    def server_dies(self) -> Callable[[], None]:
        machines = self.cores.machines
        victim = self.rng.choice(sorted(machines.servers))
        self.log(f"the server at {victim} ends")
        machines.serve(victim, on=False)

        def mend() -> None:
            self.log(f"the server at {victim} is back")
            machines.serve(victim, on=True)

        return mend

    def _source_of(self, host: Host) -> VIPSource:
        return self.cores.machines.by_address[host.endpoint.address].sources[0]

    def _read(self, host: Host) -> None:
        self.world.ask(host, lambda core, now: core.read_sources(now) if isinstance(core, BalancerCore) else [])


def _report(backend: BackendKey, failure: Result, core: object, now: float) -> list[Effect]:
    return core.report(backend, failure, now) if isinstance(core, BalancerCore) else []


def _nothing() -> None:
    pass


def run_seed(seed: int) -> Outcome:
    """Run the scenario of a seed."""
    world = _World(seed)
    findings: list[str] = []
    faults = (
        world.source_fails,
        world.source_fails,
        world.backends_are_removed,
        world.backends_are_removed,
        world.restarts,
        world.machines_die,
        world.machines_die,
        world.gossip_is_cut,
        world.server_dies,
        world.daemons_crash,
        world.connections_fail,
        world.connections_fail,
    )
    try:
        world.run(_SETTLED_SECONDS)
        world.balance.begin()
        for _ in range(world.rng.randint(1, 3)):
            mend = world.rng.choice(faults)()
            world.run(_FAULT_SECONDS)
            mend()
            world.run(_SETTLED_SECONDS)
        findings += world.run_until_settled()
    except SimulationFailed as error:
        findings.append(f"{error}: {error.__cause__!r}")
    return Outcome(seed, (*world.balance.findings, *findings), tuple(world.story.last()), world.balance.judged)
