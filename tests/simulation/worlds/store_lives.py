"""Stores that are opened again, replaced, or away for longer than ``tombstone_seconds``, beside a model of their data.

Each act begins when all replicas equal the model, and they must come to equal it again. Meanwhile, a replica that becomes ready
must have the model's data, and a removed value must not appear on a replica that was without it.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from random import Random
from typing import Final

from pyminuteman.kv.operations import Add, AddElement, Assign, Operation, Remove, SharedKey, SharedValue
from pyminuteman.membership.config import MembershipConfig
from pyminuteman.membership.records import Record
from pyminuteman.testing.simulation.faults import Faults
from pyminuteman.testing.simulation.process import Host
from pyminuteman.testing.simulation.seeds import seeded
from pyminuteman.testing.simulation.world import Simulation
from tests.simulation.worlds.stores import COUNTER, LIMITS, TOKENS, StoreCore, StoreCores

ACTS: Final = ("reopen", "newcomers", "absence", "split", "blackout")
_ACTS_A_SEED: Final = 3
_TOMBSTONE_SECONDS: Final = 60.0
_AWAY_SECONDS: Final = _TOMBSTONE_SECONDS + 10
_SETTLE_SECONDS: Final = 120.0
_POLL_SECONDS: Final = 0.5
_LARGE_BYTES: Final = 3000
"""More than a datagram holds, so that it takes the slow way."""
_CONFIG: Final = MembershipConfig(heartbeat_interval_seconds=1.0)
"""Slow heartbeats make the long waits cheap."""


class _Core(StoreCore):
    limits = replace(LIMITS, tombstone_seconds=_TOMBSTONE_SECONDS)


class _Cores(StoreCores):
    def make(self, me: Record, *, config: MembershipConfig, rng: Random, wall_offset: float) -> StoreCore:
        return _Core(me, config=config, rng=rng, wall_offset=wall_offset, cores=self)


def _core_of(host: Host) -> StoreCore:
    assert host.process is not None
    assert isinstance(host.process.node, StoreCore)
    return host.process.node


class StoreLives:
    """One seed's cluster. ``findings`` has what went wrong, and ``judged`` counts the replicas whose readiness was checked."""

    def __init__(self, seed: int) -> None:
        self._random = random = seeded("store lives", seed)
        faults = Faults(loss=random.choice((0.0, 0.0, 0.05)), stream_delay_factor=random.choice((3.0, 300.0, 1000.0)))
        cores = _Cores(seed, fates=("now",))
        cores.on_ready = self._check_ready
        cores.listeners.append(self._check_removed)
        nodes = random.randint(2, 6)
        self._world = Simulation(seed, nodes=nodes, start_within_seconds=None, faults=faults, config=_CONFIG, core=cores)
        self._hosts = self._world.hosts
        self._values: dict[SharedKey, SharedValue] = {}
        self._settled: dict[SharedKey, SharedValue] = {}
        """What all replicas had when the act began, and the act has not changed."""
        self._removed: set[SharedKey] = set()
        self._informed: set[StoreCore] = set()
        """The cores that have been seen without the values in ``_removed``."""
        self._serial = 0
        self.findings: list[str] = []
        self.judged = 0

    def run(self, acts: Sequence[str] = ACTS) -> list[str]:
        """Play some of these acts, and return the findings."""
        plays: dict[str, Callable[[], None]] = {name: getattr(self, f"_{name}") for name in acts}
        for host in self._hosts:
            self._start(host)
        self._settle("the start")
        for name in self._random.choices(acts, k=_ACTS_A_SEED):
            for host in self._hosts:
                self._write(host)
            self._settle("the writes")
            if not self.findings:
                plays[name]()
                self._settle(name)
        return self.findings

    # -- acts ----------------------------------------------------------------------------------------------------------

    def _reopen(self) -> None:
        host, has_file = self._random.choice(self._hosts), self._random.choice((True, False))
        core = _core_of(host)
        self._world.ask(host, lambda _, now: core.reopen(now, has_file=has_file))
        self._write(host)  # before it is ready

    def _newcomers(self) -> None:
        new = self._some()
        for host in new:
            self._world.kill(host)
            self._world.lose_disk(host)
        if sides := self._random.choice(([], [new], [[host] for host in new])):
            self._world.partition(*sides, self._others(new))
        for host in new:
            self._start(host)
        self._world.run(seconds=5.0)
        self._world.heal()

    def _absence(self) -> None:
        away = self._some()
        for host in away:
            self._world.kill(host)
        self._outlast_removal(self._others(away))
        if self._random.choice((True, False)):  # no member that has seen the removal has run throughout
            for host in self._others(away):
                self._world.kill(host)
                self._start(host)
        for host in away:
            self._start(host)

    def _split(self) -> None:
        far = self._some()
        self._world.partition(far, self._others(far))
        self._write(far[0])
        self._outlast_removal(self._others(far))
        self._write(far[0])
        self._world.heal()

    def _blackout(self) -> None:
        for host in self._hosts:
            self._world.kill(host)
        self._world.run(seconds=_AWAY_SECONDS)
        first = self._random.choice(self._hosts)
        self._world.lose_disk(first)
        self._start(first)
        self._world.run(seconds=10.0)
        for host in self._hosts:
            self._start(host)

    # -- steps ---------------------------------------------------------------------------------------------------------

    def _some(self) -> list[Host]:
        return self._random.sample(self._hosts, self._random.randint(1, len(self._hosts) - 1))

    def _others(self, hosts: Sequence[Host]) -> list[Host]:
        return [host for host in self._hosts if host not in hosts]

    def _start(self, host: Host) -> None:
        self._world.start(host, contacts=[other.endpoint for other in self._hosts])

    def _update(self, host: Host, key: SharedKey, operation: Operation) -> None:
        self._settled.pop(key, None)
        core = _core_of(host)
        self._world.ask(host, lambda _, now: core.write((key, operation), now))

    def _write(self, host: Host) -> None:
        self._serial += 1
        token, core = b"%d" % self._serial, _core_of(host)
        register, value = SharedKey.register(f"value/{self._serial}"), token.ljust(self._random.choice((0, _LARGE_BYTES)))
        tokens, count = self._values.get(TOKENS, frozenset()), self._values.get(COUNTER, 0)
        assert isinstance(tokens, frozenset)
        assert isinstance(count, int)
        self._values |= {register: value, TOKENS: tokens | {token}, COUNTER: count + 1}
        self._update(host, register, Assign(value))
        self._update(host, TOKENS, AddElement(token))
        self._update(host, COUNTER, Add(1))
        self._world.ask(host, lambda _, now: core.write({"last": token, f"k{self._serial % 3}": value}, now))

    def _outlast_removal(self, present: Sequence[Host]) -> None:
        key = self._random.choice(sorted(key for key in self._settled if key.name.startswith("value/")))
        del self._values[key]
        self._update(present[0], key, Remove())
        self._world.run(seconds=_AWAY_SECONDS)
        self._removed.add(key)
        self._informed = {core for core in map(_core_of, present) if core.replica.read(key) is None}

    def _settle(self, act: str) -> None:
        deadline = self._world.now + _SETTLE_SECONDS
        while not self.findings and any(self._differences()):
            if self._world.now >= deadline:
                self.findings += [f"after {act}: {difference}" for difference in self._differences()]
            self._world.run(seconds=_POLL_SECONDS)
        self._settled = dict(self._values)

    # -- checks --------------------------------------------------------------------------------------------------------

    def _differences(self) -> Iterator[str]:
        cores = list(map(_core_of, self._hosts))
        for core in cores:
            replica, name = core.replica, core.me.name
            if not replica.is_ready:
                yield f"{name} is not ready"
            values = replica.shared.values("")
            if wrong := [key for key in values.keys() | self._values.keys() if values.get(key) != self._values.get(key)]:
                yield f"{name} has wrong values for {sorted(map(str, wrong))}"
            for owner in cores:
                entries = {entry.key: entry.value for entry in replica.owners.entries("") if entry.owner == owner.me.id}
                if entries != owner.replica.own():
                    yield f"{name} has wrong entries of {owner.me.name}"

    def _check_ready(self, core: StoreCore) -> None:
        self.judged += 1
        if lacking := [str(key) for key, value in self._settled.items() if core.replica.read(key) != value]:
            self.findings.append(f"{self._world.now:.4f} {core.me.name} is ready without {sorted(lacking)}")

    def _check_removed(self, core: StoreCore) -> None:
        if core in self._informed:
            back = (key for key in core.replica.shared.changed & self._removed if core.replica.read(key) is not None)
            self.findings += [f"{self._world.now:.4f} {core.me.name} has {key} again" for key in sorted(back)]


def run_lives(seed: int, acts: Sequence[str] = ACTS) -> tuple[list[str], int]:
    """Return one seed's findings, and how many replicas were checked when they became ready."""
    lives = StoreLives(seed)
    return lives.run(acts), lives.judged
