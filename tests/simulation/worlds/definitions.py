"""Seeded scenarios in which operators add and delete VIPs and replace hosts, while hosts lose power and the network splits.

A definition goes when somebody removes it, and then stays gone:

1. A host that has served a VIP keeps it until it is deleted. Only one that has missed a replacement may have a gap.
2. A host that has seen a VIP go never has it again.
3. In the end the hosts that run agree, whichever of the others stay off.
4. A host that takes over the VIP of a dead one uses only the backends that it lists itself.
"""

from collections.abc import Iterator
from typing import Final

import trio

from pyminuteman.controller.claims.replacements import AWAY_SECONDS
from pyminuteman.kv.store import StoreLimits
from pyminuteman.testing.simulation.seeds import seeded
from pyminuteman.testing.simulation.story import Story
from pyminuteman.vips.model import BackendKey, VIPKey
from tests.simulation.worlds.balancing import OUTSIDE
from tests.simulation.worlds.cluster import Cluster, Host, Outcome, open_cluster
from tests.simulation.worlds.vip_sources import Files
from tests.support.virtual_time import on_virtual_clock

_BACKEND: Final = BackendKey(OUTSIDE[0], 8080)
_NEW_BACKEND: Final = BackendKey(OUTSIDE[0], 8081)
_PAUSES: Final = (0.5, 3.0, 12.0, 30.0)
"""Between two acts: less than a start takes, less than a lease, about a lease, and enough for everything."""
_SETTLED_SECONDS: Final = 45.0
_NOTICED_SECONDS: Final = 4.0
"""A death is known by then, and its lease still runs."""
_CHECK_SECONDS: Final = 0.5


