"""Changing one destination, and nothing else of its service."""

from dataclasses import replace
from errno import ENODATA, EPERM
from functools import partial

import pytest

from pyminuteman.ipvs import (
    AddDestination,
    AddService,
    ApplyError,
    Destination,
    DrainPolicy,
    EditDestination,
    Features,
    ForwardingMethod,
    InvalidDestinationError,
    IPVSTable,
    NoSuchService,
    NotConverged,
    OutsideScope,
    Persistence,
    RemoveDestination,
    RemoveService,
    Scope,
    Service,
    ServiceFlags,
    Tunnel,
    TunnelType,
    Unsupported,
)
from pyminuteman.testing import FakeKernel
from tests.contracts.conftest import Subject
from tests.support.interruptions import working_threads

STICKY = Service.tcp("11.0.0.1", 80, scheduler="mh", persistence=Persistence(600))
WITH_FALLBACK = replace(STICKY, flags=ServiceFlags.MH_FALLBACK)
WEB = Service.tcp("11.0.0.1", 80)
A, B, C = (Destination(f"10.0.0.{number}", 8080) for number in (1, 2, 3))
ELEVEN = Scope.networks("11.0.0.0/8")


class Clock:
    now = 0.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def table(subject: Subject) -> IPVSTable:
    subject.do(AddService(STICKY), AddDestination(STICKY, A))
    return IPVSTable(scope=ELEVEN, backend=subject.backend)


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def draining(subject: Subject, clock: Clock) -> IPVSTable:
    table = IPVSTable(scope=ELEVEN, backend=subject.backend, drain=DrainPolicy(60), clock=clock)
    table.set_service(STICKY, [A, B, C])
    return table


def test_a_destination_is_added_edited_and_removed_without_a_word_of_the_rest(table: IPVSTable) -> None:
    heavy = replace(B, weight=5)
    assert list(table.set_destination(WEB, B).plan) == [AddDestination(STICKY, B)]
    assert not table.set_destination(WEB.key, B).plan
    assert list(table.set_destination(WEB, heavy).plan) == [EditDestination(STICKY, heavy)]
    assert dict(table.snapshot()) == {STICKY: (A, heavy)}
    assert list(table.remove_destination(WEB, B).plan) == [RemoveDestination(STICKY, heavy)]
    assert not table.remove_destination(WEB, B).plan
    table.remove_destination(WEB, A)
    assert dict(table.snapshot()) == {STICKY: ()}


def test_a_later_converge_knows_of_the_change(table: IPVSTable) -> None:
    desired = {STICKY: (A,)}
    table.converge(desired)
    table.set_destination(WEB, B)
    table.converge(desired, audit=False)
    assert table[WEB] == (A,)


def test_what_is_refused_changes_nothing(table: IPVSTable) -> None:
    missing = Service.udp("11.0.0.1", 53)
    with pytest.raises(NoSuchService):
        table.set_destination(missing, B)
    assert not table.remove_destination(missing, B).plan
    with pytest.raises(InvalidDestinationError, match="only by a tunnel"):
        table.set_destination(WEB, Destination("fd00::5", 80))
    for change in (table.set_destination, table.remove_destination):
        with pytest.raises(OutsideScope):
            change(Service.tcp("12.0.0.1", 80), B)
        with pytest.raises(TypeError, match="a Destination"):
            change(WEB, "10.0.0.1:8080")
    assert dict(table.snapshot()) == {STICKY: (A,)}


def test_writers_of_one_service_lose_nothing(subject: Subject, table: IPVSTable) -> None:
    servers = [Destination(f"10.0.1.{number}", 8080) for number in range(1, 9)]
    writers = [partial(IPVSTable(scope=ELEVEN, backend=subject.backend).set_destination, WEB, server) for server in servers]
    with working_threads(*writers, repeat=False):
        table.remove_destination(WEB, A)
    assert dict(table.snapshot()) == {STICKY: tuple(servers)}


def test_a_drain_lends_the_fallback_flag_until_it_ends(draining: IPVSTable) -> None:
    assert draining.remove_destination(WEB, A).draining == [(WEB.key, A, 60)]
    assert dict(draining.snapshot()) == {WITH_FALLBACK: (replace(A, weight=0), B, C)}
    assert not draining.remove_destination(WEB, A).draining, "it has no connections"
    assert dict(draining.snapshot()) == {STICKY: (B, C)}


def test_a_flag_that_the_program_has_stated_stays(draining: IPVSTable) -> None:
    draining.remove_destination(WEB, A)
    draining.set_service(WITH_FALLBACK, [A, B, C])
    draining.remove_destination(WEB, A)
    draining.remove_destination(WEB, A)
    assert dict(draining.snapshot()) == {WITH_FALLBACK: (B, C)}


def test_each_drain_has_its_own_time(clock: Clock) -> None:
    kernel = FakeKernel()
    table = IPVSTable(scope=ELEVEN, backend=kernel, drain=DrainPolicy(60), clock=clock)
    table.set_service(STICKY, [A, B, C])
    kernel.connect(WEB, A, active=1)
    kernel.connect(WEB, B, active=1)
    table.remove_destination(WEB, A)
    clock.now = 40
    table.remove_destination(WEB, B)
    table.set_destination(WEB, replace(C, weight=2))
    table.set_destination(WEB, table[WEB][0])  # what was read during its drain goes on draining
    assert [seconds for _, _, seconds in table.remove_destination(WEB, A).draining] == [20]
    clock.now = 60
    assert not table.remove_destination(WEB, A).draining
    assert dict(table.snapshot()) == {WITH_FALLBACK: (replace(B, weight=0), replace(C, weight=2))}
    table.set_destination(WEB, B)
    assert dict(table.snapshot()) == {STICKY: (B, replace(C, weight=2))}
    assert [seconds for _, _, seconds in table.remove_destination(WEB, B).draining] == [60]


def test_races_and_lost_answers_are_tried_again() -> None:
    kernel = FakeKernel()
    table, other = IPVSTable(scope=ELEVEN, backend=kernel), Subject("fake", kernel, kernel, None)
    table.set_service(STICKY, [A])
    kernel.before_execute.append(lambda: other.do(RemoveDestination(STICKY, A)))
    assert table.set_destination(WEB, replace(A, weight=2)).attempts == 2
    for nth in range(3):
        kernel.fail(nth, ENODATA)
    with pytest.raises(NotConverged):
        table.set_destination(WEB, B)
    kernel.fail(0, EPERM)
    with pytest.raises(ApplyError):
        table.remove_destination(WEB, A)
    assert table[WEB] == (replace(A, weight=2),)
    kernel.before_execute.append(lambda: other.do(RemoveService(STICKY)))
    with pytest.raises(NoSuchService):
        table.set_destination(WEB, B)


def test_a_tunnel_that_the_kernel_would_ignore_is_refused() -> None:
    table = IPVSTable(scope=ELEVEN, backend=FakeKernel(features=Features.NONE))
    table.set_service(WEB, [A])
    with pytest.raises(Unsupported):
        table.set_destination(WEB, Destination("10.0.0.2", 80, 1, ForwardingMethod.TUNNEL, tunnel=Tunnel(TunnelType.GRE)))
