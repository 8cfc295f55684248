"""Which hosts are heard, and which nobody can tell of."""

from __future__ import annotations

import pytest

from pyminuteman.addresses import Endpoint, NodeId
from pyminuteman.controller.backends.reachability import Hosts, addresses_of, hosts_of_members
from pyminuteman.membership.effects import MemberStatus
from pyminuteman.membership.members import Member
from pyminuteman.membership.records import MemberState, Record
from pyminuteman.vips.resolution import Reach

ALIVE, SUSPECT, DOWN, LEFT, UNHEARD = (
    MemberStatus.ALIVE,
    MemberStatus.SUSPECT,
    MemberStatus.DOWN,
    MemberStatus.LEFT,
    MemberStatus.UNHEARD,
)


def record(number: int, address: str, *more: str) -> Record:
    return Record(
        id=NodeId(bytes([number]) * 16),
        epoch=1,
        version=1,
        name=f"n{number}",
        endpoint=Endpoint(address, 61420),
        addresses=more,
        tags=(),
        state=MemberState.ALIVE,
        neighbours=(),
        accused=(),
        keys=(),
        protocol=(1, 1),
    )


def members(*those: tuple[Record, MemberStatus]) -> dict[NodeId, Member]:
    return {one.id: Member(one, status, 0.0) for one, status in those}


def test_a_host_is_reachable_as_its_member_is_at_every_address() -> None:
    found = hosts_of_members(
        members((record(1, "10.0.0.1", "10.1.0.1"), ALIVE), (record(2, "10.0.0.2"), SUSPECT), (record(3, "10.0.0.3"), LEFT))
    )
    heard = {"10.0.0.1": Reach.UP, "10.1.0.1": Reach.UP, "10.0.0.2": Reach.SUSPECT, "10.0.0.3": Reach.DOWN}
    assert found == Hosts(heard, {}, alone=False)


def test_an_unheard_host_is_neither_good_nor_bad() -> None:
    assert hosts_of_members(members((record(1, "10.0.0.1", "10.1.0.1"), UNHEARD), (record(2, "10.0.0.2"), DOWN))) == Hosts(
        {"10.0.0.2": Reach.DOWN}, {"10.0.0.1": 61420, "10.1.0.1": 61420}, alone=True
    )
    assert hosts_of_members({}).alone


@pytest.mark.parametrize(("status", "is_unheard"), [(ALIVE, False), (SUSPECT, True), (DOWN, True), (LEFT, False)])
def test_a_host_is_unheard_while_its_daemon_restarts(status: MemberStatus, is_unheard: bool) -> None:
    one = record(1, "10.0.0.1")
    assert ("10.0.0.1" in hosts_of_members(members((one, status)), [one.id]).unheard) == is_unheard


@pytest.mark.parametrize("old", [DOWN, UNHEARD])
def test_of_two_members_at_one_address_the_one_that_is_there_counts(old: MemberStatus) -> None:
    one, other = record(1, "10.0.0.1"), record(2, "10.0.0.1")
    for first, second in ((one, other), (other, one)):
        assert hosts_of_members(members((first, old), (second, ALIVE))) == Hosts({"10.0.0.1": Reach.UP}, {}, alone=False)
    assert hosts_of_members(members((one, DOWN), (other, UNHEARD))) == Hosts({}, {"10.0.0.1": 61420})


def test_an_address_is_named_once() -> None:
    assert addresses_of(record(1, "10.0.0.1", "10.0.0.1", "fd00::1")) == ("10.0.0.1", "fd00::1")
