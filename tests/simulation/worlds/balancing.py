"""Seeded load-balancing scenarios: sources fail or drop backends, paths break, and nodes die, restart or are partitioned.

Two to five machines run a daemon and servers; two more run only a server. Each act injects a fault, waits for the cluster
to react, and repairs it. :class:`~tests.simulation.worlds.checkers.balancing.Balance` checks the kernels throughout.
"""

from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Final

import trio

from pyminuteman._util.strings import counted
from pyminuteman.health.results import Result
from pyminuteman.testing.simulation.seeds import seeded
from pyminuteman.testing.simulation.story import Story
from pyminuteman.vips.model import BackendKey, VIPKey
from tests.simulation.worlds.checkers.balancing import UNLISTED_SECONDS, Balance
from tests.simulation.worlds.cluster import Cluster, Host, Outcome, open_cluster
from tests.simulation.worlds.vip_sources import Consul, Documents, Files, Marathon, VIPSource
from tests.support.virtual_time import on_virtual_clock

OUTSIDE: Final = ("10.99.0.1", "10.99.0.2")
"""Machines without a daemon."""
_CHECK_SECONDS: Final = 0.1
_SETTLED_SECONDS: Final = 8.0
"""The time for health checks to decide and propagate after a start or repair."""
_FAULT_SECONDS: Final = 10.0
_LATE_SHARE, _REAL_SHARE = 0.3, 0.7
_QUIET_SECONDS: Final = 70.0
"""After this time without a fault, whatever was held back or leased is settled too."""


Mend = Callable[[], Awaitable[None]]


