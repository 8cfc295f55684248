"""Measures and checks large clusters: idle traffic, failures, a join and a multicast.

The cluster starts warm (:mod:`pyminuteman.testing.simulation.warm_start`), or cold, which for 1,000 nodes takes over half an
hour.
"""

import gc
import resource
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from statistics import median

from pyminuteman.membership.config import MembershipConfig
from pyminuteman.membership.effects import Delivered, MemberDown, MemberSuspect, MemberUp, Notification
from pyminuteman.membership.records import EncodedRecord, Record
from pyminuteman.testing.checkers import (
    Checker,
    DetectionInTime,
    GraphConnected,
    LinksSymmetric,
    MembersAgree,
    MulticastOnce,
    NoFalseAlarms,
    NoResurrection,
    RoutesHold,
    ViewsBounded,
)
from pyminuteman.testing.checkers.checker import unsettled_of
from pyminuteman.testing.simulation.bounds import Bounds
from pyminuteman.testing.simulation.process import Host, Process
from pyminuteman.testing.simulation.seeds import seeded
from pyminuteman.testing.simulation.story import Story
from pyminuteman.testing.simulation.warm_start import start_warm
from pyminuteman.testing.simulation.wire import ObjectWire
from pyminuteman.testing.simulation.world import Simulation

_CHECKERS: tuple[type[Checker], ...] = (
    ViewsBounded,
    LinksSymmetric,
    GraphConnected,
    MembersAgree,
    RoutesHold,
    DetectionInTime,
    NoFalseAlarms,
    NoResurrection,
    MulticastOnce,
)
_REST_SECONDS = 2.0
_WARM_UP_SECONDS = 0.5
_POLL_SECONDS = 0.5


@dataclass(frozen=True, slots=True)
class Spread:
    """Propagation times to the first, median and last node, in seconds."""

    first: float
    median: float
    last: float

    @classmethod
    def of(cls, seconds: list[float]) -> Spread:
        """The spread of these; infinite when there are none."""
        return cls(min(seconds), median(seconds), max(seconds)) if seconds else cls(*[float("inf")] * 3)


@dataclass(frozen=True, slots=True)
class Figures:
    """The measurements of one cluster.

    Attributes:
        nodes: The cluster's size.
        datagrams_a_second: Idle traffic per node.
        bytes_a_second: The same in bytes on the wire.
        suspected: From the deaths until survivors suspected each victim.
        down: From the deaths until survivors marked each victim down.
        joined: From the start of a new node until the others saw it alive.
        multicast: From the sending of a packet until its delivery.
        findings: The checkers' findings.
        cold_seconds: From the start of the first until everybody knew everybody; None after a warm start.
        cold_bytes: What each node sent meanwhile, on average.
        memory_bytes: Resident memory per node.
        cpu_seconds: The processor time used.
    """

    nodes: int
    datagrams_a_second: float
    bytes_a_second: float
    suspected: Spread
    down: Spread
    joined: Spread
    multicast: Spread
    findings: tuple[str, ...]
    cold_seconds: float | None = None
    cold_bytes: float | None = None
    memory_bytes: float = 0.0
    cpu_seconds: float = 0.0


class _Stopwatch:
    def __init__(self) -> None:
        self.began = 0.0
        self.times: dict[type[object], list[float]] = {}

    def reset(self, now: float) -> None:
        self.began = now
        self.times = {}

    def notified(self, time: float, process: Process, notification: Notification) -> None:
        del process
        self.times.setdefault(type(notification), []).append(time - self.began)

    def spread(self, kind: type[object]) -> Spread:
        return Spread.of(self.times.get(kind, []))


@contextmanager
def shared_records() -> Iterator[None]:
    """Share decoded records between nodes: they are immutable, and every node would decode each one."""
    opened: dict[EncodedRecord, Record] = {}
    decode = Record.decode

    def share(encoded: EncodedRecord) -> Record:
        record = opened.get(encoded)
        if record is None:
            record = opened[encoded] = decode(encoded)
        return record

    Record.decode = staticmethod(share)  # type: ignore[method-assign]
    try:
        yield
    finally:
        Record.decode = decode  # type: ignore[method-assign]


