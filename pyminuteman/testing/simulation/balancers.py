"""A complete simulated node: the store, the controller, and an IPVS table that outlives the daemon.

``Controller``, ``KernelSync`` the schedule of probes and the hysteresis of health checks are the production code. The clock, the kernel
(:class:`~pyminuteman.testing.fake_kernel.FakeKernel`) and the servers (:class:`Machines`) are simulated.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import Final

from pyminuteman.addresses import NodeId
from pyminuteman.controller.backends import reports
from pyminuteman.controller.backends.check_targets import ListedVIPs
from pyminuteman.controller.backends.probes import Probe, Probes
from pyminuteman.controller.backends.states import BackendStates
from pyminuteman.controller.backends.steering import CheckKey, weights_in
from pyminuteman.controller.claims import orphans
from pyminuteman.controller.claims.entries import PREFIX, ClaimTable, changes
from pyminuteman.controller.claims.own import SourceSnapshot
from pyminuteman.controller.controller import RESTARTING, Controller
from pyminuteman.controller.desired_state import DesiredStateBuilder
from pyminuteman.controller.kernel.ledger import Ledger
from pyminuteman.controller.kernel.sync import KernelSync
from pyminuteman.controller.options import ReconcilerOptions
from pyminuteman.health.checks import TCPCheck
from pyminuteman.health.hysteresis import Hysteresis
from pyminuteman.health.monitor import Health, Target
from pyminuteman.health.options import SourceHealthConfig
from pyminuteman.health.results import Result
from pyminuteman.ipvs import IPVSTable
from pyminuteman.ipvs.records import DESTINATION
from pyminuteman.kv.operations import SharedKey, SharedValue
from pyminuteman.kv.replica import Replica
from pyminuteman.kv.replication import Output
from pyminuteman.kv.store import Changes, Entry, StoreLimits
from pyminuteman.membership.config import MembershipConfig
from pyminuteman.membership.effects import Effect, Notify, Received
from pyminuteman.membership.records import Record
from pyminuteman.pieces import at_once
from pyminuteman.sources.base import SourceState
from pyminuteman.testing.fake_kernel import FakeKernel
from pyminuteman.testing.simulation.stores import StoreCore, StoreCores
from pyminuteman.testing.simulation.vip_sources import VIPSource
from pyminuteman.vips.desired import DesiredTable
from pyminuteman.vips.model import BackendKey
from pyminuteman.vips.policy import Networks, Policy, Rule

OPTIONS: Final = ReconcilerOptions(managed=("11.0.0.0/8",), drain_seconds=0)
_POLICY: Final = Policy((Rule(vip_networks=Networks("11.0.0.0/8"), backend_networks=Networks("10.0.0.0/8")),))
_WEIGHT: Final = 3
"""The weight's index in a destination record."""
_JOIN_SECONDS: Final = 5.0
_SETTLE_SECONDS: Final = 10.0
_PROBES_AT_ONCE: Final = 256
_HEALTH: Final = SourceHealthConfig()
_PREFIXES: Final = (PREFIX, *reports.PREFIXES, orphans.PREFIX)


@dataclass(slots=True, eq=False)
class Machine:
    """The state of a host that outlives its daemon. ``kernel`` and ``ledger`` are lost when the power goes off."""

    address: str
    kernel: FakeKernel = field(default_factory=FakeKernel)
    ledger: Ledger = field(default_factory=lambda: Ledger(None, boot=""))
    sources: list[VIPSource] = field(default_factory=list)
    is_on: bool = True

    def weight(self, service: bytes, destination: bytes) -> int | None:
        """A destination's weight in the kernel; None if it is missing."""
        entry = self.kernel.services.get(service)
        row = None if entry is None else entry.destinations.get(destination)
        return None if row is None else int(DESTINATION.unpack(row)[_WEIGHT])


