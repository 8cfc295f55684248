"""Two hosts with one identity are told from a single restore or move."""

from pyminuteman.addresses import Endpoint, NodeId
from pyminuteman.controller.members.clones import Clone, Clones
from pyminuteman.membership import Conflict, MemberUp, MemberUpdated, Record


def record(address, node=1):
    return Record(id=NodeId(bytes([node]) * 16), epoch=1, version=1, name="web1", endpoint=Endpoint(address, 1))


HERE, THERE = record("10.0.0.1"), record("10.0.0.2")
CLONE = (Clone("web1", ("10.0.0.1:1", "10.0.0.2:1")),)


def test_one_conflict_is_a_restored_state_and_two_are_a_clone_until_they_stop():
    clones = Clones()
    clones.note(Conflict(HERE, THERE, ""), 0)
    assert clones.current(1) == ()
    clones.note(Conflict(HERE, THERE, ""), 5)
    assert (clones.current(34), clones.current(35)) == (CLONE, ())
    clones.note(Conflict(HERE, THERE, ""), 100)
    assert clones.current(100) == ()


def test_a_member_that_moves_there_and_back_is_no_clone_yet():
    clones = Clones()
    for now, (new, old) in enumerate([(THERE, HERE), (HERE, THERE), (THERE, HERE)]):
        assert clones.current(now) == ()
        clones.note(MemberUpdated(new, old), now)
    assert clones.current(3) == CLONE


def test_other_news_is_no_sign():
    clones = Clones()
    for notification in [MemberUp(HERE), MemberUpdated(HERE, HERE), Conflict(HERE, record("10.0.0.2", node=2), "one name")] * 3:
        clones.note(notification, 0)
    assert clones.current(0) == ()
