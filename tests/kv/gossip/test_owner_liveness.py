"""Whose word counts, and until when."""

from pyminuteman.kv.gossip.owner_liveness import OwnerLiveness, Presence
from tests.kv.support import EPOCH, node

ONE, OTHER = node(1), node(2)


def liveness() -> OwnerLiveness:
    return OwnerLiveness(60.0)


def test_logs_of_an_unknown_epoch_are_not_accepted() -> None:
    known = liveness()
    assert not known.counts(ONE, EPOCH, 0.0)
    known.notice(ONE, EPOCH, Presence.ALIVE, 0.0)
    assert known.counts(ONE, EPOCH, 0.0)
    assert known.counts(ONE, EPOCH - 1, 0.0)
    assert not known.counts(ONE, EPOCH + 1, 0.0), "an epoch that somebody has made up"


def test_entries_outlive_an_owner_that_is_down_by_a_lease_and_one_that_left_not_at_all() -> None:
    known = liveness()
    owners = [(ONE, EPOCH), (OTHER, EPOCH)]
    for owner, _ in owners:
        known.notice(owner, EPOCH, Presence.ALIVE, 0.0)
    known.notice(ONE, EPOCH, Presence.AWAY, 10.0)
    known.notice(ONE, EPOCH, Presence.AWAY, 40.0)
    known.notice(OTHER, EPOCH, Presence.LEFT, 10.0)
    assert known.lapsed(owners, 69.9) == [OTHER]
    assert known.lapsed(owners, 70.0) == [ONE, OTHER]
    assert known.counts(ONE, EPOCH, 69.9)
    assert not known.counts(ONE, EPOCH, 70.0)
    assert not known.counts(OTHER, EPOCH, 11.0)
    known.notice(ONE, EPOCH, Presence.ALIVE, 80.0)
    assert known.lapsed([(ONE, EPOCH)], 10**6) == []


def test_a_notice_of_an_earlier_epoch_is_ignored() -> None:
    known = liveness()
    known.notice(ONE, EPOCH + 1, Presence.ALIVE, 0.0)
    known.notice(ONE, EPOCH, Presence.LEFT, 1.0)
    assert known.counts(ONE, EPOCH + 1, 2.0)


def test_a_silent_new_epoch_expires_the_old_log_after_a_lease() -> None:
    known = liveness()
    known.notice(ONE, EPOCH, Presence.ALIVE, 0.0)
    known.notice(ONE, EPOCH + 1, Presence.ALIVE, 100.0)
    assert known.lapsed([(ONE, EPOCH)], 159.0) == []
    assert known.lapsed([(ONE, EPOCH)], 160.0) == [ONE]


def test_an_epoch_can_change_without_a_presence() -> None:
    known = liveness()
    known.notice(ONE, EPOCH, None, 0.0)
    assert known.counts(ONE, EPOCH, 0.0)
    known.notice(ONE, EPOCH + 1, None, 1.0)
    assert known.counts(ONE, EPOCH + 1, 1.0)
    known.notice(ONE, EPOCH + 1, Presence.AWAY, 10.0)
    known.notice(ONE, EPOCH + 2, None, 50.0)
    assert known.counts(ONE, EPOCH + 2, 69.0)
    assert not known.counts(ONE, EPOCH + 2, 70.0), "news of one that is away do not bring it back"


def test_a_restored_log_of_an_unknown_owner_lasts_a_lease() -> None:
    known = liveness()
    known.presume(ONE, 5.0)
    assert known.lapsed([(ONE, EPOCH), (OTHER, EPOCH)], 64.9) == []
    assert known.lapsed([(ONE, EPOCH), (OTHER, EPOCH)], 65.0) == [ONE], "the other has been unknown only since it was asked for"
    known.notice(ONE, EPOCH, Presence.ALIVE, 70.0)
    known.presume(ONE, 70.0)
    assert known.lapsed([(ONE, EPOCH)], 1000.0) == []


def test_a_forgotten_member_is_unknown_again() -> None:
    known = liveness()
    for owner in (ONE, OTHER):
        known.notice(owner, EPOCH, Presence.ALIVE, 0.0)
    known.forget({OTHER})
    assert not known.counts(ONE, EPOCH, 0.0)
    assert known.counts(OTHER, EPOCH, 0.0)


def test_leases_pause_while_isolated() -> None:
    known = liveness()
    owners = [(ONE, EPOCH), (OTHER, EPOCH)]
    known.notice(ONE, EPOCH, Presence.ALIVE, 0.0)
    known.notice(ONE, EPOCH, Presence.AWAY, 10.0)
    known.presume(OTHER, 10.0)
    known.set_connected(False, 30.0)
    known.set_connected(False, 50.0)
    assert known.lapsed(owners, 10_000.0) == []
    assert known.counts(ONE, EPOCH, 10_000.0)
    known.set_connected(True, 1030.0)
    known.set_connected(True, 1040.0)
    assert known.lapsed(owners, 1069.9) == []
    known.set_connected(False, 1069.9)
    known.set_connected(True, 2069.9)
    assert known.lapsed(owners, 2069.9) == []
    assert known.lapsed(owners, 2070.1) == [ONE, OTHER]


def test_a_leave_applies_even_while_isolated() -> None:
    known = liveness()
    known.notice(ONE, EPOCH, Presence.ALIVE, 0.0)
    known.set_connected(False, 1.0)
    known.notice(ONE, EPOCH, Presence.LEFT, 1.0)
    assert known.lapsed([(ONE, EPOCH)], 1.0) == [ONE]
