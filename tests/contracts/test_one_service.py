"""One service of a table: looking at it, and changing it without a word of the others."""

from collections.abc import Callable

import pytest

from pyminuteman.ipvs import (
    AddDestination,
    AddService,
    ApplyError,
    Destination,
    DrainPolicy,
    EditDestination,
    EditService,
    InvalidDestinationError,
    IPVSTable,
    NoSuchScheduler,
    NoSuchService,
    Persistence,
    Plan,
    RemoveDestination,
    RemoveService,
    Scope,
    Service,
    Snapshot,
)
from tests.contracts.conftest import Subject

WEB, DNS = Service.tcp("11.0.0.1", 80), Service.udp("11.0.0.1", 53)
FOREIGN = Service.tcp("12.0.0.1", 80)
A, B, C = (Destination(f"10.0.0.{n}", 8080) for n in (1, 2, 3))
ELEVEN = Scope.networks("11.0.0.0/8")


@pytest.fixture
def table(subject: Subject) -> IPVSTable:
    subject.do(AddService(DNS), AddDestination(DNS, A), AddService(FOREIGN), AddDestination(FOREIGN, A))
    return IPVSTable(scope=ELEVEN, backend=subject.backend)


def test_a_service_is_found_by_its_key(table: IPVSTable) -> None:
    assert table[DNS] == table[DNS.key] == table[Service.udp("11.0.0.1", 53, scheduler="rr")] == (A,)
    assert (DNS in table, DNS.key in table, WEB in table, WEB.key in table) == (True, True, False, False)
    assert list(table) == [FOREIGN, DNS]
    for error in (KeyError, NoSuchService):
        with pytest.raises(error, match=r"tcp 11\.0\.0\.1:80"):
            _ = table[WEB]


def test_one_service_is_set_and_removed_beside_the_others(table: IPVSTable, subject: Subject) -> None:
    others = {DNS: [A], FOREIGN: [A]}
    assert list(table.set_service(WEB, [A, B]).plan) == [AddService(WEB), AddDestination(WEB, A), AddDestination(WEB, B)]
    assert table[WEB] == (A, B)
    heavier, by_turns = Destination("10.0.0.2", 8080, weight=5), Service.tcp("11.0.0.1", 80, scheduler="rr")
    assert list(table.set_service(by_turns, {heavier, C}).plan) == [
        AddDestination(by_turns, C),
        EditService(by_turns),
        EditDestination(by_turns, heavier),
        RemoveDestination(by_turns, A),
    ]
    assert subject.backend.read() == Snapshot.of({by_turns: [heavier, C], **others})
    assert not table.set_service(by_turns, (C, heavier)).plan
    assert list(table.remove_service(WEB).plan) == [RemoveService(by_turns)]
    assert not table.remove_service(WEB.key).plan
    assert subject.backend.read() == Snapshot.of(others)


def test_the_plan_for_one_service_is_what_setting_it_does(table: IPVSTable) -> None:
    plan = table.plan({WEB: [A]}, only=[WEB])
    assert list(plan) == [AddService(WEB), AddDestination(WEB, A)]
    table.apply(plan)
    assert not table.set_service(WEB, [A]).plan
    assert list(table.plan({}, only=[WEB.key])) == [RemoveService(WEB)]


@pytest.mark.parametrize(
    ("theirs", "expected"),
    [
        ([RemoveService(WEB)], [AddService(WEB), AddDestination(WEB, A), AddDestination(WEB, B)]),
        ([RemoveDestination(WEB, A), AddDestination(WEB, C)], [AddDestination(WEB, A), RemoveDestination(WEB, C)]),
        ([RemoveDestination(DNS, A)], []),
    ],
    ids=["gone", "changed", "another service"],
)
def test_external_changes_to_a_service_are_seen(table: IPVSTable, subject: Subject, theirs: list, expected: list) -> None:
    table.set_service(WEB, [A, B])
    assert subject.do(*theirs) == {}
    assert list(table.set_service(WEB, [A, B]).plan) == expected
    assert table[WEB] == (A, B)


def test_a_refused_operation_is_reported_and_the_rest_applied(table: IPVSTable) -> None:
    unknown = Service.tcp("11.0.0.1", 80, scheduler="nonesuch")
    with pytest.raises(ApplyError, match="ip_vs_nonesuch"):
        table.set_service(unknown, [])
    assert WEB not in table
    with pytest.raises(InvalidDestinationError, match="twice"):
        table.set_service(WEB, [A, A])
    assert not table.set_service(WEB, [A]).errors


@pytest.mark.parametrize(
    "change",
    [lambda table: table.set_service(FOREIGN, [B]), lambda table: table.remove_service(FOREIGN)],
    ids=["set", "remove"],
)
def test_a_service_out_of_scope_is_neither_set_nor_removed(table: IPVSTable, change: Callable[[IPVSTable], object]) -> None:
    with pytest.raises(ValueError, match=r"tcp 12\.0\.0\.1:80 .*outside the scope \(11\.0\.0\.0/8\)"):
        change(table)
    assert table[FOREIGN] == (A,)


def test_a_removed_service_drains_first(subject: Subject) -> None:
    table = IPVSTable(scope=ELEVEN, backend=subject.backend, drain=DrainPolicy())
    table.set_service(WEB, [A])
    report = table.remove_service(WEB)
    assert [(key, destination) for key, destination, _ in report.draining] == [(WEB.key, A)]
    assert [destination.weight for destination in table[WEB]] == [0]
    assert table.remove_service(WEB).plan == Plan.of([RemoveService(WEB)])  # no connection was there to wait for


@pytest.mark.parametrize(
    ("service", "module"),
    [
        (Service.tcp("11.0.0.1", 80, scheduler="wrrr"), "ip_vs_wrrr"),
        (Service.tcp("11.0.0.1", 80, scheduler="nonesuch"), "ip_vs_nonesuch"),
        (Service.udp("11.0.0.1", 80, persistence=Persistence(60), persistence_engine="nonesuch"), "ip_vs_pe_nonesuch"),
    ],
)
def test_a_plan_is_refused_if_the_kernel_lacks_its_scheduler(table: IPVSTable, service: Service, module: str) -> None:
    before = table.export()
    good = {Service.tcp("11.0.0.2", 80, scheduler="wrr"): [A]}
    with pytest.raises(NoSuchScheduler, match=rf"11\.0\.0\.1:80.*{module}"):
        table.plan({**good, service: [A]}, strict=service.scheduler != "wrrr")
    assert table.plan(good, strict=True).summary().startswith("add 1 service, add 1 destination")
    assert table.export() == before
