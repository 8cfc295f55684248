"""Seeded events around a VIP with an HTTP check: its page moves, replicas say no, and the hosts that define it are away.

A seed draws the event, the number of nodes, which of them have the VIP's file, where the servers run, and what they answer.
:class:`~tests.simulation.worlds.checkers.right_servers.RightServers` checks the kernels.
"""

from collections.abc import Iterable
from dataclasses import replace
from typing import Final

import trio

from pyminuteman.ipvs import ServiceKey
from pyminuteman.testing.simulation.seeds import seeded
from pyminuteman.testing.simulation.story import Story
from pyminuteman.vips.health_check import HealthCheck
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPSettings
from tests.simulation.worlds.calm_vips import Listed
from tests.simulation.worlds.checkers.right_servers import RightServers
from tests.simulation.worlds.cluster import Cluster, Outcome, open_cluster
from tests.support.virtual_time import on_virtual_clock

_SERVICE: Final = ServiceKey.tcp("11.0.0.1", 80)
_REPEATABLE: Final = HealthCheck("http", path="/health")
_WITH_SECRET: Final = HealthCheck("http", path="/health?key=secret")
_MARKED_SECONDS: Final = 70.0
"""By then a backend that fails beside one that passes is no last resort."""
_NOTICED_SECONDS: Final = 6.0
_PAUSES_SECONDS: Final = (0.0, 15.0, 75.0)
"""After these, a host is dead, and its entries have expired."""


