"""Others change the table behind our back, or we die in the middle: in the end it is as desired all the same."""

# ruff: noqa: S311 - dice that a seed replays
import os
import random
import signal
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from errno import ENOENT
from pathlib import Path

import pytest

from pyminuteman.ipvs import (
    AddDestination,
    ApplyError,
    Destination,
    IPVSTable,
    NetlinkBackend,
    NoSuchScheduler,
    NotConverged,
    Plan,
    RemoveDestination,
    Scope,
    Service,
    Snapshot,
    SnapshotUnstable,
    Timeouts,
)
from pyminuteman.ipvs.plan import select
from pyminuteman.testing.network_namespace import fresh_network_namespace
from tests.support.containment import require_own_modules
from tests.support.kernel import ipvsadm, meddle
from tests.support.waiting import PATIENCE_SECONDS, until

pytestmark = pytest.mark.kernel

OURS = Scope.networks("11.0.0.0/8")
FOREIGN = "-A -t 12.0.0.1:80 -s rr\n-a -t 12.0.0.1:80 -r 10.9.9.9:80 -m -w 1\n-A -f 7 -s lc\n"


def desired_by(dice: random.Random) -> dict[Service, tuple[Destination, ...]]:
    """A few of a few services, each with a few of a few destinations."""
    return {
        Service.tcp(f"11.0.0.{n}", 80, scheduler=dice.choice(["rr", "wlc", "sh"])): tuple(
            Destination(f"10.0.0.{m}", 8080, dice.randrange(4)) for m in range(1, 8) if dice.random() < 0.6
        )
        for n in range(1, 6)
        if dice.random() < 0.7
    }


def mischief(dice: random.Random, count: int) -> str:
    """Lines for ipvsadm -R: half of them cannot be carried out, and are complained about."""
    lines = []
    for _ in range(count):
        service = f"-t 11.0.0.{dice.randrange(1, 6)}:80"
        row = f"{service} -r 10.0.0.{dice.randrange(1, 8)}:8080"
        lines.append(
            dice.choice(
                [
                    f"-A {service} -s lc",
                    f"-E {service} -s mh -b mh-port",
                    f"-D {service}",
                    f"-a {row} -m -w 9",
                    f"-e {row} -m -w {dice.randrange(9)}",
                    f"-d {row}",
                ]
            )
        )
    return "\n".join(lines) + "\n"


def goes_on(began: float, seconds: float, *, has_result: bool) -> bool:
    """Whether a race goes on: for that many seconds, and longer if a busy machine has left it without a result."""
    return time.perf_counter() < began + (seconds if has_result else PATIENCE_SECONDS)


def in_scope(table: IPVSTable) -> Snapshot:
    snapshot = table.snapshot()
    return snapshot.restricted([service.key.packed for service in snapshot if service.key in OURS])


@pytest.mark.parametrize("seed", range(4))
def test_the_table_converges_despite_external_changes_between_calls(seed: int) -> None:
    dice = random.Random(seed)
    ipvsadm("-R", stdin=FOREIGN)
    with IPVSTable(scope=OURS) as table:
        for _ in range(12):
            meddle(mischief(dice, 12))
            desired = desired_by(dice)
            assert not table.converge(desired).errors, seed
            assert in_scope(table) == table.pack(desired), seed
            assert not table.plan(desired), seed
        table.flush()
        assert ipvsadm("-Sn") == FOREIGN


@pytest.mark.parametrize("seed", range(2))
def test_the_table_converges_despite_concurrent_external_changes(seed: int) -> None:
    """As long as they stop some time: the first call after that makes it right."""
    dice = random.Random(seed)
    over = threading.Event()
    ipvsadm("-R", stdin=FOREIGN)

    def opponent(theirs: random.Random) -> None:
        while not over.is_set():
            meddle(mischief(theirs, 40))

    thread = threading.Thread(target=opponent, args=(random.Random(seed + 1000),))
    thread.start()
    beaten = calls = 0
    try:
        with IPVSTable(scope=OURS) as table:
            began = time.perf_counter()
            while goes_on(began, 2.5, has_result=beaten < calls):
                calls += 1
                try:
                    table.converge(desired_by(dice))
                except NotConverged:  # an ApplyError, which says that trying again is no use, would be wrong
                    beaten += 1
    finally:
        over.set()
        thread.join()
    assert beaten < calls, seed
    with IPVSTable(scope=OURS) as table:
        desired = desired_by(dice)
        table.converge(desired)
        assert in_scope(table) == table.pack(desired), seed
        table.flush()
    assert ipvsadm("-Sn") == FOREIGN


def large(generation: int) -> dict[Service, tuple[Destination, ...]]:
    return {
        Service.tcp(f"11.0.{n}.1", 80, scheduler="rr"): tuple(
            Destination(f"10.0.{n}.{m}", 80, generation + 1) for m in range(1, 41) if (m + generation) % 3
        )
        for n in range(1, 101)
        if (n + generation) % 5
    }