class _World:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster, machines = cluster, cluster.machines
        self.rng = seeded("balancing", cluster.seed)
        self.nodes = self.rng.choice((2, 2, 2, 3, 4, 5))
        addresses = [host.address for host in cluster.add_hosts(self.nodes)]
        vips = {
            VIPKey.tcp("11.0.0.1", 80): tuple(BackendKey(address, 8080) for address in addresses),
            VIPKey.tcp("11.0.0.2", 80): tuple(BackendKey(address, 8081) for address in addresses[:2]),
            VIPKey.tcp("11.0.0.3", 5432): tuple(BackendKey(address, 5432) for address in OUTSIDE),
        }
        kind: type[VIPSource] = self.rng.choice((Documents, Documents, Files, Marathon, Consul))
        self.claimants = self.rng.choice((1, 1, self.nodes))
        for host in cluster.hosts[: self.claimants]:
            cluster.give(host, kind("vips", dict(vips)))
        if cluster.seed % 2:
            # Only the loss limit stops an emptied source. Odd seeds disable it: no other fault may depend on it.
            cluster.settings.options = replace(cluster.settings.options, max_loss_percent=100)
            for machine in machines.by_address.values():
                for source in machine.sources:
                    if type(source) is Documents:
                        source.faults.remove("emptied")
        machines.servers = {backend for backends in vips.values() for backend in backends}
        self.vips = vips
        self.balance = Balance(cluster, vips)
        self.failing: list[tuple[Host, BackendKey, Result]] = []
        """The connections that clients keep reporting."""

    async def run(self, seconds: float) -> None:
        """Advance time, checking the kernels throughout."""
        end = self.cluster.now + seconds
        while self.cluster.now < end:
            for host, backend, failure in self.failing:
                if host.daemon is not None:
                    host.daemon.report(backend, failure)
            await trio.sleep(_CHECK_SECONDS)
            self.balance.look()

    async def run_until_settled(self) -> list[str]:
        """Run until every kernel serves every backend; return the findings on timeout."""
        end = self.cluster.now + _QUIET_SECONDS
        while (findings := list(self.balance.unsettled())) and self.cluster.now < end:
            await self.run(1.0)
        return findings

    # Faults; each returns the function that repairs it

    async def source_fails(self) -> Mend:
        """Break one source, and sometimes restart its node meanwhile."""
        host = self.cluster.hosts[self.rng.randrange(self.claimants)]
        source = self._source_of(host)
        self.cluster.log(f"{host.name}'s source {source.err(self.rng, self.cluster.now)}")
        self.cluster.read_sources(host)
        if self.rng.random() < 0.5:
            await self.run(self.rng.uniform(0.2, 3.0))
            await self.restart(host)

        async def mend() -> None:
            if isinstance(source, Documents):
                source.mend_half()
                self.cluster.read_sources(host)
                await self.run(self.rng.uniform(0.5, 10.0))
            source.mend()
            self.cluster.read_sources(host)

        return mend

    async def backends_are_removed(self) -> Mend:
        """Take working backends out of the sources: most of them out of files, or one out of a registry."""
        hosts = self.cluster.hosts[: self.claimants]
        *on_hosts, outside = self.vips
        if isinstance(self._source_of(hosts[0]), Files):
            self._list({vip: self.vips[vip][:1] for vip in on_hosts} | {outside: ()})
            return self._list_all
        blind = self.rng.choice(hosts)
        if len(hosts) > 1:
            self.cluster.log(f"{blind.name} cannot read the registry, and has to yield to the others")
            self._source_of(blind).is_readable = False
            self.cluster.read_sources(blind)
            await self.run(self.rng.uniform(0.0, UNLISTED_SECONDS))
        self._list(self.vips | {outside: self.vips[outside][:1]})
        if self.rng.random() < 0.5:
            await self.run(UNLISTED_SECONDS)
            await self.restart()

        async def mend() -> None:
            self._source_of(blind).mend()
            self._list(self.vips)

        return mend

    async def _list_all(self) -> None:
        self._list(self.vips)

    def _list(self, vips: dict[VIPKey, tuple[BackendKey, ...]]) -> None:
        """Let all sources list these backends."""
        self.cluster.log(f"the sources list {counted(sum(map(len, vips.values())), 'backend')}")
        self.balance.note_listed(vips)
        for host in self.cluster.hosts[: self.claimants]:
            source = self._source_of(host)
            source.vips = dict(vips)
            if isinstance(source, Documents):
                source.write_all()
            self.cluster.read_sources(host)

    async def restart(self, host: Host | None = None) -> None:
        """Restart a daemon, as for an upgrade."""
        host = host or self.rng.choice(self.cluster.hosts)
        if host.daemon is None:
            return
        self.cluster.log(f"{host.name}'s daemon is restarted")
        self.cluster.stop(host)
        await self.run(self.rng.uniform(0.5, 3.0))
        self.cluster.start(host)

    async def restarts(self) -> Mend:
        """Some daemons are restarted, one after the other."""
        for host in self.rng.sample(self.cluster.hosts, self.rng.randint(1, self.nodes)):
            await self.restart(host)
            await self.run(self.rng.uniform(1.0, 8.0))
        return _nothing

    async def machines_die(self) -> Mend:
        """Power off some machines, together or in turn, and sometimes restart a survivor."""
        victims = self.rng.sample(self.cluster.hosts, self.rng.randint(1, self.nodes - 1))
        pause = self.rng.choice((0.0, 0.3, 3.0))
        for host in victims:
            self.cluster.log(f"{host.name} loses power")
            self.cluster.switch(host, on=False)
            await self.run(pause)
        if self.rng.random() < 0.5:
            await self.run(self.rng.uniform(0.5, 6.0))
            await self.restart(self.rng.choice([host for host in self.cluster.hosts if host not in victims]))

        await self.run(self.rng.choice((0.0, _FAULT_SECONDS / 2)))  # sometimes for long enough to be removed

        async def mend() -> None:
            machines = self.cluster.machines
            addresses = {host.address for host in victims}
            late = [
                server for server in sorted(machines.servers) if server.address in addresses and self.rng.random() < _LATE_SHARE
            ]
            for server in late:
                machines.serve(server, on=False)
            for host in victims:
                self.cluster.log(f"{host.name} has power again")
                self.cluster.switch(host, on=True)
            await self.run(_FAULT_SECONDS if late else 0.0)
            for server in late:
                self.cluster.log(f"the server at {server} starts late")
                machines.serve(server, on=True)

        return mend

    async def daemons_crash(self) -> Mend:
        """Kill some daemons while their servers work, sometimes for longer than their claims' lease."""
        victims = self.rng.sample(self.cluster.hosts, self.rng.randint(1, self.nodes - 1))
        for host in victims:
            self.cluster.log(f"{host.name}'s daemon crashes")
            self.cluster.kill(host)
        if self.rng.random() < 0.5:
            await self.run(_QUIET_SECONDS)
            if self.nodes - len(victims) > 1:
                await self.restart(self.rng.choice([host for host in self.cluster.hosts if host not in victims]))

        async def mend() -> None:
            for host in victims:
                self.cluster.start(host)

        return mend

    async def connections_fail(self) -> Mend:
        """Report failing connections from one machine to a server. Either a firewall blocks them, or the reports are false."""
        host, vip = self.rng.choice(self.cluster.hosts), self.rng.choice(list(self.vips))
        backend, failure = self.rng.choice(self.vips[vip]), self.rng.choice((Result.REFUSED, Result.SILENT))
        is_real = self.rng.random() < _REAL_SHARE
        self.cluster.log(f"{host.name}'s connections to {backend} {'are' if is_real else 'only seem'} {failure}")
        self.cluster.machines.block(host.address, backend, failure if is_real else None)
        self.failing.append((host, backend, failure))
        if self.rng.random() < 0.5:
            await self.run(self.rng.uniform(2.0, 6.0))
            await self.restart(host)

        async def mend() -> None:
            self.cluster.log(f"{host.name}'s connections to {backend} work")
            self.cluster.machines.block(host.address, backend, None)
            self.failing.clear()

        return mend

    async def gossip_is_cut(self) -> Mend:
        """Drop all gossip while the servers stay reachable."""
        self.cluster.log("a filter takes all gossip")
        self.cluster.partition(*([host] for host in self.cluster.hosts))
        if self.rng.random() < 0.5:
            await self.run(self.rng.uniform(0.5, 6.0))
            await self.restart()

        async def mend() -> None:
            self.cluster.log("gossip gets through again")
            self.cluster.heal()

        return mend

    async def server_dies(self) -> Mend:
        machines = self.cluster.machines
        victim = self.rng.choice(sorted(machines.servers))
        self.cluster.log(f"the server at {victim} ends")
        machines.serve(victim, on=False)

        async def mend() -> None:
            self.cluster.log(f"the server at {victim} is back")
            machines.serve(victim, on=True)

        return mend

    def _source_of(self, host: Host) -> VIPSource:
        return host.machine.sources[0]


async def _nothing() -> None:
    pass


@on_virtual_clock
async def run_seed(seed: int, story: Story | None = None) -> Outcome:
    """Run the scenario of a seed."""
    async with open_cluster(seed, story) as cluster:
        return await _play(_World(cluster))


async def _play(world: _World) -> Outcome:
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
    await world.run(_SETTLED_SECONDS)
    world.balance.begin()
    for _ in range(world.rng.randint(1, 3)):
        mend = await world.rng.choice(faults)()
        await world.run(_FAULT_SECONDS)
        await mend()
        await world.run(_SETTLED_SECONDS)
    unsettled = await world.run_until_settled()
    return world.cluster.outcome([*world.balance.findings, *unsettled], world.balance.judged)
