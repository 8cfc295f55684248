"""Seeded days on which something is wrong, and it is easy to blame the wrong party or to do more harm than the fault.

They have the machines and clients of :mod:`~pyminuteman.testing.simulation.calm_days`. Each function runs one kind of day, and
returns what went wrong.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from random import Random
from typing import Final

from pyminuteman.controller.second_chance.stale_flows import FlowChanges
from pyminuteman.testing.simulation.balancers import BalancerCore
from pyminuteman.testing.simulation.calm_days import OUTSIDE, SETTLED_SECONDS, Day
from pyminuteman.testing.simulation.calm_vips import DrawnVIP
from pyminuteman.testing.simulation.machines import Machine
from pyminuteman.testing.simulation.story import Story
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPSettings

_OUT_SECONDS: Final = 7.0
"""A client repeats its SYN after a second, probes then miss for three, and the rest is for bad luck with the scheduler."""


def _settled(day: Day) -> Day:
    day.run(SETTLED_SECONDS)
    day.calm.begin()
    return day


def handshakes_in_flight(seed: int) -> list[str]:
    """All servers answer, from another site, while daemons stumble and deploys are announced.

    No handshake may lose its entry.
    """
    day = _settled(Day(seed, Story()))
    day.machines.loss = 0.0
    day.run(SETTLED_SECONDS)
    day.machines.round_trips = dict.fromkeys(day.addresses, day.rng.uniform(0.03, 0.15))
    findings: list[str] = []
    changes: defaultdict[BalancerCore, FlowChanges] = defaultdict(FlowChanges)

    def delete_stale_flows(machine: Machine) -> None:
        cores = (process.node for process in day.world.processes)
        core = next((core for core in cores if isinstance(core, BalancerCore) and core.machine is machine), None)
        if core is None:
            return
        flows, now = changes[core], day.world.now
        flows.follow(core.state, frozenset(service.key for service in core.state.services), now)
        flows.confirm(core.controller.states.has_met_failure, now)
        stale, flows.stale = flows.stale, {}
        backends = {
            BackendKey(*place) for resolution in stale.values() for places in resolution.services.values() for place in places
        }
        in_flight = [key for key in backends if day.handshakes.get((machine.address, key), now) > now]
        findings.extend(f"{now:.2f} {machine.address} has deleted the entry of a handshake with {key}" for key in in_flight)

    day.cores.after_sync.append(delete_stale_flows)
    for _ in range(3):
        day.daemons_stumble()
        drawn = day.rng.choice(day.drawn)
        pages = {drawn.checked_at(day.rng.choice(drawn.vip.backends).key)} - day.machines.replicas
        day.machines.replicas |= pages  # its health page answers 503
        day.run(day.rng.uniform(3.0, 8.0))
        day.machines.replicas -= pages
    return findings


def _behind_one_link(rng: Random, number: int, _: Sequence[str]) -> DrawnVIP:
    backends = [Backend(address, 8000 + number) for address in OUTSIDE[: rng.randint(3, 5)]]
    return DrawnVIP(VIP.tcp(f"11.0.0.{number}", 80, backends, VIPSettings(scheduler=rng.choice(("rr", "wlc")))), ())


def flap_before_a_death(seed: int) -> list[str]:
    """The link of all backends but one flaps, and then fails for good. They must go out as soon as if it had never flapped."""
    day = Day(seed, Story(), _behind_one_link)
    day.machines.loss = 0.0
    _settled(day)
    healthy, *behind = OUTSIDE
    for _ in range(day.rng.randint(1, 3)):
        seconds = day.rng.uniform(1.0, 2.5)
        day.machines.away_until |= dict.fromkeys(behind, day.world.now + seconds)
        day.run(seconds + day.rng.uniform(1.0, 5.0))
    day.machines.away_until |= dict.fromkeys(behind, day.world.now + 3600)
    day.run(_OUT_SECONDS)
    findings = []
    for _ in range(15):
        for host in day.world.hosts:
            for vip, _ in day.drawn:
                in_use = day.calm.in_use(host.endpoint.address, vip.key)
                if [key.address for key in in_use] != [healthy]:
                    findings.append(f"{day.world.now:.2f} {host.name} sends {vip.key} to {' '.join(map(str, in_use))}")
        day.run(1.0)
    return findings


def sick_checking_host(seed: int) -> list[str]:
    """The conntrack table of the host that defines the VIPs is full. To the backends, that is a calm day."""
    day = _settled(Day(seed, Story()))
    day.machines.full_tables.add(day.world.hosts[0].endpoint.address)
    day.run(day.rng.uniform(15.0, 30.0))
    day.machines.full_tables.clear()
    day.run(SETTLED_SECONDS)
    return day.calm.findings
