"""Snapshots, and packing what is desired."""

import sys

import pytest
from hypothesis import given

from pyminuteman.ipvs import Destination, ForwardingMethod, Service, Snapshot
from pyminuteman.ipvs.records import destination_keys, destination_rows, flatten
from pyminuteman.ipvs.snapshot import missing
from tests.support.ipvs.impossible_tables import IMPOSSIBLE, SIX, WEB, A, B
from tests.support.strategies import tables


@given(tables())
def test_a_snapshot_is_the_table_it_was_made_of(table: dict) -> None:
    snapshot = Snapshot.of(table)
    assert snapshot == {service: tuple(sorted(rows)) for service, rows in table.items()}
    assert list(snapshot) == sorted(table)
    assert list(snapshot) == sorted(table)  # from memory, the second time
    assert len(snapshot) == len(table)
    assert snapshot.destination_count == sum(map(len, table.values()))
    for service, rows in table.items():
        assert snapshot.service(service.key) == service
        assert snapshot.destinations(service.key) == tuple(sorted(rows))
    assert Snapshot.of(snapshot) is snapshot


@given(tables())
def test_flat_records_are_the_entries_one_behind_the_other(table: dict) -> None:
    entries = [Snapshot.of(table).entries[service.key.packed] for service in sorted(table)]
    services, rows = Snapshot.of(table).flat
    assert (services, rows) == flatten(entries)
    assert destination_rows(rows) == [row.packed for service in sorted(table) for row in sorted(table[service])]
    assert destination_keys(rows) == [row.key for service in sorted(table) for row in sorted(table[service])]
    assert [services[at : at + 68] for at in range(0, len(services), 72)] == [service.packed for service in sorted(table)]
    assert [services[at + 68] for at in range(0, len(services), 72)] == [len(table[service]) for service in sorted(table)]


def test_flat_records_are_sorted_and_each_service_has_its_count() -> None:
    services, rows = Snapshot.of({SIX: [], WEB: [B, A]}).flat
    assert services == WEB.packed + (2).to_bytes(4, sys.byteorder) + SIX.packed + bytes(4)
    assert rows == A.packed + B.packed


def test_only_an_equal_service_finds_its_destinations() -> None:
    snapshot = Snapshot.of({WEB: [A]})
    assert snapshot[WEB] == (A,)
    for other in (Service.tcp("11.0.0.1", 80, scheduler="rr"), SIX, WEB.key, "web"):
        with pytest.raises(KeyError):
            snapshot[other]  # type: ignore[index]
        assert other not in snapshot


def test_an_unknown_key_has_neither_service_nor_destinations() -> None:
    snapshot = Snapshot.of({WEB: [A]})
    assert snapshot.service(SIX.key) is None
    assert snapshot.destinations(SIX.key) == ()
    assert snapshot.restricted([SIX.key.packed, WEB.key.packed]) == snapshot
    assert snapshot.restricted([]) == {}


def test_a_service_is_missing_that_is_gone_or_has_lost_a_destination() -> None:
    before = Snapshot.of({WEB: [A, B], SIX: []}).entries
    assert missing(before, before) == []
    assert missing(before, Snapshot.of({WEB: [A, B]}).entries) == [SIX.key.packed]
    assert missing(before, Snapshot.of({WEB: [B], SIX: []}).entries) == [WEB.key.packed]
    heavier = Destination(A.address, A.port, 9)
    assert missing(before, Snapshot.of({WEB: [heavier, B, Destination("10.0.0.3", 80)], SIX: []}).entries) == []


def test_a_snapshot_is_short_when_printed_and_equal_to_nothing_else() -> None:
    assert repr(Snapshot.of({WEB: [A, B]})) == "<Snapshot of 1 services, 2 destinations>"
    assert Snapshot() == {}
    assert Snapshot() != 5


@pytest.mark.parametrize(("table", "error", "reason"), IMPOSSIBLE)
def test_an_invalid_table_is_refused(table: dict, error: type[Exception], reason: str) -> None:
    with pytest.raises(error, match=reason):
        Snapshot.of(table)


def test_a_tunnel_reaches_the_other_family() -> None:
    rows = (A, Destination("fd00::5", 80, 1, ForwardingMethod.TUNNEL))
    assert Snapshot.of({WEB: rows})[WEB] == rows
