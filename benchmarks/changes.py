"""Measure what one changed backend costs a daemon: how long its event loop is blocked, and how soon the kernel has the change.

    python benchmarks/changes.py                      # 1,000, 10,000 and 100,000 backends; also updates changes.md
    python benchmarks/changes.py 10000 --profile      # only prints

changes.md describes the method and the four kinds of change.
"""

from __future__ import annotations

import argparse
import cProfile
import gc
import pstats
import sys
import time
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from random import Random
from statistics import median
from tempfile import TemporaryDirectory
from types import SimpleNamespace
from typing import Any, NamedTuple, Self, cast

import trio

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.machine import machine, measured_with
from benchmarks.tables import fill, table
from pyminuteman.addresses import Endpoint, NodeId
from pyminuteman.controller.backends.prober import Prober
from pyminuteman.controller.backends.running_checks import CheckKey
from pyminuteman.controller.backends.shared_results import UNHEALTHY
from pyminuteman.controller.claims.entries import ClaimTable, encode
from pyminuteman.controller.claims.own import claims_of
from pyminuteman.controller.claims.sources import PublishOptions, SourceRunner, Sources
from pyminuteman.controller.desired_state import DesiredStateBuilder
from pyminuteman.controller.event_log import EventLog
from pyminuteman.controller.kernel.ledger import Ledger
from pyminuteman.controller.kernel.reconciler import Reconciler
from pyminuteman.controller.loop import NodeParts, NodeRunner
from pyminuteman.controller.options import Publish, ReconcilerOptions
from pyminuteman.daemon.heap import collect_daily
from pyminuteman.health.monitor import Monitor, Target
from pyminuteman.health.options import SourceHealthConfig
from pyminuteman.ipvs import IPVSTable
from pyminuteman.kv.entries import Log
from pyminuteman.kv.replica import Replica
from pyminuteman.kv.store import Changes, StoreLimits
from pyminuteman.kv.versions import Actor
from pyminuteman.kv.watches import Watches
from pyminuteman.membership.effects import MemberStatus
from pyminuteman.membership.members import Member
from pyminuteman.membership.records import Record
from pyminuteman.membership.remembered import Remembered
from pyminuteman.sources.base import SourceState
from pyminuteman.sources.push import PushSource
from pyminuteman.testing.fake_kernel import FakeKernel
from pyminuteman.testing.simulation.balancers import ReplicaReader
from pyminuteman.vips.desired import DesiredTable
from pyminuteman.vips.model import VIP, Backend, VIPKey, VIPName
from pyminuteman.vips.policy import Networks, Policy, Rule

PAGE = Path(__file__).with_name("changes.md")
MARKS = ("<!-- figures of changes -->", "<!-- /figures of changes -->")
SIZES = [1_000, 10_000, 100_000]
PER_HOST = 100
PER_VIP = 10
POLICY = Policy((Rule(vip_networks=Networks("11.0.0.0/8"), backend_networks=Networks("10.0.0.0/8")),))
CHECKS = SourceHealthConfig(interval_seconds=3600)


class Change(NamedTuple):
    """What one change cost, in milliseconds."""

    turn: float
    to_kernel: float
    all: float
    clock: float


class Turns(trio.abc.Instrument):
    """The longest turn of the loop: from one look at its sockets to the next."""

    def __init__(self) -> None:
        self.longest, self._began = 0.0, time.thread_time()

    def after_io_wait(self, _timeout: float) -> None:
        self._began = time.thread_time()

    def before_io_wait(self, _timeout: float) -> None:
        self.longest = max(self.longest, time.thread_time() - self._began)


class Kernel(FakeKernel):
    """Notes when it was last programmed."""

    programmed = (0.0, 0.0)

    def execute(self, *args: Any, **options: Any) -> Any:
        done = super().execute(*args, **options)
        self.programmed = time.process_time(), time.perf_counter()
        return done


@dataclass(frozen=True)
class PassingCheck:
    async def run(self) -> None:
        await trio.lowlevel.checkpoint()


class PassingMonitor(Monitor[CheckKey]):
    """Replaces every check by one that passes, because the backends' addresses are made up and must get no packet."""

    def watch(self, targets: Mapping[CheckKey, Target]) -> None:
        super().watch({key: Target(PassingCheck(), target.policy) for key, target in targets.items()})


class ClusterStore(ReplicaReader):
    """This node's replica, without a network: the others write to their logs here."""

    problem = ""

    def __init__(self, replica: Replica) -> None:
        super().__init__(replica)
        self.replica, self.limits = replica, replica.limits
        self._watches = Watches(replica.limits.watch_keys_max)

    def get(self, owner: NodeId, key: str) -> bytes | None:
        return self.get_all(key).get(owner)

    def metrics(self) -> dict[str, int | float]:
        return self.replica.metrics()

    async def wait_ready(self) -> None:
        await trio.lowlevel.checkpoint()

    async def change_own(self, changes: dict[str, bytes | None]) -> None:
        self.replica.change_own(changes)
        self.tell()
        await trio.lowlevel.checkpoint()

    def write(self, log: Log, changes: dict[str, bytes | None]) -> None:
        self.replica.owners.write(log, changes.items())
        self.tell()

    def tell(self) -> None:
        changed, self.replica.owners.changed = self.replica.owners.changed, set()
        self._watches.put(changed, ())

    @asynccontextmanager
    async def watch(self, prefix: str = "") -> AsyncIterator[AsyncIterator[Changes]]:
        with self._watches.watch(prefix) as watch:
            yield watch


