"""Seeded days on which something is wrong, and it is easy to blame the wrong party or to do more harm than the fault.

They have the machines and clients of :mod:`~tests.simulation.worlds.calm_days`. Each function runs one kind of day, and
returns what went wrong.
"""

from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Sequence
from functools import wraps
from random import Random
from typing import Final

import trio

from pyminuteman.controller.second_chance.stale_flows import FlowChanges
from pyminuteman.ipvs.service import Persistence
from pyminuteman.testing.simulation.story import Story
from pyminuteman.vips.health_check import HealthCheck
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPSettings
from tests.simulation.worlds.calm_days import OUTSIDE, SETTLED_SECONDS, Day
from tests.simulation.worlds.calm_vips import DrawnVIP
from tests.simulation.worlds.cluster import Cluster, open_cluster
from tests.simulation.worlds.daemon import Daemon
from tests.support.virtual_time import on_virtual_clock

_OUT_SECONDS: Final = 7.0
"""A client repeats its SYN after a second, probes then miss for three, and the rest is for bad luck with the scheduler."""
_CRASHES: Final = 12
_PROBATION_SECONDS: Final = 65.0
"""The longest probation, and the probes that end it."""


def kind_of_day(play: Callable[[Cluster], Awaitable[list[str]]]) -> Callable[..., list[str]]:
    """Make a function of a seed, and of a story if that is wanted."""

    @on_virtual_clock
    @wraps(play)
    async def run_seed(seed: int, story: Story | None = None) -> list[str]:
        async with open_cluster(seed, story) as cluster:
            return await play(cluster)

    return run_seed


@kind_of_day
async def handshakes_in_flight(cluster: Cluster) -> list[str]:
    """All servers answer, from another site, while daemons stumble and deploys are announced.

    No handshake may lose its entry.
    """
    day = Day(cluster)
    await day.settle()
    day.machines.loss = 0.0
    await day.run(SETTLED_SECONDS)
    day.machines.round_trips = dict.fromkeys(day.addresses, day.rng.uniform(0.03, 0.15))
    findings: list[str] = []
    changes: defaultdict[Daemon, FlowChanges] = defaultdict(FlowChanges)

    def delete_stale_flows(daemon: Daemon) -> None:
        flows, machine, now = changes[daemon], daemon.machine, cluster.now
        flows.follow(daemon.state, frozenset(service.key for service in daemon.state.services), now)
        flows.confirm(daemon.runner.prober.states.has_met_failure, now)
        stale, flows.stale = flows.stale, {}
        backends = {
            BackendKey(*place) for resolution in stale.values() for places in resolution.services.values() for place in places
        }
        in_flight = [key for key in backends if day.handshakes.get((machine.address, key), now) > now]
        findings.extend(f"{now:.2f} {machine.address} has deleted the entry of a handshake with {key}" for key in in_flight)

    cluster.settings.after_sync.append(delete_stale_flows)
    for _ in range(3):
        await day.daemons_stumble()
        drawn = day.rng.choice(day.drawn)
        pages = {drawn.checked_at(day.rng.choice(drawn.vip.backends).key)} - day.machines.replicas
        day.machines.replicas |= pages  # its health page answers 503
        await day.run(day.rng.uniform(3.0, 8.0))
        day.machines.replicas -= pages
    return findings


def _behind_one_link(rng: Random, number: int, _: Sequence[str]) -> DrawnVIP:
    backends = [Backend(address, 8000 + number) for address in OUTSIDE[: rng.randint(3, 5)]]
    return DrawnVIP(VIP.tcp(f"11.0.0.{number}", 80, backends, VIPSettings(scheduler=rng.choice(("rr", "wlc")))), ())


@kind_of_day
async def flap_before_a_death(cluster: Cluster) -> list[str]:
    """The link of all backends but one flaps, and then fails for good. They must go out as soon as if it had never flapped."""
    day = Day(cluster, _behind_one_link)
    day.machines.loss = 0.0
    await day.settle()
    healthy, *behind = OUTSIDE
    for _ in range(day.rng.randint(1, 3)):
        seconds = day.rng.uniform(1.0, 2.5)
        day.machines.away_until |= dict.fromkeys(behind, cluster.now + seconds)
        await day.run(seconds + day.rng.uniform(1.0, 5.0))
    day.machines.away_until |= dict.fromkeys(behind, cluster.now + 3600)
    await day.run(_OUT_SECONDS)
    findings = []
    for _ in range(15):
        for host in cluster.hosts:
            for vip, _ in day.drawn:
                in_use = day.calm.in_use(host.address, vip.key)
                if [key.address for key in in_use] != [healthy]:
                    findings.append(f"{cluster.now:.2f} {host.name} sends {vip.key} to {' '.join(map(str, in_use))}")
        await day.run(1.0)
    return findings


