"""Reading a service and writing it back changes nothing, on the doubles and on a real kernel."""

from copy import deepcopy
from dataclasses import replace

import pytest

from pyminuteman import Destination, DrainPolicy, IPVSTable, Scope, Service
from pyminuteman.ipvs import ApplyError, NoSuchScheduler

WEB = Service.tcp("203.0.113.1", 80, scheduler="sh")
OLD, KEPT, NEW = (Destination(f"10.0.0.{number}", 80) for number in (1, 2, 3))
READINGS = {
    "item": lambda table: {WEB: table[WEB]},
    "statistics": lambda table: {WEB: list(table.statistics()[WEB].destinations)},
    "snapshot": lambda table: table.snapshot(),
    "copy of a snapshot": lambda table: dict(table.snapshot()),
    "deep copy of a snapshot": lambda table: deepcopy(table.snapshot()),
    "part of a snapshot": lambda table: {WEB: table.snapshot().destinations(WEB)},
}


@pytest.fixture
def table(subject):
    """A table in which OLD drains. It has no connections, so the next call that goes on with its drain removes it."""
    table = IPVSTable(scope=Scope.everything(), drain=DrainPolicy(), backend=subject.backend)
    table.converge({WEB: [OLD, KEPT]})
    assert table.converge({WEB: [KEPT]}).draining
    assert table[WEB] == (replace(OLD, weight=0), KEPT)
    return table


@pytest.mark.parametrize("reading", READINGS)
def test_a_drain_ends_and_an_old_reading_does_not_bring_it_back(table, reading):
    desired = READINGS[reading](table)
    for _ in range(2):
        table.converge(desired)
        assert table[WEB] == (KEPT,)


@pytest.mark.parametrize("reading", READINGS)
def test_a_drain_with_connections_keeps_its_deadline(double, reading):
    now = 0.0
    table = IPVSTable(scope=Scope.everything(), drain=DrainPolicy(60), backend=double.backend, clock=lambda: now)
    table.converge({WEB: [OLD, KEPT]})
    double.fake.connect(WEB, OLD, active=1)
    table.converge({WEB: [KEPT]})
    now = 20.0
    assert not table.plan(READINGS[reading](table))
    assert [seconds for _, _, seconds in table.converge(READINGS[reading](table)).draining] == [40]


def test_a_draining_destination_can_be_added_again(table):
    table.set_service(WEB, [*table[WEB], OLD, NEW])
    assert table[WEB] == (OLD, KEPT, NEW)


def test_a_weight_of_0_that_the_program_gives_stays(table):
    table.set_service(WEB, [replace(row, weight=0) for row in table[WEB]])
    for _ in range(2):
        assert not table.set_service(WEB, table[WEB]).draining
    assert len(table[WEB]) == 2


@pytest.mark.parametrize("drain", [None, DrainPolicy()], ids=["no policy", "policy"])
def test_another_table_keeps_the_fallback_flag(subject, table, drain):
    other = IPVSTable(scope=table.scope, drain=drain, backend=subject.backend)
    assert not other.plan({WEB: other[WEB]})


def test_maglev_gets_its_name(table):
    for call in (table.plan, table.converge):
        with pytest.raises((NoSuchScheduler, ApplyError), match="did you mean 'mh'"):
            call({replace(WEB, scheduler="maglev"): [KEPT]})
