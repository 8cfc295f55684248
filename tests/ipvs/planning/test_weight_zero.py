"""Weight 0 under schedulers that hash: what the kernel is given, and in which order."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyminuteman.ipvs import Destination, DrainPolicy, IPVSTable, Scope, Service, ServiceFlags, Snapshot
from pyminuteman.testing.fake_kernel import SCHEDULERS, FakeKernel
from tests.support.strategies import tables
from tests.support.vip_tables import as_vip

A, B, C = (Destination(f"10.0.0.{n}", 80) for n in (1, 2, 3))
A0, B0 = (Destination(row.address, row.port, 0) for row in (A, B))
PORT, FALLBACK = ServiceFlags.MH_PORT, ServiceFlags.MH_FALLBACK


def web(scheduler: str = "mh", flags: ServiceFlags = PORT) -> Service:
    return Service.tcp("11.0.0.1", 80, scheduler=scheduler, flags=flags)


class Watched(FakeKernel):
    """Notes what clients would have found after each operation."""

    refused = False

    def carry_out(self, *args: bytes) -> int:  # type: ignore[override]
        errno = super().carry_out(*args)  # type: ignore[arg-type]
        for service, rows in self.read().items():
            weights = [row.weight for row in rows]
            hashes = service.scheduler == "dh" or (service.scheduler in {"mh", "sh"} and not service.flags & FALLBACK)
            self.refused |= hashes and 0 in weights and any(weights)
        return errno


@pytest.fixture
def kernel() -> Watched:
    return Watched()


@pytest.fixture
def table(kernel: Watched) -> IPVSTable:
    return IPVSTable(scope=Scope.everything(), backend=kernel)


@pytest.mark.parametrize("scheduler", ["mh", "sh"])
def test_the_fallback_flag_is_there_as_long_as_a_row_has_weight_0(table: IPVSTable, kernel: Watched, scheduler: str) -> None:
    service = web(scheduler)
    fallen = web(scheduler, PORT | FALLBACK)
    table.converge(as_vip(service, (A, B)))
    assert kernel.read() == Snapshot.of({service: (A, B)})
    table.converge(as_vip(service, (A0, B)))
    assert kernel.read() == Snapshot.of({fallen: (A0, B)})
    table.converge(as_vip(service, (A, B)))
    assert kernel.read() == Snapshot.of({service: (A, B)})
    assert not kernel.refused


def test_a_flag_that_is_desired_stays(table: IPVSTable, kernel: Watched) -> None:
    service = web("sh", FALLBACK)
    for rows in [(A, B), (A0, B), (A, B)]:
        table.converge(as_vip(service, rows))
        assert kernel.read() == Snapshot.of({service: rows})


def test_dh_has_no_row_of_weight_0_beside_one_that_takes_connections(table: IPVSTable, kernel: Watched) -> None:
    service = web("dh", ServiceFlags.NONE)
    for rows, held in [((A, B), (A, B)), ((A0, B), (B,)), ((A0, B0), (A0, B0)), ((A, B0), (A,)), ((A, B), (A, B))]:
        table.converge(as_vip(service, rows))
        assert kernel.read() == Snapshot.of({service: held})
        assert not table.plan(as_vip(service, rows))


@pytest.mark.parametrize("scheduler", [*sorted(SCHEDULERS - {"mh", "sh", "dh"}), "mine"])
def test_other_schedulers_get_what_is_desired(scheduler: str) -> None:
    kernel = Watched(schedulers=[scheduler])
    IPVSTable(scope=Scope.everything(), backend=kernel).converge(as_vip(web(scheduler), (A0, B)))
    assert kernel.read() == Snapshot.of({web(scheduler): (A0, B)})


@pytest.mark.parametrize("drain", [None, DrainPolicy(60)])
@pytest.mark.parametrize("scheduler", ["mh", "sh", "dh"])
def test_a_stated_table_is_written_exactly(scheduler: str, drain: DrainPolicy | None) -> None:
    stated = {web(scheduler): (A0, B)}
    for desired in (stated, Snapshot.of(stated)):
        kernel = FakeKernel()
        table = IPVSTable(scope=Scope.everything(), backend=kernel, drain=drain)
        table.converge(desired)
        assert kernel.read() == Snapshot.of(stated)
        assert not table.set_service(web(scheduler), (A0, B)).plan


@pytest.mark.parametrize("scheduler", ["mh", "sh"])
def test_a_draining_hash_service_gets_the_fallback_flag(kernel: Watched, scheduler: str) -> None:
    table = IPVSTable(scope=Scope.everything(), backend=kernel, drain=DrainPolicy(60))
    table.converge({web(scheduler): (A, B)})
    kernel.connect(web().key, A, 1)
    assert len(table.converge({web(scheduler): (B,)}).draining) == 1
    assert kernel.read() == Snapshot.of({web(scheduler, PORT | FALLBACK): (A0, B)})
    kernel.connect(web().key, A, 0)
    assert not table.converge({web(scheduler): (B,)}).draining
    assert kernel.read() == Snapshot.of({web(scheduler): (B,)})
    assert not kernel.refused


def test_dh_drains_only_where_nobody_else_takes_connections(kernel: Watched) -> None:
    service = web("dh", ServiceFlags.NONE)
    table = IPVSTable(scope=Scope.everything(), backend=kernel, drain=DrainPolicy(60))
    table.converge({service: (A, B)})
    for row in (A, B):
        kernel.connect(service.key, row, 1)
    assert not table.converge({service: (B,)}).draining
    assert kernel.read() == Snapshot.of({service: (B,)})
    assert len(table.converge({}).draining) == 1
    assert kernel.read() == Snapshot.of({service: (B0,)})


def test_a_new_reader_of_an_unchanged_table_writes_nothing(kernel: Watched) -> None:
    for scheduler in ("mh", "sh", "dh"):
        for drain in (None, DrainPolicy(60)):
            IPVSTable(scope=Scope.everything(), backend=kernel, drain=drain).converge(as_vip(web(scheduler), (A0, B, C)))
            before = kernel.operations
            IPVSTable(scope=Scope.everything(), backend=kernel, drain=drain).converge(as_vip(web(scheduler), (A0, B, C)))
            assert kernel.operations == before


rows = st.tuples(*(st.none() | st.integers(0, 2) for _ in range(3))).map(
    lambda weights: tuple(Destination(f"10.0.0.{n}", 80, weight) for n, weight in enumerate(weights, 1) if weight is not None)
)
services = st.builds(web, st.sampled_from(["mh", "sh", "dh", "rr"]), st.sampled_from([ServiceFlags.NONE, PORT, FALLBACK]))


@given(steps=st.lists(st.tuples(services, rows), min_size=2, max_size=5), drains=st.booleans())
def test_no_client_is_refused_midway_through_a_plan(steps: list, drains: bool) -> None:
    kernel = Watched()
    table = IPVSTable(scope=Scope.everything(), backend=kernel, drain=DrainPolicy(60) if drains else None)
    served = False
    for service, wanted in steps:
        served, before = any(row.weight for row in wanted), served
        kernel.refused = False
        table.converge(as_vip(service, wanted))
        assert not (kernel.refused and served and before)


@given(desired=tables())
def test_packing_changes_nothing(desired: dict) -> None:
    assert IPVSTable(scope=Scope.everything(), backend=FakeKernel()).pack(desired) == Snapshot.of(desired)
