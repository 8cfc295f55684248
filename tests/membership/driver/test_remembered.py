"""How long a node remembers the members that it has lost."""

from pyminuteman.addresses import Endpoint, NodeId
from pyminuteman.membership.driver.remembered import EXPIRED_MAX, Remembered
from pyminuteman.membership.effects import MemberDown, MemberLeft, MemberSuspect, MemberUp
from pyminuteman.membership.records import Record

A, B, C = (Record(id=NodeId(name.encode() * 16), epoch=1, version=1, name=name, endpoint=Endpoint("::1", 1)) for name in "abc")


def test_a_restart_does_not_extend_the_time_and_a_needed_member_outlasts_it() -> None:
    remembered = Remembered(500)
    remembered.restore([(A, 1000), (B, 1000), (C, None)], wall=2000, now=0)
    assert not remembered.prune(1), "a starting node cannot tell which it needs"
    remembered.needed = {B.id}
    assert remembered.prune(100)
    assert remembered.lost.keys() == {B.id, C.id}
    assert not remembered.prune(499)
    assert remembered.prune(500)


def test_a_member_is_lost_from_its_death_until_its_return() -> None:
    remembered = Remembered(500)
    for notification in (MemberDown(A), MemberDown(B), MemberSuspect(C), MemberUp(B)):
        remembered.note(notification, 1)
    assert remembered.lost.keys() == {A.id}


def test_the_newest_expired_members_are_called_unless_they_have_left_or_are_unwanted() -> None:
    def called() -> list[int]:
        return sorted(record.endpoint.port for turn in range(15) for record in remembered.due(A.id, turn, cluster_size=3))

    remembered = Remembered(500)
    records = [
        Record(id=NodeId(bytes([n]) * 16), epoch=1, version=1, name="n", endpoint=Endpoint("::1", n)) for n in range(200)
    ]
    for second, record in enumerate(records):
        remembered.note(MemberDown(record), second)
    remembered.prune(1000)
    assert (remembered.lost, called()) == ({}, list(range(200 - EXPIRED_MAX, 200)))
    remembered.note(MemberLeft(records[199]), 1000)
    remembered.note(MemberUp(records[198]), 1000)
    remembered.unwanted = {records[197].id}
    assert called() == list(range(200 - EXPIRED_MAX, 197))
    remembered.prune(90 * 86_400 + 195)
    remembered.unwanted = ()
    assert called() == [196]
