"""Seeded calm days: every backend is healthy, and only harmless things happen.

One to four machines run a daemon, and six more run only servers. A seed draws the VIPs and a few events. Clients connect all
the time, and the SYNs that they repeat make their hosts probe. :class:`~tests.simulation.worlds.checkers.calm.Calm` checks the
kernels.
"""

from collections.abc import Callable, Sequence
from random import Random
from typing import Final

import trio

from pyminuteman.health.results import Result
from pyminuteman.testing.simulation.seeds import seeded
from pyminuteman.testing.simulation.story import Story
from pyminuteman.vips.model import BackendKey
from tests.simulation.worlds.calm_vips import DrawnVIP, Listed, draw_vip, happens
from tests.simulation.worlds.checkers.calm import Calm
from tests.simulation.worlds.cluster import DELAY_SECONDS, Cluster, Host, Outcome, open_cluster
from tests.simulation.worlds.machines import REPEAT_SECONDS
from tests.support.virtual_time import on_virtual_clock

OUTSIDE: Final = tuple(f"10.99.0.{number}" for number in range(1, 7))
"""Machines without a daemon."""
_STEP_SECONDS: Final = 0.1
"""Each machine opens a connection to each VIP this often."""
SETTLED_SECONDS: Final = 9.0
"""A daemon without peers waits for 5 s, and then its checks must decide."""
_LOSS: Final = 0.01
_ROUND_TRIP_MAX_SECONDS: Final = 0.3
_DROPPED_MAX: Final = 0.8
"""The share of SYNs that a server drops with 40 % too many clients, who repeat theirs."""


