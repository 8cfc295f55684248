"""Packing only what is new comes to the same as packing everything."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyminuteman.ipvs import (
    Destination,
    InvalidDestinationError,
    InvalidServiceError,
    OutsideScope,
    Scope,
    Service,
    ServiceKey,
    Snapshot,
)
from pyminuteman.ipvs.desired import Packer
from pyminuteman.ipvs.plan import differing
from pyminuteman.ipvs.snapshot import pack_table
from tests.support.strategies import tables

WEB, DNS = Service.tcp("11.0.0.1", 80), Service.udp("11.0.0.1", 53)
FOREIGN = Service.tcp("12.0.0.1", 80)
A, B = Destination("10.0.0.1", 80), Destination("10.0.0.2", 80)
EVERYTHING = Scope.everything()


@pytest.fixture
def packer() -> Packer:
    return Packer(EVERYTHING, pack_table)


@given(states=st.lists(tables(), min_size=2, max_size=4), data=st.data())
def test_incremental_packing_equals_full_packing(states: list[dict], data: st.DataObject) -> None:
    packer = Packer(EVERYTHING, pack_table)
    desired: dict = {}
    current = Snapshot()
    for state in states:
        frozen = {service: data.draw(st.sampled_from([tuple, list]))(rows) for service, rows in state.items()}
        # Some services stay as they are, some are new, some may have gone.
        desired = {**{service: rows for service, rows in desired.items() if data.draw(st.booleans())}, **frozen}
        desired = {service.key: (service, rows) for service, rows in desired.items()}
        desired = dict(desired.values())
        wanted = packer.pack(desired)
        assert wanted == Snapshot.of(desired)
        cached = packer.cached_changes(current, wanted)
        if cached is not None:
            for known, seen in zip(cached, differing(current, wanted, EVERYTHING), strict=True):
                assert known.restricted(seen.entries) == seen
                assert (current if known is cached[0] else wanted).restricted(known.entries) == known
        current = wanted.seen_with(current.features)


def test_the_packer_reports_the_changed_services(packer: Packer) -> None:
    rows = (A, B)
    before = packer.pack({WEB: rows, DNS: (A,)})
    after = packer.pack({WEB: rows, DNS: (B,)})
    assert packer.cached_changes(before, after) == (Snapshot.of({DNS: [A]}), Snapshot.of({DNS: [B]}))
    assert packer.cached_changes(Snapshot.of({WEB: rows, DNS: (A,)}), after) is None  # equal, but not cached
    assert packer.cached_changes(before, Snapshot()) is None
    assert packer.cached_changes(after, packer.pack({WEB: rows})) is None  # removals are not cached


def test_a_snapshot_is_packed_already(packer: Packer) -> None:
    table = Snapshot.of({WEB: (A, B)})
    assert packer.pack(table) is packer.pack_some(table) is table


def test_a_list_is_packed_each_time_for_it_may_have_changed(packer: Packer) -> None:
    rows = [A]
    packer.pack({WEB: rows})
    rows.append(B)
    assert packer.pack({WEB: rows}) == Snapshot.of({WEB: [A, B]})


def test_unchanged_input_returns_the_cached_table(packer: Packer) -> None:
    rows = (A, B)
    assert packer.pack({WEB: rows}) is packer.pack({WEB: rows})


def test_a_duplicate_key_is_refused_whichever_service_is_new(packer: Packer) -> None:
    rows = (A,)
    packer.pack({WEB: rows})
    with pytest.raises(InvalidServiceError, match=r"tcp 11\.0\.0\.1:80 is described twice"):
        packer.pack({WEB: rows, Service.tcp("11.0.0.1", 80, scheduler="rr"): (B,)})
    assert packer.pack({WEB: rows}) == Snapshot.of({WEB: rows})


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
    packer = Packer(Scope.networks("11.0.0.0/8"), pack_table)
    for _ in range(2):
        packer.pack({WEB: [A]})
        with pytest.raises(error):
            packer.pack(wrong)
