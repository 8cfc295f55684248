"""Seeded calm days: every backend is healthy, and only harmless things happen.

One to four machines run a daemon, and six more run only servers. A seed draws the VIPs and a few events. Clients connect all
the time, and the SYNs that they repeat make their hosts probe. :class:`~pyminuteman.testing.checkers.calm.Calm` checks the
kernels.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from random import Random
from typing import Final

from pyminuteman.health.results import Result
from pyminuteman.membership.effects import Effect
from pyminuteman.testing.checkers.calm import Calm
from pyminuteman.testing.simulation.balancers import BalancerCore, Balancers
from pyminuteman.testing.simulation.balancing import Outcome
from pyminuteman.testing.simulation.calm_vips import DrawnVIP, Listed, draw_vip, happens
from pyminuteman.testing.simulation.faults import Faults
from pyminuteman.testing.simulation.machines import REPEAT_SECONDS
from pyminuteman.testing.simulation.process import Host
from pyminuteman.testing.simulation.seeds import seeded
from pyminuteman.testing.simulation.story import WORLD, Story
from pyminuteman.testing.simulation.world import Simulation, SimulationFailed
from pyminuteman.vips.model import BackendKey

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

    def __init__(self, seed: int, story: Story, draw: Callable[[Random, int, Sequence[str]], DrawnVIP] = draw_vip) -> None:
        self.rng = rng = seeded("calm days", seed)
        self.cores = cores = Balancers(seed)
        self.handshakes: dict[tuple[str, BackendKey], float] = {}
        self.machines = cores.machines
        self.machines.loss = rng.choice((0.0, _LOSS))
        nodes = rng.choice((1, 2, 2, 3, 3, 4))
        self.world = Simulation(seed, nodes=nodes, faults=Faults(loss=self.machines.loss), core=cores, story=story)
        self.machines.clock = lambda: self.world.now
        self.log(f"the network loses {self.machines.loss:.0%} of all packets")
        inside = [host.endpoint.address for host in self.world.hosts]
        self.addresses = [*inside, *OUTSIDE[: rng.choice((6 - nodes, 6))]]
        self.drawn = [draw(rng, number + 1, self.addresses) for number in range(rng.randint(1, 3))]
        vips = [drawn.vip for drawn in self.drawn]
        claimants = rng.choice((1, nodes))
        for number, address in enumerate(inside):
            self.machines.add(address, [Listed("vips", vips)] if number < claimants else [])
        for drawn in self.drawn:
            self._start_servers(drawn)
        self.calm = Calm(self.world, self.machines, vips, {key for drawn in self.drawn for key in drawn.replicas})
        cores.after_sync.append(self.calm.synced)
        self._is_strained = False

    def _start_servers(self, drawn: DrawnVIP) -> None:
        self.log(str(drawn))
        for backend in drawn.vip.backends:
            self.machines.servers |= {backend.key, drawn.checked_at(backend.key)}
        self.machines.replicas.update(map(drawn.checked_at, drawn.replicas))

    def log(self, what: str) -> None:
        self.world.tell(WORLD, what)

    def run(self, seconds: float) -> None:
        """Advance time, while clients connect."""
        end = self.world.now + seconds
        while self.world.now < end:
            for host in self.world.hosts:
                self._connect(host)
            self.world.run_until(min(end, self.world.now + _STEP_SECONDS))
            self.calm.look_at_capacity(is_strained=self._is_strained)

    def _connect(self, host: Host) -> None:
        address = host.endpoint.address
        for vip, _ in self.drawn:
            in_use = self.calm.in_use(address, vip.key)
            if not in_use or not vip.settings.second_chance:
                continue  # without the second chance, no daemon hears of a repeated SYN
            backend = self.rng.choice(in_use)
            seconds = self.machines.dial(address, backend).seconds
            self.handshakes[address, backend] = self.world.now + seconds
            if seconds > REPEAT_SECONDS:
                report = partial(self.world.ask, request=partial(_report, backend))
                self.world.call_at(self.world.now + REPEAT_SECONDS, report, host)

    # What happens to backends and the network

    def backend_pauses(self) -> None:
        """A server does not answer for a moment, sometimes again and again."""
        drawn = self.rng.choice(self.drawn)
        backend = self.rng.choice(drawn.vip.backends).key
        for _ in range(self.rng.randint(1, 3)):
            seconds = self.rng.uniform(1.0, drawn.tolerated_seconds)
            self.log(f"the server at {backend} is unreachable for {seconds:.1f} s")
            for server in backend, drawn.checked_at(backend):
                self.machines.away_until[server] = self.world.now + seconds
            self._meanwhile(seconds)
            self._recover()

    def host_pauses(self) -> None:
        """A machine is off the network for a moment, as in a live migration."""
        address = self.rng.choice(self.rng.choice(self.drawn).vip.backends).address
        seconds = self.rng.uniform(1.0, min(drawn.tolerated_seconds for drawn in self.drawn))
        self.log(f"{address} is unreachable for {seconds:.1f} s")
        self.machines.away_until[address] = self.world.now + seconds
        away = [host for host in self.world.hosts if host.endpoint.address == address]
        self.world.partition(away, [host for host in self.world.hosts if host not in away])
        self.world.call_at(self.world.now + seconds, Simulation.heal, self.world)
        self._meanwhile(seconds)
        self._recover()

    def _recover(self) -> None:
        """Let every check pass once. Two pauses without that are one long pause to the check."""
        self.run(self.rng.uniform(4.0, 8.0))

    def delay(self) -> None:
        """Some machines are far away. If that is all of them, gossip is slow too."""
        seconds = self.rng.uniform(0.15, _ROUND_TRIP_MAX_SECONDS)
        far = self.addresses if happens(self.rng, 0.5) else self.rng.sample(self.addresses, len(self.addresses) * 2 // 3)
        self.log(f"a round trip to {' '.join(far)} takes {seconds:.2f} s")
        self.machines.round_trips = dict.fromkeys(far, seconds)
        if far == self.addresses:
            self.world.network.faults = replace(self.world.faults, delay_min_seconds=seconds / 2, delay_max_seconds=seconds)
        self._strain()
        self.log("the delay is over")
        self.machines.round_trips = {}
        self.world.network.faults = self.world.faults

    def overload(self) -> None:
        """The accept queues of all backends are full most of the time."""
        share = self.rng.uniform(0.3, _DROPPED_MAX)
        vips = [drawn.vip for drawn in self.drawn if drawn.tolerates_overload]
        self.log(f"the backends of {len(vips)} VIPs drop {share:.0%} of all SYNs")
        self.machines.overloaded = {backend.key: share for vip in vips for backend in vip.backends if not backend.backup}
        self._strain()
        self.log("the overload is over")
        self.machines.overloaded = {}
        self._recover()

    def _strain(self) -> None:
        self._is_strained = True
        self._meanwhile(self.rng.uniform(10.0, 25.0))
        self._is_strained = False

    def _meanwhile(self, seconds: float) -> None:
        """Let this time pass, in which something may happen to a daemon too."""
        if happens(self.rng, 0.3):
            event = self.rng.choice((self._stall, self._restart, self._crash))
            self.world.call_at(self.world.now + self.rng.uniform(0, seconds), event, self.rng.choice(self.world.hosts))
        self.run(seconds)

    # What happens to daemons

    def daemons_stumble(self) -> None:
        """Some daemons stall, restart or crash, one after the other. Their sources may be unreadable meanwhile."""
        sources = [source for machine in self.machines.by_address.values() for source in machine.sources]
        if happens(self.rng, 0.2):
            for source in sources:
                self.log(f"a source {source.err(self.rng, self.world.now)}")
        for host in self.rng.sample(self.world.hosts, self.rng.randint(1, len(self.world.hosts))):
            away_seconds = self.rng.choice((self._stall, self._restart, self._crash))(host)
            self.run(away_seconds + self.rng.uniform(0.5, 6.0))
        for source in sources:
            source.mend()
        for host in self.world.hosts:
            self.world.ask(host, lambda core, now: core.read_sources(now) if isinstance(core, BalancerCore) else [])

    def one_daemon_restarts(self) -> None:
        """A daemon restarts, and has time to program its kernel."""
        self.run(self._restart(self.rng.choice(self.world.hosts)) + SETTLED_SECONDS)

    def _stall(self, host: Host) -> float:
        seconds = self.rng.choice((0.5, 3.0, 15.0))
        self.log(f"{host.name}'s daemon stalls for {seconds:.1f} s")
        self.world.pause(host, seconds)
        return seconds

    def _restart(self, host: Host) -> float:
        self.log(f"{host.name}'s daemon is restarted")
        self.world.ask(host, lambda core, now: core.announce_restart(now) if isinstance(core, BalancerCore) else [])
        self.world.call_at(self.world.now + 0.05, self.world.kill, host)
        return self._start_after(host, self.rng.uniform(0.5, 3.0))

    def _crash(self, host: Host) -> float:
        self.log(f"{host.name}'s daemon crashes")
        self.world.kill(host)
        return self._start_after(host, self.rng.choice((0.5, 3.0, 15.0)))

    def _start_after(self, host: Host, seconds: float) -> float:
        self.world.call_at(self.world.now + seconds, self.world.start, host)
        return seconds


def _report(backend: BackendKey, core: object, now: float) -> list[Effect]:
    return core.report(backend, Result.SILENT, now) if isinstance(core, BalancerCore) else []


def run_seed(seed: int, story: Story | None = None) -> Outcome:
    """Run the calm day of a seed."""
    story = story or Story()
    day = Day(seed, story)
    events = (day.backend_pauses, day.host_pauses, day.delay, day.overload, day.daemons_stumble)
    findings: list[str] = []
    try:
        day.run(SETTLED_SECONDS)
        day.calm.begin()
        for _ in range(day.rng.randint(2, 3)):
            day.rng.choice(events)()
        day.run(SETTLED_SECONDS)
        day.one_daemon_restarts()  # mild events change no table, and the checker would then have seen nothing
    except SimulationFailed as error:
        findings.append(f"{error}: {error.__cause__!r}")
    return Outcome(seed, (*day.calm.findings, *findings), tuple(story.last()), {"syncs": day.calm.syncs})