class Day:
    """The machines and VIPs of a seed, and what can happen to them.

    Attributes:
        handshakes: When the last connection that each machine has opened to each backend gets its answer.
    """

    def __init__(
        self, cluster: Cluster, draw: Callable[[Random, int, Sequence[str]], DrawnVIP] = draw_vip, nodes: int = 0
    ) -> None:
        self.cluster, self.machines = cluster, cluster.machines
        self.rng = rng = seeded("calm days", cluster.seed)
        self.handshakes: dict[tuple[str, BackendKey], float] = {}
        self.machines.loss = cluster.network.loss = rng.choice((0.0, _LOSS))
        nodes = nodes or rng.choice((1, 2, 2, 3, 3, 4))
        self.cluster.log(f"the network loses {self.machines.loss:.0%} of all packets")
        inside = [host.address for host in cluster.add_hosts(nodes)]
        self.addresses = [*inside, *OUTSIDE[: rng.choice((6 - nodes, 6))]]
        self.drawn = [draw(rng, number + 1, self.addresses) for number in range(rng.randint(1, 3))]
        vips = [drawn.vip for drawn in self.drawn]
        claimants = rng.choice((1, nodes))
        for host in cluster.hosts[:claimants]:
            cluster.give(host, Listed("vips", vips))
        for drawn in self.drawn:
            self._start_servers(drawn)
        self.calm = Calm(cluster, vips, {key for drawn in self.drawn for key in drawn.replicas})
        cluster.settings.after_sync.append(self.calm.synced)
        self._is_strained = False

    def _start_servers(self, drawn: DrawnVIP) -> None:
        self.cluster.log(str(drawn))
        for backend in drawn.vip.backends:
            self.machines.servers |= {backend.key, drawn.checked_at(backend.key)}
        self.machines.replicas.update(map(drawn.checked_at, drawn.replicas))

    async def settle(self) -> None:
        """Let the cluster start, and check it from then on."""
        await self.run(SETTLED_SECONDS)
        self.calm.begin()

    async def run(self, seconds: float) -> None:
        """Advance time, while clients connect."""
        end = self.cluster.now + seconds
        while self.cluster.now < end:
            for host in self.cluster.hosts:
                self._connect(host)
            await trio.sleep_until(min(end, self.cluster.now + _STEP_SECONDS))
            self.calm.look_at_capacity(is_strained=self._is_strained)

    def _connect(self, host: Host) -> None:
        address = host.address
        for vip, _ in self.drawn:
            in_use = self.calm.in_use(address, vip.key)
            if not in_use or not vip.settings.second_chance:
                continue  # without the second chance, no daemon hears of a repeated SYN
            backend = self.rng.choice(in_use)
            result, seconds = self.machines.dial(address, backend)
            self.handshakes[address, backend] = self.cluster.now + seconds
            if seconds > REPEAT_SECONDS:
                self.cluster.call_after(REPEAT_SECONDS, _report, host, backend, Result.SILENT)
            if result is Result.REFUSED:
                _report(host, backend, result)

    # What happens to backends and the network

    async def backend_pauses(self) -> None:
        """A server does not answer for a moment, sometimes again and again."""
        drawn = self.rng.choice(self.drawn)
        backend = self.rng.choice(drawn.vip.backends).key
        for _ in range(self.rng.randint(1, 3)):
            seconds = self.rng.uniform(1.0, drawn.tolerated_seconds)
            self.cluster.log(f"the server at {backend} is unreachable for {seconds:.1f} s")
            for server in backend, drawn.checked_at(backend):
                self.machines.away_until[server] = self.cluster.now + seconds
            await self._meanwhile(seconds)
            await self._recover()

    async def host_pauses(self) -> None:
        """A machine is off the network for a moment, as in a live migration."""
        address = self.rng.choice(self.rng.choice(self.drawn).vip.backends).address
        seconds = self.rng.uniform(1.0, min(drawn.tolerated_seconds for drawn in self.drawn))
        self.cluster.log(f"{address} is unreachable for {seconds:.1f} s")
        self.machines.away_until[address] = self.cluster.now + seconds
        away = [host for host in self.cluster.hosts if host.address == address]
        self.cluster.partition(away, [host for host in self.cluster.hosts if host not in away])
        self.cluster.call_after(seconds, self.cluster.heal)
        await self._meanwhile(seconds)
        await self._recover()

    async def _recover(self) -> None:
        """Let every check pass once. Two pauses without that are one long pause to the check."""
        await self.run(self.rng.uniform(4.0, 8.0))

    async def delay(self) -> None:
        """Some machines are far away. If that is all of them, gossip is slow too."""
        seconds = self.rng.uniform(0.15, _ROUND_TRIP_MAX_SECONDS)
        far = self.addresses if happens(self.rng, 0.5) else self.rng.sample(self.addresses, len(self.addresses) * 2 // 3)
        self.cluster.log(f"a round trip to {' '.join(far)} takes {seconds:.2f} s")
        self.machines.round_trips = dict.fromkeys(far, seconds)
        if far == self.addresses:
            self.cluster.network.delay_seconds = seconds / 2, seconds / 2 + DELAY_SECONDS[1]
        await self._strain()
        self.cluster.log("the delay is over")
        self.machines.round_trips = {}
        self.cluster.network.delay_seconds = DELAY_SECONDS

    async def overload(self) -> None:
        """The accept queues of all backends are full most of the time."""
        share = self.rng.uniform(0.3, _DROPPED_MAX)
        vips = [drawn.vip for drawn in self.drawn if drawn.tolerates_overload]
        self.cluster.log(f"the backends of {len(vips)} VIPs drop {share:.0%} of all SYNs")
        self.machines.overloaded = {backend.key: share for vip in vips for backend in vip.backends if not backend.backup}
        await self._strain()
        self.cluster.log("the overload is over")
        self.machines.overloaded = {}
        await self._recover()

    async def _strain(self) -> None:
        self._is_strained = True
        await self._meanwhile(self.rng.uniform(10.0, 25.0))
        self._is_strained = False

    async def _meanwhile(self, seconds: float) -> None:
        """Let this time pass, in which something may happen to a daemon too."""
        if happens(self.rng, 0.3):
            event = self.rng.choice((self._stall, self._restart, self._crash))
            self.cluster.call_after(self.rng.uniform(0, seconds), event, self.rng.choice(self.cluster.hosts))
        await self.run(seconds)

    # What happens to daemons

    async def daemons_stumble(self) -> None:
        """Some daemons stall, restart or crash, one after the other. Their sources may be unreadable meanwhile."""
        sources = [source for machine in self.machines.by_address.values() for source in machine.sources]
        if happens(self.rng, 0.2):
            for source in sources:
                self.cluster.log(f"a source {source.err(self.rng, self.cluster.now)}")
        for host in self.rng.sample(self.cluster.hosts, self.rng.randint(1, len(self.cluster.hosts))):
            away_seconds = self.rng.choice((self._stall, self._restart, self._crash))(host)
            await self.run(away_seconds + self.rng.uniform(0.5, 6.0))
        for source in sources:
            source.mend()
        for host in self.cluster.hosts:
            self.cluster.read_sources(host)

    async def one_daemon_restarts(self) -> None:
        """A daemon restarts, and has time to program its kernel."""
        await self.run(self._restart(self.rng.choice(self.cluster.hosts)) + SETTLED_SECONDS)

    def _stall(self, host: Host) -> float:
        seconds = self.rng.choice((0.5, 3.0, 15.0))
        self.cluster.log(f"{host.name}'s daemon stalls for {seconds:.1f} s")
        self.cluster.pause(host, seconds)
        return seconds

    def _restart(self, host: Host) -> float:
        self.cluster.log(f"{host.name}'s daemon is restarted")
        self.cluster.stop(host)
        return self._start_after(host, self.rng.uniform(0.5, 3.0))

    def _crash(self, host: Host) -> float:
        self.cluster.log(f"{host.name}'s daemon crashes")
        self.cluster.kill(host)
        return self._start_after(host, self.rng.choice((0.5, 3.0, 15.0)))

    def _start_after(self, host: Host, seconds: float) -> float:
        self.cluster.call_after(seconds, self.cluster.start, host)
        return seconds


def _report(host: Host, backend: BackendKey, failure: Result) -> None:
    if host.daemon is not None:
        host.daemon.report(backend, failure)


@on_virtual_clock
async def run_seed(seed: int, story: Story | None = None) -> Outcome:
    """Run the calm day of a seed."""
    async with open_cluster(seed, story) as cluster:
        day = Day(cluster)
        events = (day.backend_pauses, day.host_pauses, day.delay, day.overload, day.daemons_stumble)
        await day.settle()
        for _ in range(day.rng.randint(2, 3)):
            await day.rng.choice(events)()
        await day.run(SETTLED_SECONDS)
        await day.one_daemon_restarts()  # mild events change no table, and the checker would then have seen nothing
        return cluster.outcome(day.calm.findings, {"syncs": day.calm.syncs})