class Cluster:
    """All that this node hears of, and the node."""

    def __init__(self, backends: int, directory: Path, *, publish: Publish = "own") -> None:
        self.publish = publish
        self.hosts = [f"10.0.{host >> 8}.{host & 255}" for host in range(1, backends // PER_HOST + 1)]
        self.ids = [NodeId(host.encode().ljust(16)) for host in self.hosts]
        limits = StoreLimits(own_keys_max=1_000_000)
        replica = Replica(Actor(self.ids[0], 1), limits=limits, rng=Random(1), wall_offset=0, alone_seconds=0)
        replica.start(0.0)
        replica.wake(10.0)
        self.store, self.kernel, self.source = ClusterStore(replica), Kernel(), PushSource()
        self.vips = list(SourceState.of(map(self.vip, range(backends // PER_VIP))).vips)
        self.here = [at for at, vip in enumerate(self.vips) if self.hosts[0] in {one.address for one in vip.backends}]
        by_host: dict[str, list[VIP]] = {}
        for vip in self.vips:
            for one in vip.backends:
                by_host.setdefault(one.address, []).append(vip)
        self.logs = {
            host: replica.owners.begin(node, 1, self.claims(host, by_host[host]).items())
            for host, node in zip(self.hosts[1:], self.ids[1:], strict=True)
            if publish == "own"
        }
        self.directory = directory

    def vip(self, number: int) -> VIP:
        place = f"11.{number >> 16}.{number >> 8 & 255}.{number & 255}"
        hosts = (self.hosts[(number * PER_VIP + each) % len(self.hosts)] for each in range(PER_VIP))
        return VIP(
            VIPKey.tcp(VIPName(f"/web{number}", "marathon") if number % 2 else place, 80),
            tuple(Backend(host, 1024 + number, agent=host) for host in hosts),
        )

    def claims(self, host: str, vips: Iterable[VIP]) -> dict[str, bytes]:
        """What the node of that host says of them."""
        node = str(self.ids[self.hosts.index(host)])
        return encode(
            claims_of("web", vips, node=node, own_addresses=[host], publish="own", vouch=True, standing=lambda _key: ())
        )

    def members(self) -> dict[NodeId, Member]:
        return self.known

    @asynccontextmanager
    async def node(self) -> AsyncIterator[NodeRunner]:
        """The node at work, once its kernel has everything."""
        records = [
            Record(id=node, epoch=1, version=1, name=host, endpoint=Endpoint(host, 61420))
            for node, host in zip(self.ids, self.hosts, strict=True)
        ]
        self.known = {record.id: Member(record, MemberStatus.ALIVE, 0.0) for record in records[1:]}
        events, nodes = EventLog(), list[NodeRunner]()
        runner = SourceRunner("web", self.source, events=events, changed=lambda: nodes[0].publish())  # noqa: PLW0108 - there is none yet
        desired = DesiredTable(own_addresses=frozenset(self.hosts[:1]))
        membership = SimpleNamespace(
            members=self.members,
            notifications=Silence,
            subscribe=lambda _topic: Silence(),
            active_view=(),
            me=records[0],
            reachable=self.known.keys(),
            remembered=Remembered(kept_seconds=0),
        )
        async with trio.open_nursery() as nursery:
            reconciler = Reconciler(
                "",
                open_table=lambda scope, drain: IPVSTable(scope=scope, drain=drain, backend=self.kernel),
                ledger=Ledger(self.directory / "ledger.json"),
                options=ReconcilerOptions(managed=("11.0.0.0/8",), drain_seconds=0),
                emit=events.emit,
            )
            parts = NodeParts(
                membership=cast(Any, membership),
                store=cast(Any, self.store),
                builder=DesiredStateBuilder(ClaimTable(), desired, POLICY),
                monitor=PassingMonitor(nursery, Random(1), concurrency=64),
                reconcilers={"": reconciler},
                events=events,
                prober=Prober(desired, make_check=lambda _probe: PassingCheck()),
                sources=Sources(
                    runners=[runner],
                    options={"web": PublishOptions(self.publish, vouch=True)},
                    policy=CHECKS,
                ),
            )
            nodes.append(NodeRunner(parts))
            nursery.start_soon(collect_daily)
            nursery.start_soon(nodes[0].run)
            self.source.push(self.vips)
            await nodes[0].ready.wait()
            yield nodes[0]
            nursery.cancel_scope.cancel()


class Silence:
    """Members of whom there is no news, or a topic on which nobody speaks."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        pass

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> None:
        await trio.sleep_forever()


def reweighed(vip: VIP, place: int, weight: int) -> VIP:
    backends = list(vip.backends)
    one = backends[place]
    backends[place] = Backend(one.address, one.port, weight, one.agent)
    return VIP(vip.key, tuple(backends), vip.settings)


async def quiet() -> None:
    """Return when the process does nothing any more."""
    still = 0
    while still < 3:
        before = time.process_time()
        await trio.sleep(0.02)
        still = still + 1 if time.process_time() - before < 0.001 else 0


def heard(cluster: Cluster, number: int) -> None:
    vip = cluster.vips[number * 7 % len(cluster.vips)]
    at = next(at for at, one in enumerate(vip.backends) if one.address in cluster.logs)
    host = vip.backends[at].address
    cluster.store.write(cluster.logs[host], dict(cluster.claims(host, [reweighed(vip, at, 2 + number)])))


def own(cluster: Cluster, number: int) -> None:
    at = cluster.here[number * 7 % len(cluster.here)]
    vip = cluster.vips[at]
    place = next(place for place, one in enumerate(vip.backends) if one.address == cluster.hosts[0])
    cluster.vips[at] = reweighed(vip, place, 2 + number)
    cluster.source.push(SourceState(tuple(cluster.vips)))


def checked(cluster: Cluster, number: int) -> None:
    one = next(one for one in cluster.vips[3].backends if one.address in cluster.logs)
    cluster.store.write(cluster.logs[one.address], {f"{UNHEALTHY}{one.key}": None if number % 2 else b"refused"})


def new(cluster: Cluster, number: int) -> None:
    """There and gone again."""
    host = cluster.hosts[1]
    vip = VIP(VIPKey.tcp("11.99.0.1", 80), (Backend(host, 9999, agent=host),))
    entries = cluster.claims(host, [vip])
    cluster.store.write(cluster.logs[host], dict.fromkeys(entries) if number % 2 else dict(entries))


KINDS: dict[str, Callable[[Cluster, int], None]] = {"heard": heard, "own": own, "checked": checked, "new": new}


async def measure(
    backends: int, publish: Publish, kinds: Iterable[str], changes: int, profile: cProfile.Profile | None
) -> dict[str, list[Change]]:
    with TemporaryDirectory() as directory:
        cluster = Cluster(backends, Path(directory), publish=publish)
        found: dict[str, list[Change]] = {kind: [] for kind in kinds}
        async with cluster.node():
            await quiet()
            assert sum(len(service.destinations) for service in cluster.kernel.services.values()) == backends
            for kind in kinds:
                for number in range(changes):
                    turns = Turns()
                    cluster.kernel.programmed = (0.0, 0.0)
                    trio.lowlevel.add_instrument(turns)
                    began = time.process_time(), time.perf_counter()
                    if profile is not None:
                        profile.enable()
                    KINDS[kind](cluster, number)
                    await quiet()
                    if profile is not None:
                        profile.disable()
                    trio.lowlevel.remove_instrument(turns)
                    programmed = cluster.kernel.programmed
                    assert programmed[0], f"{kind}: the kernel was not told"
                    spent = programmed[0] - began[0], time.process_time() - began[0], programmed[1] - began[1]
                    found[kind].append(Change(*(1000 * seconds for seconds in (turns.longest, *spent))))
        return found


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("sizes", nargs="*", type=int, default=SIZES, help="backends in the cluster")
    parser.add_argument("--changes", type=int, default=20, help="how many changes of each kind")
    parser.add_argument(
        "--publish",
        default="own",
        choices=["own", "all"],
        help="all: this node alone claims every backend, as with a file source",
    )
    parser.add_argument("--kinds", nargs="+", default=list(KINDS), choices=KINDS, help="which changes")
    parser.add_argument("--profile", action="store_true", help="show where the loop's time goes")
    parser.add_argument(
        "--save", action=argparse.BooleanOptionalAction, help="write the figures into changes.md; default: with default options"
    )
    options = parser.parse_args()
    save = options == parser.parse_args([]) if options.save is None else options.save
    gc.freeze()  # as the daemon does
    rows = []
    for size in options.sizes:
        profile = cProfile.Profile() if options.profile else None
        found = trio.run(measure, size, options.publish, options.kinds, options.changes, profile)
        for kind, changes in found.items():
            cells = (f"{median(column):.1f} ({max(column):.1f})" for column in zip(*changes, strict=True))
            rows.append([f"{size:,}, {kind}", *cells])
        if profile is not None:
            pstats.Stats(profile).sort_stats("tottime").print_stats(45)
    heading = [
        "backends, change",
        "longest turn of the loop, CPU ms",
        "event to kernel, CPU ms",
        "total, CPU ms",
        "event to kernel, elapsed ms",
    ]
    text = (
        f"{table(heading, rows)}\n\n"
        f"{measured_with(machine())}. Each cell is the median of {options.changes} changes, with the worst in brackets."
    )
    print(text)
    if save:
        fill(PAGE, *MARKS, text + "\n")


if __name__ == "__main__":
    main()