def test_killed_in_the_middle_the_next_call_finishes() -> None:
    """After a share of the plan that the seed says; the kernel finishes a datagram that it got, so no finer cut is possible."""
    for seed in range(10):
        dice = random.Random(seed)
        fresh_network_namespace()
        with IPVSTable(scope=OURS) as table:
            table.converge(large(seed))
            child = os.fork()
            if child == 0:
                die_half_way(large(seed + 1), dice)
            _, status = os.waitpid(child, 0)
            assert os.WTERMSIG(status) == signal.SIGKILL, seed
            assert table.snapshot() not in (Snapshot.of(large(seed)), Snapshot.of(large(seed + 1))), seed
            assert not table.converge(large(seed + 1)).errors, seed
            assert table.snapshot() == Snapshot.of(large(seed + 1)), seed


def die_half_way(desired: dict[Service, tuple[Destination, ...]], dice: random.Random) -> None:
    """Converge, and be killed with part of the plan carried out."""
    try:
        backend = NetlinkBackend()
        whole = backend.execute

        def part(plan: Plan, *, stop_on_error: bool = False) -> dict[int, tuple[int, str]]:
            whole(select(plan, range(dice.randrange(1, len(plan)))), stop_on_error=stop_on_error)
            os.kill(os.getpid(), signal.SIGKILL)
            return {}

        backend.execute = part  # type: ignore[method-assign]
        IPVSTable(scope=OURS, backend=backend).converge(desired)
    finally:
        os._exit(0)


@pytest.mark.parametrize("count", [20, 300, 4000])
def test_desired_rows_survive_concurrent_changes_to_their_service(count: int) -> None:
    """With a writer of its own process, some hundred rows a second."""
    web = Service.tcp("11.0.0.1", 80, scheduler="rr")
    ours = tuple(Destination(f"10.0.{n // 250}.{n % 250 + 1}", 8080) for n in range(count))
    with IPVSTable(scope=OURS) as table:
        table.converge({web: ours})
        child = os.fork()
        if child == 0:
            add_and_remove(web)
        try:
            calls = theirs = 0
            began = time.perf_counter()
            while goes_on(began, 3, has_result=theirs > 0):
                try:
                    plan = table.converge({web: ours}).plan
                except SnapshotUnstable:
                    continue
                except NotConverged as error:
                    plan = error.report.plan
                removed = {operation.destination for operation in plan if isinstance(operation, RemoveDestination)}
                assert removed.isdisjoint(ours)
                calls += 1
                theirs += len(removed)
        finally:
            os.kill(child, signal.SIGKILL)
            os.waitpid(child, 0)
        assert calls
        assert theirs
        table.converge({web: ours})
        assert table.snapshot() == Snapshot.of({web: ours})


def add_and_remove(service: Service) -> None:
    """Until killed."""
    try:
        theirs = [Destination("10.200.0.1", port) for port in range(1, 61)]
        steps = [Plan.of([kind(service, row)]) for kind in (AddDestination, RemoveDestination) for row in theirs]
        backend = NetlinkBackend()
        while True:
            for step in steps:
                backend.execute(step)
                time.sleep(0.001)
    finally:
        os._exit(1)


def modules() -> list[str]:
    """Those of IPVS that are loaded, in an order in which they can be unloaded."""
    loaded = [line.split()[0] for line in Path("/proc/modules").read_text().splitlines()]
    return [name for name in loaded if name.startswith(("ip_vs", "xt_ipvs"))]


def elsewhere() -> list[str]:
    """Processes that live in other network namespaces, whose services and rules hold modules."""
    here, found = Path("/proc/self/ns/net").stat().st_ino, []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if (process / "ns/net").stat().st_ino != here:
                found.append(f"{process.name} {(process / 'comm').read_text().strip()}")
    return found


def unload() -> None:
    """Wait while the kernel takes apart the namespaces of the tests before: their services hold the modules."""

    def are_gone() -> bool:
        found = modules()
        return not found or not subprocess.run(["rmmod", *found], capture_output=True, check=False).returncode

    until(are_gone, lambda: f"{modules()} are held by {elsewhere()}", 2 * PATIENCE_SECONDS)


@pytest.fixture
def removable() -> Iterator[None]:
    """All modules of IPVS are there again afterwards."""
    require_own_modules()
    found = modules()
    if "ip_vs" not in found:
        pytest.skip("IPVS is built into this kernel: it cannot be unloaded")
    yield
    subprocess.run(["modprobe", "-a", *found], check=True)


@pytest.mark.kernel(fresh=True)  # namespaces of other tests, and what is in flight there, hold modules for minutes
@pytest.mark.usefixtures("removable")
def test_the_module_may_be_unloaded_and_loaded_again() -> None:
    web = Service.tcp("11.0.0.1", 80, scheduler="rr")
    odd = Service.tcp("11.0.0.1", 81, scheduler="nonesuch")
    row = Destination("10.0.0.1", 80)
    with IPVSTable(scope=OURS) as table:
        steps = [
            lambda: table.converge({web: [row]}),
            lambda: table.converge({web: [row]}, audit=False),
            table.timeouts,
            lambda: table.set_timeouts(Timeouts(901, 0, 0)),
            table.sync_daemons,
            table.statistics,
            table.zero,
        ]
        for step in steps:
            table.converge({web: [row]})
            table.flush()
            unload()
            step()
        with pytest.raises(ApplyError) as caught:
            table.converge({web: [row], odd: [row]})
        (failure, _) = caught.value.report.failed
        assert isinstance(failure, NoSuchScheduler)
        assert failure.errno == ENOENT
        assert table.snapshot() == Snapshot.of({web: [row]})