class Machines:
    """All machines and their servers.

    Attributes:
        by_address: The machines that run daemons.
        servers: The servers that accept connections, on any machine.
        blocked: The servers that one machine cannot connect to although others can, with what it gets instead.
        version: Goes up with each change.
    """

    def __init__(self) -> None:
        self.by_address: dict[str, Machine] = {}
        self.servers: set[BackendKey] = set()
        self.blocked: dict[tuple[str, BackendKey], Result] = {}
        self.version = 0

    def add(self, address: str, sources: list[VIPSource]) -> None:
        self.by_address[address] = Machine(address, sources=sources)

    def switch(self, address: str, *, on: bool) -> None:
        """Power a machine on or off; powering off clears its table."""
        machine = self.by_address[address]
        machine.is_on = on
        if not on:
            machine.kernel, machine.ledger = FakeKernel(), Ledger(None, boot="")
        self.version += 1

    def serve(self, backend: BackendKey, *, on: bool) -> None:
        (self.servers.add if on else self.servers.discard)(backend)
        self.version += 1

    def is_there(self, address: str) -> bool:
        """Whether a machine answers at all."""
        machine = self.by_address.get(address)
        return machine is None or machine.is_on

    def block(self, client: str, backend: BackendKey, result: Result | None) -> None:
        """Let a firewall refuse or drop one machine's connections to a server; None ends that."""
        self.blocked.pop((client, backend), None)
        if result is not None:
            self.blocked[client, backend] = result
        self.version += 1

    def connect(self, client: str, backend: BackendKey) -> Result:
        """What becomes of a connection from the machine at this address."""
        if not self.is_there(backend.address):
            return Result.SILENT
        return self.blocked.get((client, backend), Result.PASSED if backend in self.servers else Result.REFUSED)


class _Prober:
    """A stand-in for :class:`~pyminuteman.controller.backends.prober.Prober` in simulated time."""

    def __init__(self, probes: Probes, connect: Callable[[BackendKey], Result]) -> None:
        self._probes, self._connect = probes, connect
        self._running: list[tuple[float, Probe, Result]] = []

    @property
    def due(self) -> float:
        return min((self._probes.due, *(at for at, _, _ in self._running)))

    def run(self, now: float) -> bool:
        """Begin and end the probes that are due; return whether a result is news."""
        ended = [one for one in self._running if one[0] <= now]
        self._running = [one for one in self._running if one[0] > now]
        news = [self._probes.record(probe, result, result, now) for _, probe, result in ended]
        for probe in self._probes.take(now, _PROBES_AT_ONCE):
            result = self._connect(probe.place)
            result = Result.PASSED if probe.refusal_passes and result is Result.REFUSED else result
            self._running.append((now + _duration(result, probe.timeout_seconds), probe, result))
        return any(news)


def _duration(result: Result, timeout_seconds: float) -> float:
    return timeout_seconds if result is Result.SILENT else 0.001


class _Checks:
    """A stand-in for :class:`~pyminuteman.health.monitor.Monitor` in simulated time."""

    def __init__(self, rng: Random, connect: Callable[[BackendKey], Result]) -> None:
        self._rng, self._connect = rng, connect
        self._watched: dict[CheckKey, tuple[Target, Hysteresis, Health]] = {}
        self._answers: dict[CheckKey, tuple[float, Result]] = {}

    @property
    def due(self) -> float:
        """The time of the next check or result."""
        asks = (state.due for key, (_, state, _) in self._watched.items() if key not in self._answers)
        return min((*asks, *(at for at, _ in self._answers.values())), default=math.inf)

    def watch(self, targets: Mapping[CheckKey, Target], now: float) -> None:
        for key in [key for key, (target, *_) in self._watched.items() if targets.get(key) != target]:
            del self._watched[key]
            self._answers.pop(key, None)
        for key, target in targets.items():
            if key not in self._watched:
                state = Hysteresis(target.policy, self._rng, now)
                self._watched[key] = target, state, Health(state.healthy, confirmed=False, since=now)

    def run(self, now: float) -> bool:
        """Run the checks that are due; return whether any health changed."""
        changed = False
        for key, (target, state, health) in list(self._watched.items()):
            if key in self._answers:
                at, result = self._answers[key]
                if at <= now:
                    del self._answers[key]
                    passed = result is Result.PASSED
                    since = now if state.record(passed, now, is_silent=result is Result.SILENT) else health.since
                    updated = Health(
                        state.healthy,
                        state.confirmed,
                        since,
                        failure=health.failure if passed else result,
                        has_passed=passed or health.has_passed,
                    )
                    changed |= updated.verdict is not health.verdict
                    self._watched[key] = target, state, updated
            elif state.due <= now:
                assert isinstance(target.check, TCPCheck), "only checks that connect are simulated"
                result = self._connect(BackendKey(target.check.address, target.check.port))
                self._answers[key] = now + _duration(result, target.policy.timeout_seconds), result
        return changed

    def known(self) -> dict[CheckKey, Health]:
        return {key: health for key, (_, _, health) in self._watched.items()}