class _World:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.machines = cluster, cluster.machines
        self.rng = seeded("health pages", cluster.seed)
        hosts = cluster.add_hosts(self.rng.choice((2, 2, 3, 5)))
        self.defining = self.rng.sample(hosts, self.rng.choice((1, 1, 2)) if len(hosts) > 2 else 1)
        self.others = [host for host in hosts if host not in self.defining]
        for host in self.defining:
            cluster.give(host, Listed("vips", []))
        if cluster.seed // len(EVENTS) % 2:  # otherwise a large removal is held back
            cluster.settings.options = replace(cluster.settings.options, max_loss_percent=100)
        self.check = _REPEATABLE
        self.checker = RightServers(cluster, _SERVICE)
        self.expect = self.checker.expect
        cluster.settings.after_sync.append(self.checker.synced)

    def server(self, status: int = 200, address: str = "") -> BackendKey:
        """Start one, by default on a machine that stays."""
        address = address or self.rng.choice(("10.99.0.1", self.rng.choice(self.others).address))
        server = BackendKey(address, 8000 + len(self.machines.statuses))
        self.machines.serve(server, on=True)
        self.answer(server, status)
        return server

    def answer(self, server: BackendKey, status: int) -> None:
        self.cluster.log(f"{server} answers {status}")
        self.machines.statuses[server] = status

    def stop(self, server: BackendKey) -> None:
        self.cluster.log(f"{server} stops")
        self.machines.serve(server, on=False)

    def list(self, servers: Iterable[BackendKey]) -> None:
        backends = [Backend(server.address, server.port) for server in servers]
        self.cluster.log(f"{' '.join(host.name for host in self.defining)} list {len(backends)} servers, with {self.check}")
        for host in self.defining:
            host.machine.sources[0].list([VIP.tcp("11.0.0.1", 80, backends, VIPSettings(check=self.check))])
            self.cluster.read_sources(host)

    def leave(self, how: str) -> None:
        self.cluster.log(f"the hosts that define the VIP are away ({how})")
        for host in self.defining:
            self.checker.excused.add(host.address)  # after its start, it needs a moment for results of its own
            if how == "no power":
                self.cluster.switch(host, on=False)
            else:
                (self.cluster.stop if how == "stop" else self.cluster.kill)(host)

    async def come_back(self) -> None:
        self.cluster.log("they are back")
        for host in self.defining:
            self.cluster.switch(host, on=True, contacts=self.others)
        await trio.sleep(_NOTICED_SECONDS)
        self.checker.excused.clear()

    # Events

    async def the_page_moves(self) -> None:
        """A release that works, but turns the check away, replaces the last one."""
        self.check = self.rng.choice((_REPEATABLE, _WITH_SECRET))
        old = [self.server(), self.server()]
        new = [self.server(self.rng.choice((301, 302, 400, 401, 403, 404, 410))) for _ in range(2)]
        self.list(old + new)
        await self.expect(old, new, within_seconds=_MARKED_SECONDS)
        status = self.machines.statuses[new[0]]
        self.answer(new[0], 503)  # so the last step is only another kind of failure
        await trio.sleep(_NOTICED_SECONDS)
        await self.expect([], new, within_seconds=0)
        self.list(new)
        for server in old:
            self.stop(server)
        await trio.sleep(_NOTICED_SECONDS)
        self.answer(new[0], status)
        await self.expect(new, within_seconds=_NOTICED_SECONDS)
        await trio.sleep(_MARKED_SECONDS)
        self.stop(new[0])
        await self.expect(new[1:], within_seconds=2 * _NOTICED_SECONDS)

    async def the_primary_stops(self) -> None:
        status = self.rng.choice((404, 429, 503))
        primary, replicas = self.server(), [self.server(status), self.server(status)]
        self.list([primary, *replicas])
        await self.expect([primary], replicas, within_seconds=_MARKED_SECONDS)
        self.stop(primary)
        await self.expect([], replicas, within_seconds=_NOTICED_SECONDS)
        if status == 404:
            self.leave(self.rng.choice(("stop", "no power")))
        else:
            self.list(replicas)
        await self.expect([], replicas, within_seconds=_MARKED_SECONDS)

    async def a_standby_takes_over(self) -> None:
        """The active server dies with a host that defines the VIP."""
        self.check = self.rng.choice((_REPEATABLE, _REPEATABLE, _WITH_SECRET))
        active, standby = self.server(address=self.defining[0].address), self.server(503)
        self.list([active, standby])
        await self.expect([active], [standby], within_seconds=_MARKED_SECONDS)
        self.leave("no power")
        is_checked = self.check == _REPEATABLE
        await self.expect([], [standby] * is_checked, within_seconds=self.rng.choice(_PAUSES_SECONDS))
        self.answer(standby, 200)
        await self.expect([standby], within_seconds=_NOTICED_SECONDS if is_checked else 15.0)
        await trio.sleep(self.rng.choice(_PAUSES_SECONDS))
        self.answer(active, 503)
        await self.expect([standby] * is_checked, within_seconds=0)
        await self.come_back()
        await self.expect([standby], [active], within_seconds=20.0)

    async def a_server_fails_meanwhile(self) -> None:
        """Another one shows its page only to the hosts that define the VIP."""
        failing, guarded = self.server(), self.server()
        self.machines.allow_lists[guarded] = {host.address for host in self.defining}
        self.list([failing, guarded])
        await self.expect([failing, guarded], within_seconds=10.0)
        self.leave(self.rng.choice(("stop", "crash", "no power")))
        await trio.sleep(_NOTICED_SECONDS + self.rng.choice(_PAUSES_SECONDS))
        self.answer(failing, self.rng.choice((404, 503)))
        await self.expect([guarded], [failing], within_seconds=_NOTICED_SECONDS)
        restarted = self.rng.choice(self.others)
        self.cluster.stop(restarted)
        await trio.sleep(3)
        self.cluster.start(restarted, [*self.others, *self.defining])
        await trio.sleep(15 + self.rng.choice(_PAUSES_SECONDS))
        await self.come_back()
        await self.expect([guarded], [failing], within_seconds=20.0)
        self.answer(failing, 200)
        await self.expect([failing, guarded], within_seconds=_NOTICED_SECONDS)


EVENTS: Final = (_World.the_page_moves, _World.the_primary_stops, _World.a_standby_takes_over, _World.a_server_fails_meanwhile)


@on_virtual_clock
async def run_seed(seed: int, story: Story | None = None) -> Outcome:
    """Run the event of a seed."""
    async with open_cluster(seed, story) as cluster:
        world = _World(cluster)
        await EVENTS[seed % len(EVENTS)](world)
        return cluster.outcome(world.checker.findings, {"syncs": world.checker.syncs})