class _World:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.rng = seeded("definitions", cluster.seed)
        cluster.settings.limits = StoreLimits(lease_seconds=6.0)
        self.hosts = cluster.add_hosts(self.rng.choice((2, 3, 4, 6)))
        self.files = {host.name: Files("files", {}) for host in self.hosts}
        for host in self.hosts:
            cluster.give(host, self.files[host.name])
        self.cluster.machines.servers = {_BACKEND, _NEW_BACKEND}
        self.written: dict[VIPKey, Host] = {}
        self.deleted: set[VIPKey] = set()
        self.replaced: set[VIPKey] = set()
        self.had: dict[str, set[VIPKey]] = {host.name: set() for host in self.hosts}
        self.renewed: dict[str, set[VIPKey]] = {host.name: set() for host in self.hosts}
        self.lost: dict[str, set[VIPKey]] = {host.name: set() for host in self.hosts}
        self.findings: dict[str, None] = {}
        self.judged = {"kept without its host": 0, "deleted behind a host's back": 0, "replaced": 0}

    # Checking

    def tables(self) -> Iterator[tuple[Host, set[VIPKey]]]:
        for host in self.hosts:
            if host.daemon is not None and host.daemon.is_deciding:
                yield host, set(host.daemon.state.resolutions)

    async def run(self, seconds: float) -> None:
        end = self.cluster.now + seconds
        while self.cluster.now < end:
            await trio.sleep(_CHECK_SECONDS)
            for host, vips in self.tables():
                self._check(host, vips)

    def _check(self, host: Host, vips: set[VIPKey]) -> None:
        had, lost = self.had[host.name], self.lost[host.name]
        self.renewed[host.name].update(vip for vip in self.replaced if _NEW_BACKEND in _backends(host, vip))
        # It can hear of the old definition's end first: if the heir is dead too, its claims spread only after its lease.
        had -= self.replaced - self.renewed[host.name] - vips
        for vip in had - vips - self.deleted:
            self._report(f"{host.name} has lost {vip}, which nobody has deleted")
        for vip in vips & lost & self.deleted:
            self._report(f"the deleted {vip} is back on {host.name}")
        lost |= (had - vips) & self.deleted
        had |= vips

    def _check_replaced(self, heir: Host, vip: VIPKey) -> None:
        if _BACKEND in _backends(heir, vip):
            self._report(f"{heir.name} still uses the replaced definition of {vip}")
        self.judged["replaced"] += 1

    def check_agreement(self) -> None:
        tables = list(self.tables())
        for host, vips in tables:
            for vip in set(self.written).difference(vips):
                for other in (other for other, theirs in tables if vip in theirs):
                    self._report(f"in the end {other.name} has {vip}, and {host.name} has not")
            self.judged["kept without its host"] += sum(self.written[vip].daemon is None for vip in vips)

    def _report(self, what: str) -> None:
        if what not in self.findings:
            self.cluster.tell("checker", what)
            self.findings[what] = None

    # Acts

    async def write(self) -> None:
        host, vip = self.rng.choice(self.hosts), VIPKey.tcp(f"11.0.0.{len(self.written) + 1}", 80)
        self.written[vip] = host
        self.files[host.name].put(vip, (_BACKEND,))
        self._read(host, f"{vip} is written")

    async def delete(self) -> None:
        if left := [vip for vip in self.written if vip not in self.deleted and self.written[vip] in self.hosts]:
            vip = self.rng.choice(left)
            host = self.written[vip]
            self._delete(vip)
            self.judged["deleted behind a host's back"] += any(other.daemon is None for other in self.hosts)
            if self.rng.choice((True, False)):
                await self.run(1.0)
                self._switch(host, on=False)

    async def replace(self) -> None:
        """A host dies for good. Another one defines one of its VIPs anew, and may delete it again at once."""
        choices = [
            (vip, heir)
            for heir, vips in self.tables()
            for vip, host in self.written.items()
            if vip in vips - self.deleted - self.replaced
            if host is not heir and host in self.hosts
        ]
        if not choices:
            return
        vip, heir = self.rng.choice(choices)
        self._switch(self.written[vip], on=False)
        self.hosts.remove(self.written[vip])
        await self.run(self.rng.choice((_NOTICED_SECONDS, _NOTICED_SECONDS, max(_PAUSES))))
        self.written[vip] = heir
        self.replaced.add(vip)
        self.files[heir.name].put(vip, (_NEW_BACKEND,))
        self._read(heir, f"{vip} is replaced")
        await self.run(_CHECK_SECONDS)
        if self.rng.choice((True, False)):
            self._delete(vip)
        await self.run(AWAY_SECONDS)
        self._check_replaced(heir, vip)

    def _delete(self, vip: VIPKey) -> None:
        self.deleted.add(vip)
        self.files[self.written[vip].name].delete(vip)
        self._read(self.written[vip], f"{vip} is deleted")

    def _read(self, host: Host, what: str) -> None:
        self.cluster.log(f"{what} on {host.name}")
        self.cluster.read_sources(host)

    def _switch(self, host: Host, *, on: bool) -> None:
        self.cluster.switch(host, on=on, contacts=self.hosts)

    async def switch_one(self) -> None:
        host = self.rng.choice(self.hosts)
        self._switch(host, on=host.daemon is None)

    async def power_cut(self) -> None:
        """All hosts go down, and some come back. The server may be slower than they are."""
        self.cluster.log("the power fails")
        for host in self.hosts:
            self._switch(host, on=False)
        self.cluster.machines.serve(_BACKEND, on=self.rng.choice((True, False)))
        most = max(1, len(self.hosts) - 1)
        for host in self.rng.sample(self.hosts, self.rng.randint(min(2, most), most)):
            await self.run(self.rng.choice((0.0, 2.0)))
            self._switch(host, on=True)

    async def split(self) -> None:
        if len(self.hosts) == 1:
            return
        hosts, size = self.rng.sample(self.hosts, len(self.hosts)), self.rng.randint(1, len(self.hosts) // 2)
        self.cluster.log(f"{' '.join(host.name for host in hosts[:size])} are cut off")
        self.cluster.heal()
        self.cluster.partition(hosts[:size], hosts[size:])

    async def heal(self) -> None:
        self.cluster.log("the network is whole")
        self.cluster.heal()


def _backends(host: Host, vip: VIPKey) -> set[BackendKey]:
    resolution = host.daemon.state.resolutions.get(vip)
    return set() if resolution is None else {backend.key for backend in resolution.vip.backends}


@on_virtual_clock
async def run_seed(seed: int, story: Story | None = None) -> Outcome:
    """Run the scenario of a seed."""
    async with open_cluster(seed, story) as cluster:
        return await _play(_World(cluster))


async def _play(world: _World) -> Outcome:
    acts = (
        world.write,
        world.delete,
        world.delete,
        world.switch_one,
        world.switch_one,
        world.replace,
        world.power_cut,
        world.split,
        world.heal,
    )
    for _ in range(4):
        await world.write()
    await world.run(10.0)
    for _ in range(world.rng.randint(3, 8)):
        await world.rng.choice(acts)()
        await world.run(world.rng.choice(_PAUSES))
    await world.heal()
    await world.run(_SETTLED_SECONDS)
    world.check_agreement()
    return world.cluster.outcome(world.findings, world.judged)