def measure_large(
    nodes: int,
    *,
    seed: int = 1,
    config: MembershipConfig | None = None,
    deaths: int | None = None,
    cold: bool = False,
    through_codec: bool = True,
    shared_tables: bool = False,
) -> Figures:
    """Simulate and measure a large cluster.

    Args:
        nodes: The cluster's size.
        seed: The simulation's seed.
        config: The constants of every node.
        deaths: How many die together; an eighth when None, but at most 5.
        cold: Whether nodes start knowing only three contacts, and not warm.
        through_codec: Whether messages become bytes on their way; without, sizes are estimates.
        shared_tables: Whether nodes share the memory of identical table entries.
    """
    began = time.process_time()
    gc.collect()
    gc.set_threshold(100_000, 50, 100)
    config = config or MembershipConfig.lan()
    memory_before = _resident_bytes()
    world = Simulation(
        seed, nodes=nodes, start_within_seconds=None, config=config, story=Story(lines=0),
        wire=None if through_codec else ObjectWire(config),
    )  # fmt: skip
    with shared_records():
        cold_seconds = cold_bytes = None
        if cold:
            cold_seconds, cold_bytes = _start_cold(world)
        else:
            start_warm(world, shared=shared_tables)
        measured = _measure(world, deaths)
    memory = (_resident_bytes() - memory_before) / nodes
    return replace(
        measured, cold_seconds=cold_seconds, cold_bytes=cold_bytes, memory_bytes=memory, cpu_seconds=time.process_time() - began
    )  # fmt: skip


def _measure(world: Simulation, deaths: int | None) -> Figures:
    nodes = len(world.hosts)
    bounds = Bounds(world.config, world.faults, nodes)
    world.run(seconds=_WARM_UP_SECONDS)
    stopwatch = _Stopwatch()
    checkers = [checker(world, bounds) for checker in _CHECKERS]
    world.observers += [stopwatch, *checkers]
    datagrams, size = _rest(world)

    stopwatch.reset(world.now)
    world.multicast(world.hosts[0], 1, 200)
    world.run(seconds=bounds.news + bounds.repair)
    multicast = stopwatch.spread(Delivered)

    victims = seeded("victims", world.seed).sample(world.hosts[1:], min(5, nodes // 8) if deaths is None else deaths)
    stopwatch.reset(world.now)
    for victim in victims:
        world.kill(victim)
    world.run(seconds=bounds.down(dead=len(victims)) + _POLL_SECONDS)
    suspected, down = stopwatch.spread(MemberSuspect), stopwatch.spread(MemberDown)
    findings = _settle(world, checkers, bounds.settled)

    newcomer = world.add_host()
    stopwatch.reset(world.now)
    world.start(newcomer)
    joined = _until_known(world, stopwatch, newcomer, bounds)
    findings += _settle(world, checkers, bounds.settled)
    findings += [finding for checker in checkers for finding in checker.concluded()]
    return Figures(nodes, datagrams, size, suspected, down, joined, multicast, tuple(findings))


def _start_cold(world: Simulation) -> tuple[float, float]:
    """Start 100 nodes a second; return the time until all know each other, and the mean bytes sent."""
    nodes = len(world.hosts)
    for number, host in enumerate(world.hosts):
        world.call_at(number / 100, world.start, host)
    world.run(seconds=nodes / 100)
    while any(len(process.node.members()) < nodes - 1 for process in world.processes):
        world.run(seconds=0.1)
    took, sent = world.now, sum(process.bytes_sent for process in world.processes) / nodes
    bounds = Bounds(world.config, world.faults, nodes)
    _settle(world, [checker(world, bounds) for checker in (LinksSymmetric, GraphConnected, MembersAgree)], bounds.settled)
    return took, sent


def _rest(world: Simulation) -> tuple[float, float]:
    processes = world.processes
    before = [(process.datagrams_sent, process.bytes_sent) for process in processes]
    world.run(seconds=_REST_SECONDS)
    datagrams = sum(process.datagrams_sent for process in processes) - sum(count for count, _ in before)
    size = sum(process.bytes_sent for process in processes) - sum(count for _, count in before)
    return datagrams / len(processes) / _REST_SECONDS, size / len(processes) / _REST_SECONDS


def _until_known(world: Simulation, stopwatch: _Stopwatch, newcomer: Host, bounds: Bounds) -> Spread:
    others = [process for process in world.processes if process.host is not newcomer]
    deadline = world.now + bounds.settled
    while world.now < deadline:
        world.run(seconds=0.1)
        # The new node reports each of the others, and each reports it.
        if len(stopwatch.times.get(MemberUp, [])) >= 2 * len(others):
            break
    return stopwatch.spread(MemberUp)


def _settle(world: Simulation, checkers: list[Checker], seconds: float) -> list[str]:
    deadline = world.now + seconds
    while any(unsettled_of(checkers)):
        if world.now >= deadline:
            return list(unsettled_of(checkers))
        world.run(seconds=_POLL_SECONDS)
    world.truth.mark_converged()
    return []


def _resident_bytes() -> float:
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024
