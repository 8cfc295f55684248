"""No thread, signal or fork makes a table or its backend crash, hang or lie."""

import copy
import ctypes
import pickle
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from pyminuteman.ipvs import (
    Destination,
    DrainPolicy,
    IPVSTable,
    NetlinkBackend,
    Scope,
    Service,
    Snapshot,
    TableBackend,
    TableBusy,
)
from pyminuteman.testing import FakeKernel
from pyminuteman.testing.network_namespace import fresh_network_namespace
from tests.contracts.conftest import BOTH_KERNELS, KERNEL
from tests.support.descriptors import nothing_left_open
from tests.support.interruptions import (
    PATIENCE_SECONDS,
    at_every_point,
    hang_fails,
    in_another_thread,
    in_forked_child,
    interrupted_at,
    under_signals,
    working_threads,
)
from tests.support.puppet import PuppetKernel

WEB, MAIL = Service.tcp("11.0.0.1", 80), Service.tcp("11.0.0.1", 25)
A, B, C = (Destination(f"10.0.0.{number}", 8080) for number in (1, 2, 3))
OLD = {MAIL: (C,), WEB: (A, C)}
NEW = OLD | {WEB: (B, C)}
ELEVEN = Scope.networks("11.0.0.0/8")
CALLS: dict[str, Callable[[IPVSTable], object]] = {
    "converge": lambda table: table.converge(NEW),
    "converge_from_the_cache": lambda table: table.converge(NEW, audit=False),
    "plan_and_apply": lambda table: table.apply(table.plan(NEW)),
    "set_service": lambda table: table.set_service(WEB, NEW[WEB]),
    "remove_service": lambda table: table.remove_service(WEB),
    "set_destination": lambda table: table.set_destination(WEB, B),
    "remove_destination": lambda table: table.remove_destination(WEB, A),
    "add_services": lambda table: table.add_services([Service.udp("11.0.0.1", 53)]),
    "flush": lambda table: table.flush(),
    "statistics": lambda table: table.statistics(),
    "settings": lambda table: (table.set_timeouts(table.timeouts()), table.sync_daemons(), table.zero()),
}
Opener = Callable[[], TableBackend]


@pytest.fixture(params=["fake", "puppet", BOTH_KERNELS])
def open_backend(request: pytest.FixtureRequest) -> Iterator[Opener]:
    """Opens further backends for one kernel."""
    fake = FakeKernel()
    puppet = PuppetKernel(fake)
    yield {"fake": lambda: fake, "puppet": puppet.backend, "kernel": NetlinkBackend}[request.param]
    puppet.close()


def step_for(open_backend: Opener) -> int:
    """The guests are slow, and share the Python code with the puppet."""
    return 29 if open_backend is NetlinkBackend else 5


def opened(open_backend: Opener, drain: DrainPolicy | None = None) -> IPVSTable:
    """A table that has OLD, and knows that it has."""
    table = IPVSTable(scope=ELEVEN, backend=open_backend(), drain=drain)
    converge_fully(table, OLD)
    table.converge(OLD)
    return table


def converge_fully(table: IPVSTable, desired: dict[Service, tuple[Destination, ...]]) -> None:
    while table.converge(desired, audit=False).draining:
        pass


def assert_still_works(table: IPVSTable, desired: dict[Service, tuple[Destination, ...]]) -> None:
    converge_fully(table, desired)  # from the cache, which is what an interrupt could falsify
    assert table.snapshot() == Snapshot.of(desired)


@pytest.mark.parametrize(
    ("name", "drain"),
    [*((name, None) for name in CALLS), ("converge", DrainPolicy()), ("remove_destination", DrainPolicy())],
    ids=lambda value: "draining" if isinstance(value, DrainPolicy) else value,
)
def test_after_ctrl_c_at_any_point_the_next_call_is_right(open_backend: Opener, name: str, drain: DrainPolicy | None) -> None:
    def attempt(point: int) -> bool:
        with opened(open_backend, drain) as table:
            was_reached = interrupted_at(point, partial(CALLS[name], table))
            in_another_thread(partial(assert_still_works, table, OLD if point % 3 == 0 else NEW))
        return was_reached

    at_every_point(attempt, step=step_for(open_backend))


def test_no_point_of_a_converge_falsifies_the_cache() -> None:
    def attempt(point: int) -> bool:
        with opened(FakeKernel) as table:
            was_reached = interrupted_at(point, partial(table.converge, NEW))
            in_another_thread(partial(assert_still_works, table, NEW))
        return was_reached

    at_every_point(attempt)


@pytest.mark.parametrize("name", ["converge", "statistics", "set_destination"])
def test_a_signal_handler_may_close_or_call_at_any_point(open_backend: Opener, name: str) -> None:
    with opened(open_backend) as table:
        expected = CALLS[name](table)

    def attempt(point: int) -> bool:
        table, results = opened(open_backend), []

        def handler() -> None:
            with suppress(TableBusy):
                assert MAIL in table.snapshot()
            table.close()

        def call() -> None:
            try:
                results.append(CALLS[name](table))
            except ValueError as error:
                assert "closed" in str(error)  # noqa: PT017 - only the earliest points raise

        was_reached = interrupted_at(point, call, handler)
        for result in results:
            assert result == expected if name == "statistics" else result.plan == expected.plan
        if was_reached:
            with pytest.raises(ValueError, match="closed"):
                table.snapshot()
        table.close()
        return was_reached

    at_every_point(attempt, step=step_for(open_backend))