@kind_of_day
async def sick_checking_host(cluster: Cluster) -> list[str]:
    """The conntrack table of the host that defines the VIPs is full. To the backends, that is a calm day."""
    day = Day(cluster)
    await day.settle()
    day.machines.full_tables.add(cluster.hosts[0].address)
    await day.run(day.rng.uniform(15.0, 30.0))
    day.machines.full_tables.clear()
    await day.run(SETTLED_SECONDS)
    return day.calm.findings


async def _day_of(
    cluster: Cluster, settings: VIPSettings, addresses: Sequence[str] = OUTSIDE[:3], nodes: int = 0
) -> tuple[Day, VIP]:
    """A settled day without packet loss, and its first VIP. All have these settings, and backends at these addresses."""

    def draw(_rng: Random, number: int, _: Sequence[str]) -> DrawnVIP:
        backends = [Backend(address, 8000 + number) for address in addresses]
        return DrawnVIP(VIP.tcp(f"11.0.0.{number}", 80, backends, settings), ())

    day = Day(cluster, draw, nodes)
    day.machines.loss = cluster.network.loss = 0.0
    await day.settle()
    return day, day.drawn[0].vip


def _count_changes(day: Day, vip: VIP, backend: BackendKey) -> Counter[str]:
    """For each machine, how often the backend loses or gains its weight from now on."""
    changes: Counter[str] = Counter()

    def count(daemon: Daemon) -> None:
        address = daemon.machine.address
        was_in_use = changes[address] % 2 == 0
        changes[address] += was_in_use != (backend in day.calm.in_use(address, vip.key))

    day.cluster.settings.after_sync.append(count)
    return changes


@kind_of_day
async def pause_of_a_sticky_backend(cluster: Cluster) -> list[str]:
    """A backend whose clients would lose their sessions elsewhere pauses for less than three seconds. They wait for it."""
    sticky = VIPSettings(persistence=Persistence()) if cluster.seed % 2 else VIPSettings(scheduler="sh")
    day, vip = await _day_of(cluster, sticky)
    backend = day.rng.choice(vip.backends).key
    changes = _count_changes(day, vip, backend)
    day.machines.away_until[backend] = cluster.now + day.rng.uniform(1.8, 2.5)
    await day.run(SETTLED_SECONDS)
    return [f"{address} has moved the clients of {backend}" for address in +changes]


@kind_of_day
async def backend_in_a_crash_loop(cluster: Cluster) -> list[str]:
    """A backend without a check ends again and again, soon after its start. It stays out until it lasts, and then returns."""
    day, vip = await _day_of(cluster, VIPSettings(scheduler="rr", check=HealthCheck("")))
    backend = day.rng.choice(vip.backends).key
    changes = _count_changes(day, vip, backend)
    for _ in range(_CRASHES):
        for is_up in False, True:
            day.machines.serve(backend, on=is_up)
            await day.run(day.rng.uniform(1.5, 2.5))
    findings = [
        f"{address} has used {backend} again {count // 2} times" for address, count in changes.items() if count > _CRASHES
    ]
    await day.run(_PROBATION_SECONDS)
    return findings + [f"{address} does not use {backend} again" for address, count in changes.items() if count % 2]


@kind_of_day
async def silence_under_overload(cluster: Cluster) -> list[str]:
    """All backends drop many SYNs, and then one has no room at all for some time. That is no reason to cut its connections."""
    day, vip = await _day_of(cluster, VIPSettings(scheduler="rr", cut_connections=True), nodes=1)
    day.machines.overloaded = {backend.key: 0.5 for backend in vip.backends}
    await day.run(20.0)
    seconds = day.rng.uniform(12.0, 15.0)
    day.machines.away_until[day.rng.choice(vip.backends).key] = cluster.now + seconds
    await day.run(seconds)
    return day.calm.findings


@kind_of_day
async def slow_server_after_a_reboot(cluster: Cluster) -> list[str]:
    """A host reboots between two runs of a rare check, and its server is not ready for long. It waits for a new pass."""
    check = HealthCheck("http", path="/ready", interval_seconds=60.0)
    day, vip = await _day_of(cluster, VIPSettings(scheduler="rr", check=check), ("10.0.0.2", "10.0.0.3"), nodes=3)
    host, backend = cluster.hosts[2], vip.backends[1].key
    changes = _count_changes(day, vip, backend)
    cluster.switch(host, on=False)
    await trio.sleep(day.rng.uniform(4.0, 20.0))
    day.machines.replicas.add(backend)
    cluster.switch(host, on=True)
    await trio.sleep(15.0)
    return [f"{address} has used {backend} before it was ready" for address, count in changes.items() if count > 1]