class ReplicaReader:
    """Adapts a replica to the store interface that the controller reads."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica

    @property
    def me(self) -> NodeId:
        return self._replica.me.node

    @property
    def is_complete(self) -> bool:
        """Whether it has compared itself with others, or is alone."""
        return self._replica.is_ready

    def own(self) -> dict[str, bytes]:
        return self._replica.own()

    def get_all(self, key: str) -> dict[NodeId, bytes]:
        return self._replica.owners.get_all(key)

    def entries(self, prefix: str = "") -> list[Entry]:
        return self._replica.owners.entries(prefix)

    def shared(self, prefix: str = "") -> dict[SharedKey, SharedValue]:
        return self._replica.shared.values(prefix)


class BalancerCore(StoreCore):
    """A simulated load balancer node."""

    limits = StoreLimits()

    def __init__(self, me: Record, *, config: MembershipConfig, rng: Random, wall_offset: float, cores: Balancers) -> None:
        super().__init__(me, config=config, rng=rng, wall_offset=wall_offset, cores=cores)
        self._changed_keys = cores.changed_keys[me.id] = set()
        address = me.endpoint.address
        self.machines = cores.machines
        self.machine = cores.machines.by_address[address]
        builder = DesiredStateBuilder(ClaimTable(), DesiredTable(own_addresses=[address]), _POLICY)
        self._reader, self._backends = ReplicaReader(self.replica), BackendStates(builder.table, Probes(rng))
        self.controller = Controller(self._reader, builder, self._backends, self.members)
        self.begun_at = math.inf
        """The time of its first kernel update."""
        connect = partial(cores.machines.connect, address)
        self._checks, self._probes = _Checks(rng, connect), _Prober(self._backends.probes, connect)
        self._kernel = KernelSync(self.machine.ledger, cores.options)
        self._table = IPVSTable(scope=self._kernel.scope, drain=self._kernel.drain_policy, backend=self.machine.kernel)
        self._started_at = math.inf
        self._is_join_over = False
        self._losses_due = math.inf
        self._states: list[SourceState | None] = []
        self._is_audited = False

    @property
    def next_wake(self) -> float:
        mine = super().next_wake
        if self._has_left:
            return mine
        if self.begun_at == math.inf:
            return min(mine, self._started_at + _JOIN_SECONDS + (_SETTLE_SECONDS if self._is_join_over else 0.0))
        return min(mine, self._checks.due, self._probes.due, self.controller.again_at, self._losses_due)

    def start(self, now: float, **known: Iterable[object]) -> list[Effect]:
        self._started_at = now
        for source in self.machine.sources:
            source.begin(now)
        effects = super().start(now, **known)  # type: ignore[arg-type]
        return effects + self._work([], now, due=False)

    def handle(self, event: Received, now: float) -> list[Effect]:
        return self._work(super().handle(event, now), now, due=False)

    def wake(self, now: float) -> list[Effect]:
        return self._work(super().wake(now), now, due=True)

    def read_sources(self, now: float) -> list[Effect]:
        """Reread the sources after a change."""
        if self.begun_at == math.inf:
            return []
        self._states = [source.read(now) for source in self.machine.sources]
        return self._decide(now)

    def announce_restart(self, now: float) -> list[Effect]:
        """Publish the restart marker, as a daemon does before it restarts."""
        return self._drive_replica([], self.replica.change_own({RESTARTING: b""}), now)

    def report(self, backend: BackendKey, failure: Result, now: float) -> list[Effect]:
        """Note that a client's connection fails, as the packet filter reports it."""
        for vip, found in self._backends.placed_at(backend):
            self._backends.suspect(vip, [found], failure, now)
        return []

    # The daemon's control loop

    def _work(self, effects: list[Effect], now: float, *, due: bool) -> list[Effect]:
        if self._has_left:
            return effects
        if self.begun_at == math.inf:
            waited = now - self._started_at
            self._is_join_over = waited >= _JOIN_SECONDS
            is_joined = bool(self.active_view) or self._is_join_over
            if is_joined and (self.replica.is_ready or waited >= _JOIN_SECONDS + _SETTLE_SECONDS):
                return effects + self._begin(now)
            return effects
        has_changes = bool(self._changed_keys) or any(isinstance(effect, Notify) for effect in effects)
        if due:
            has_changes |= self._checks.run(now) | self._probes.run(now)
            has_changes |= now >= min(self.controller.again_at, self._losses_due)
        return effects + self._decide(now) if has_changes else effects

    def _begin(self, now: float) -> list[Effect]:
        self.begun_at = now
        self._states = [source.read(now) for source in self.machine.sources]
        effects = self._drive_replica([], self._change_own({RESTARTING: None}), now)
        at_once(self.controller.update(Changes(everything=True)))
        found = weights_in(self._table.snapshot(audit=True))
        kernel = {key: weights for key, weights in found.items() if self._kernel.is_ours(key)}
        at_once(self.controller.begin(kernel, now))
        return effects + self._decide(now)

    def _decide(self, now: float) -> list[Effect]:
        """Publish claims and health, compute the desired state, and program the kernel."""
        snapshots = [
            SourceSnapshot(source.name, state) for source, state in zip(self.machine.sources, self._states, strict=True)
        ]
        self._apply_store_changes()
        listed = [ListedVIPs(one.name, _HEALTH, one.state.vips if one.state else ()) for one in snapshots]
        at_once(self.controller.steering.follow(listed, _HEALTH))
        own_claims = at_once(self.controller.own_claims(snapshots))
        effects = self._publish(own_claims.published.entries, now)
        state = at_once(self.controller.look(snapshots, self._checks.known(), now))
        effects += self._publish(own_claims.published.entries, now)  # verdicts and orphans come from the look
        self._kernel.expect(state)
        done = self._kernel.carry_out(self._table, state, audit=not self._is_audited, now=now)
        self._is_audited = True
        self._losses_due = now + 0.01 if done.leaving else done.losses.due_after(now)
        return effects

    def _change_own(self, different: Mapping[str, bytes | None]) -> list[Output]:
        return self.replica.change_own(different) if different else []

    def _publish(self, claims: Mapping[str, bytes], now: float) -> list[Effect]:
        entries = {**claims, **self._health_entries(now), **self.controller.orphans.entries}
        before = {key: value for key, value in self.replica.own().items() if key.startswith(_PREFIXES)}
        effects = self._drive_replica([], self._change_own(changes(before, entries)), now)
        self._apply_store_changes()
        return effects

    def _health_entries(self, now: float) -> dict[str, bytes]:
        steering = self.controller.steering
        self._checks.watch(steering.checks(), now)
        return steering.entries(self._checks.known())

    def _apply_store_changes(self) -> None:
        if self._changed_keys:
            at_once(self.controller.update(Changes(own=frozenset(self._changed_keys))))
            self._changed_keys.clear()


class Balancers(StoreCores):
    """A factory of :class:`BalancerCore`. ``changed_keys`` holds the store keys that each node has yet to process."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed, fates=("now",))
        self.machines = Machines()
        self.options = OPTIONS
        self.changed_keys: dict[NodeId, set[str]] = {}
        self.listeners.append(self._record_changes)

    def _record_changes(self, core: StoreCore) -> None:
        self.changed_keys.setdefault(core.me.id, set()).update(core.replica.owners.changed)

    def make(self, me: Record, *, config: MembershipConfig, rng: Random, wall_offset: float) -> StoreCore:
        return BalancerCore(me, config=config, rng=rng, wall_offset=wall_offset, cores=self)