def test_ctrl_c_at_any_point_of_closing_frees_nothing_twice(open_backend: Opener) -> None:
    def attempt(point: int) -> bool:
        table = opened(open_backend)
        was_reached = interrupted_at(point, table.close)
        with suppress(ValueError):  # it may count as closed
            in_another_thread(partial(assert_still_works, table, NEW))
        in_another_thread(table.close)
        return was_reached

    at_every_point(attempt)


@pytest.mark.kernel
@pytest.mark.only_ipvs
@pytest.mark.second_kernel
@pytest.mark.filterwarnings("ignore::ResourceWarning")  # the program never gets the table, and so cannot close it
def test_ctrl_c_at_any_point_of_opening_leaves_no_descriptor() -> None:
    with nothing_left_open():
        at_every_point(lambda point: interrupted_at(point, lambda: IPVSTable(scope=ELEVEN).close()))


@pytest.mark.parametrize("shares", ["table", "backend"])
def test_threads_take_turns_while_real_signals_arrive(open_backend: Opener, shares: str) -> None:
    backend = open_backend()
    shared = IPVSTable(scope=ELEVEN, backend=backend)

    def writer(port: int) -> Callable[[], None]:
        table = shared if shares == "table" else IPVSTable(scope=ELEVEN, backend=backend)
        service, weights = Service.tcp("11.0.0.2", port), iter(range(1, 10**9))

        def write() -> None:
            rows = (replace(A, weight=next(weights)), B)
            table.set_service(service, rows)
            assert table[service] == rows

        return write

    with shared, working_threads(writer(1), writer(2), shared.statistics):
        write = writer(3)
        under_signals(write, count=40, after_each=write)


def test_a_real_signal_closes_the_table_under_its_threads(open_backend: Opener) -> None:
    def read(table: IPVSTable) -> None:
        try:
            assert table[WEB] == OLD[WEB]
        except ValueError as error:
            assert "closed" in str(error)  # noqa: PT017 - only calls after the signal raise

    for seed in range(20):
        with opened(open_backend) as table, working_threads(partial(read, table), partial(read, table)):
            under_signals(partial(read, table), count=1, handler=table.close, seed=seed)


def test_closing_waits_for_the_call_of_another_thread(open_backend: Opener) -> None:
    table, has_begun, order = opened(open_backend), threading.Event(), []

    def progress(*_: int) -> None:
        has_begun.set()
        threading.Event().wait(0.05)
        order.append("applied")

    with working_threads(partial(table.converge, NEW, progress=progress), repeat=False):
        assert has_begun.wait(PATIENCE_SECONDS)
        table.close()
        order.append("closed")
    assert order == ["applied", "closed"]


def test_a_callback_gets_table_busy_and_so_does_a_thread_that_it_waits_for(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pyminuteman.ipvs.turns.WAIT_SECONDS", 0.01)
    table = opened(FakeKernel)

    def progress(*_: int) -> None:
        with pytest.raises(TableBusy, match="a callback or a signal handler"):
            table.snapshot()
        with pytest.raises(TableBusy, match="its callback may wait"):
            in_another_thread(table.snapshot)

    with hang_fails():
        assert table.converge(NEW, progress=progress).plan
    assert_still_works(table, OLD)


def test_a_generator_of_services_may_read_the_table() -> None:
    table, dns = opened(FakeKernel), Service.udp("11.0.0.1", 53)
    assert not table.add_services(service for service in (WEB, dns) if service not in table).errors
    assert dns in table


def test_a_copy_shares_the_table_or_says_why_there_is_none() -> None:
    puppet = PuppetKernel()
    backend = puppet.backend()
    with opened(lambda: backend) as table:
        assert_still_works(copy.copy(table), NEW)
        for attempt in (partial(copy.copy, backend), partial(copy.deepcopy, table), partial(pickle.dumps, table)):
            with pytest.raises(TypeError, match="cannot be copied or pickled: open another"):
                attempt()
    puppet.close()


@pytest.mark.parametrize("open_backend", ["fake", BOTH_KERNELS], indirect=True)
def test_children_that_are_forked_during_calls_have_their_own_socket(open_backend: Opener) -> None:
    def read() -> None:
        assert table[WEB] == OLD[WEB]

    def work() -> None:
        for _ in range(20):
            read()
        table.close()

    with opened(open_backend) as table, working_threads(read):
        for _ in range(5):
            in_forked_child(work)


@pytest.mark.parametrize("open_backend", [KERNEL], indirect=True)
def test_a_child_that_was_forked_without_pythons_hooks_has_its_own_socket(open_backend: Opener) -> None:
    def sockets() -> set[int]:
        return {path.stat().st_ino for path in Path("/proc/self/fd").iterdir() if path.is_socket()}

    def work() -> None:
        assert table[WEB] == OLD[WEB]
        assert sockets() - inherited

    with opened(open_backend) as table:
        inherited = sockets()
        in_forked_child(work, ctypes.PyDLL(None).fork)


@pytest.mark.parametrize("open_backend", [KERNEL], indirect=True)
def test_a_child_in_another_namespace_still_changes_the_table_that_was_opened(open_backend: Opener) -> None:
    def work() -> None:
        fresh_network_namespace()
        with NetlinkBackend() as here:
            table.converge(NEW)
            assert not here.read()

    with opened(open_backend) as table:
        in_forked_child(work)
        assert table.snapshot() == Snapshot.of(NEW)
