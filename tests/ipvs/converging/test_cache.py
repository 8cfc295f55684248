"""Packing and comparing only what is new comes to the same as doing so for everything."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyminuteman.ipvs import (
    Destination,
    InvalidDestinationError,
    InvalidServiceError,
    IPVSTable,
    OutsideScope,
    Plan,
    Scope,
    Service,
    ServiceKey,
    Snapshot,
)
from pyminuteman.ipvs.converging.cache import TableCache
from pyminuteman.ipvs.planning.step import Step
from pyminuteman.testing.fake_kernel import FakeKernel
from tests.support.strategies import tables

WEB, DNS = Service.tcp("11.0.0.1", 80), Service.udp("11.0.0.1", 53)
FOREIGN = Service.tcp("12.0.0.1", 80)
A, B = Destination("10.0.0.1", 80), Destination("10.0.0.2", 80)
EVERYTHING = Scope.everything()


@pytest.fixture
def cache() -> TableCache:
    return TableCache(FakeKernel(), EVERYTHING)


@given(states=st.lists(tables(), min_size=2, max_size=4), data=st.data())
def test_incremental_packing_equals_full_packing(states: list[dict], data: st.DataObject) -> None:
    cache = TableCache(FakeKernel(), EVERYTHING)
    desired: dict = {}
    current = cache.read()
    for state in states:
        frozen = {service: data.draw(st.sampled_from([tuple, list]))(rows) for service, rows in state.items()}
        # Some services stay as they are, some are new, some may have gone.
        desired = {**{service: rows for service, rows in desired.items() if data.draw(st.booleans())}, **frozen}
        desired = {service.key: (service, rows) for service, rows in desired.items()}
        desired = dict(desired.values())
        wanted = cache.pack(desired)
        assert wanted == Snapshot.of(desired)
        before, after = cache.differing(wanted, None)
        untouched = current.restricted(current.entries.keys() - before.entries.keys())
        assert current.restricted(before.entries) == before
        assert {**untouched.entries, **after.entries} == wanted.entries
        cache.note_applied(current, wanted, Step(Plan(), before, after, ()), is_whole=True)
        current = wanted


def test_only_repacked_services_are_compared(cache: TableCache, monkeypatch: pytest.MonkeyPatch) -> None:
    rows = (A, B)
    first = cache.pack({WEB: rows, DNS: (A,)})
    cache.note_applied(Snapshot(), first, Step(Plan(), Snapshot(), first, ()), is_whole=True)
    monkeypatch.delattr("pyminuteman.ipvs.converging.cache.differing")
    desired = {WEB: rows, DNS: (B,)}
    cache.pack(desired)  # a node packs once to judge its losses, and again to converge
    assert cache.differing(cache.pack(desired), None) == (Snapshot.of({DNS: [A]}), Snapshot.of({DNS: [B]}))


@pytest.mark.parametrize("scope", [EVERYTHING, Scope.networks("11.0.0.0/8")])
def test_converging_is_right_after_any_series_of_calls(scope: Scope) -> None:
    random, kernel = Random(1), FakeKernel()  # noqa: S311 - a seeded series
    table, other_writer = IPVSTable(scope=scope, backend=kernel), IPVSTable(scope=scope, backend=kernel)
    desired: dict = {}
    for _ in range(3000):
        service = Service.tcp("11.0.0.1", random.randint(1, 4))
        rows = tuple(random.sample([A, B], random.randint(0, 2)))
        match random.randrange(14):
            case 0 | 1 | 2:
                desired[service] = rows
                table.pack(desired)
            case 3:
                desired.pop(service, None)
            case 4:
                table.set_service(service, rows)
            case 5:
                table.add_services([service])
            case 6:
                table.converge(Snapshot.of({service: rows}), audit=False)
            case 7:
                table.apply(table.plan({**desired, service: rows}))
            case 8:
                other_writer.set_service(service, rows)
                table.snapshot()
            case 9:
                other_writer.remove_service(service)
                table.remove_service(service)
            case _:
                assert table.converge(desired, audit=False).attempts == 1
                assert kernel.read() == table.snapshot(audit=False) == Snapshot.of(desired)


def test_a_snapshot_is_packed_already(cache: TableCache) -> None:
    table = Snapshot.of({WEB: (A, B)})
    assert cache.pack(table) is cache.pack(table, is_whole=False) is table


def test_the_cached_table_does_not_differ_from_itself(cache: TableCache) -> None:
    cache.note_added(Snapshot(), Snapshot.of({WEB: (A,)}))
    assert cache.differing(cache.read(audit=False), None) == (Snapshot(), Snapshot())


def test_a_list_is_packed_each_time_for_it_may_have_changed(cache: TableCache) -> None:
    rows = [A]
    cache.pack({WEB: rows})
    rows.append(B)
    assert cache.pack({WEB: rows}) == Snapshot.of({WEB: [A, B]})


def test_unchanged_input_returns_the_cached_table(cache: TableCache) -> None:
    rows = (A, B)
    assert cache.pack({WEB: rows}) is cache.pack({WEB: rows})


def test_a_duplicate_key_is_refused_whichever_service_is_new(cache: TableCache) -> None:
    rows = (A,)
    cache.pack({WEB: rows})
    with pytest.raises(InvalidServiceError, match=r"tcp 11\.0\.0\.1:80 is described twice"):
        cache.pack({WEB: rows, Service.tcp("11.0.0.1", 80, scheduler="rr"): (B,)})
    assert cache.pack({WEB: rows}) == Snapshot.of({WEB: rows})


@pytest.mark.parametrize(
    ("wrong", "error"),
    [
        ({WEB: None}, InvalidDestinationError),
        ({WEB: (A,), "web": (A,)}, InvalidServiceError),
        ({WEB: (A,), ServiceKey.tcp("11.0.0.1", 81): (A,)}, InvalidServiceError),
        ({WEB: (A,), FOREIGN: ()}, OutsideScope),
        (Snapshot.of({FOREIGN: ()}), OutsideScope),
    ],
)
def test_invalid_input_is_refused_on_every_call(wrong: dict, error: type[Exception]) -> None:
    cache = TableCache(FakeKernel(), Scope.networks("11.0.0.0/8"))
    for _ in range(2):
        cache.pack({WEB: [A]})
        with pytest.raises(error):
            cache.pack(wrong)
