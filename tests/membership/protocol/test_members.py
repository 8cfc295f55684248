"""What a member is held to be: the rules at the top of the module, one section each."""

import pytest

from pyminuteman.addresses import NodeId
from pyminuteman.membership.config import MembershipConfig
from pyminuteman.membership.effects import (
    MemberDown,
    MemberLeft,
    MemberStatus,
    MemberSuspect,
    MemberUnheard,
    MemberUp,
    PartitionSuspected,
)
from pyminuteman.membership.protocol.members import Members
from pyminuteman.membership.protocol.steps import DownDue, OrphanDue, ReturnDue, Step
from pyminuteman.membership.protocol.views import ActiveView, Link
from pyminuteman.membership.records import MemberState
from tests.membership.support import CONFIG, START, make_boot, make_peer, make_record, newer, timers, told, told_of
from tests.support.messages import node_id

GRACE, DOWN_AFTER = CONFIG.orphan_grace_seconds, CONFIG.down_after_seconds
SETTLED = START + 60
"""Long after the grace for judging is over."""
NEIGHBOUR = 90
"""A node that we have a link to, and that nothing happens to."""


class Setting:
    """Members 1 to ``count`` reachable since START, as a node with a neighbour sees them."""

    def __init__(self, count: int = 1, config: MembershipConfig = CONFIG) -> None:
        self.active = ActiveView(config.active_view_size)
        self.members = Members(config, self.active)
        self.link(NEIGHBOUR, START)
        for number in range(1, count + 1):
            self.members.mark_reachable(make_record(number), START)

    def link(self, number: int, now: float = SETTLED) -> None:
        self.active.add(Link(make_peer(number), make_boot(number), 0.15))
        self.members.neighbours_changed(now)

    def unlink(self, number: int, now: float = SETTLED) -> None:
        self.active.remove(node_id(number))
        self.members.neighbours_changed(now)

    def status(self, number: int = 1) -> MemberStatus | None:
        found = self.members.status(node_id(number))
        return None if found is None else found[0]

    def mark_unreachable(self, number: int = 1, now: float = SETTLED, *, accused: bool = False) -> list[Step]:
        return self.members.mark_unreachable(make_record(number), now, accused=accused)

    def another_fails(self, now: float = SETTLED) -> None:
        self.members.mark_reachable(make_record(80), START)
        self.mark_unreachable(80, now, accused=True)

    def judge_until_done(self, steps: list[Step], number: int = 1) -> tuple[list[Step], float]:
        """Let the timers of a member fire until none is set; returns all steps, and when the last one fired."""
        everything, last = list(steps), SETTLED
        while due := timers(steps):
            ((timer, last),) = due.items()
            assert isinstance(timer, OrphanDue | DownDue | ReturnDue)
            steps = self.members.judge(timer, make_record(number), last)
            everything += steps
        return everything, last

    def make_down(self, number: int = 1) -> float:
        """Have the member go down; returns when it did."""
        return self.judge_until_done(self.mark_unreachable(number, accused=True), number)[1]


# -- 1: reachable is alive ----------------------------------------------------------------------------------------------


def test_a_member_in_reach_is_alive_at_once() -> None:
    setting = Setting(0)
    assert told(setting.members.mark_reachable(make_record(1), START)) == [MemberUp(make_record(1))]
    assert setting.members.status(node_id(1)) == (MemberStatus.ALIVE, START)
    assert setting.members.mark_reachable(make_record(1), START + 1) == [], "told once"
    assert setting.members.reachable_count == 1


def test_a_suspect_that_comes_into_reach_is_alive_at_once_and_that_is_the_whole_refutation() -> None:
    setting = Setting()
    setting.mark_unreachable(accused=True)
    assert setting.status() is MemberStatus.SUSPECT
    assert told(setting.members.mark_reachable(make_record(1), SETTLED + 0.1)) == [MemberUp(make_record(1))]
    assert setting.members.refuted == 1
    assert setting.members.unreachable == []
    assert setting.members.judge(DownDue(node_id(1), SETTLED), make_record(1), SETTLED + 60) == []


# -- 2: unreachable is suspect ----------------------------------------------------------------------------------------


def test_an_accused_member_out_of_reach_is_suspect_at_once() -> None:
    setting = Setting()
    steps = setting.mark_unreachable(accused=True)
    assert told(steps) == [MemberSuspect(make_record(1))]
    assert timers(steps) == {DownDue(node_id(1), SETTLED): SETTLED + DOWN_AFTER}
    assert setting.members.status(node_id(1)) == (MemberStatus.SUSPECT, SETTLED)


def test_an_unaccused_member_out_of_reach_has_its_grace_for_links_move() -> None:
    setting = Setting()
    setting.another_fails()
    steps = setting.mark_unreachable()
    assert timers(steps) == {OrphanDue(node_id(1), SETTLED): SETTLED + GRACE}
    assert told(steps) == []
    assert setting.status() is MemberStatus.ALIVE
    steps = setting.members.judge(OrphanDue(node_id(1), SETTLED), make_record(1), SETTLED + GRACE)
    assert told(steps) == [MemberSuspect(make_record(1))]


@pytest.mark.parametrize("failure_at", [None, SETTLED - 5])
def test_a_member_is_suspect_much_later_if_no_failure_explains_its_loss(failure_at: float | None) -> None:
    setting = Setting()
    if failure_at is not None:
        setting.another_fails(failure_at)
    steps, when = setting.judge_until_done(setting.mark_unreachable())
    assert told(steps) == [MemberSuspect(make_record(1)), MemberDown(make_record(1))]
    assert when == pytest.approx(SETTLED + 10 + DOWN_AFTER)


def test_a_failure_that_is_reported_late_ends_the_longer_grace() -> None:
    setting = Setting()
    setting.mark_unreachable()
    timer = OrphanDue(node_id(1), SETTLED)
    steps = setting.members.judge(timer, make_record(1), SETTLED + GRACE)
    assert told(steps) == []
    setting.members.learned(node_id(2), SETTLED)
    setting.members.accused(make_record(2), SETTLED + GRACE)
    assert timers(steps)[timer] < SETTLED + 2 * GRACE
    assert told(setting.members.judge(timer, make_record(1), timers(steps)[timer])) == [MemberSuspect(make_record(1))]


def test_a_link_that_moved_within_the_grace_is_never_noticed() -> None:
    setting = Setting()
    setting.mark_unreachable()
    assert setting.members.mark_reachable(make_record(1), SETTLED + GRACE / 2) == []
    assert setting.members.judge(OrphanDue(node_id(1), SETTLED), make_record(1), SETTLED + GRACE) == []
    assert setting.status() is MemberStatus.ALIVE


def test_each_time_out_of_reach_has_a_grace_of_its_own() -> None:
    setting = Setting()
    setting.mark_unreachable(now=SETTLED)
    setting.members.mark_reachable(make_record(1), SETTLED + 0.1)
    setting.mark_unreachable(now=SETTLED + 0.2)
    assert setting.members.judge(OrphanDue(node_id(1), SETTLED), make_record(1), SETTLED + GRACE) == []
    assert setting.status() is MemberStatus.ALIVE


def test_an_accusation_within_the_grace_ends_it() -> None:
    setting = Setting()
    setting.mark_unreachable()
    assert told(setting.members.accused(make_record(1), SETTLED + 0.1)) == [MemberSuspect(make_record(1))]


def test_an_accusation_changes_nothing_while_the_member_is_in_reach_or_unknown_or_suspect_already() -> None:
    setting = Setting()
    assert setting.members.accused(make_record(1), SETTLED) == []
    assert setting.members.accused(make_record(2), SETTLED) == []
    setting.mark_unreachable(accused=True)
    assert setting.members.accused(make_record(1), SETTLED) == []
    assert setting.members.suspicions == 1


def test_marking_an_unreachable_or_unknown_member_unreachable_does_nothing() -> None:
    setting = Setting()
    setting.mark_unreachable(accused=True)
    assert setting.mark_unreachable(accused=True) == []
    assert setting.mark_unreachable(2, accused=True) == []


# -- 3: a silent suspect is down ---------------------------------------------------------------------------------------


def test_a_suspect_that_stays_out_of_reach_is_down_after_the_time_given() -> None:
    setting = Setting()
    setting.another_fails()
    steps, when = setting.judge_until_done(setting.mark_unreachable())
    assert told(steps) == [MemberSuspect(make_record(1)), MemberDown(make_record(1))]
    assert when == pytest.approx(SETTLED + GRACE + DOWN_AFTER)
    assert setting.members.status(node_id(1)) == (MemberStatus.DOWN, when)
    assert (setting.members.suspicions, setting.members.downs) == (2, 1)


def test_the_time_of_a_former_suspicion_is_not_held_against_it() -> None:
    setting = Setting()
    setting.mark_unreachable(accused=True)
    setting.members.mark_reachable(make_record(1), SETTLED + 0.1)
    setting.mark_unreachable(now=SETTLED + 0.2, accused=True)
    assert setting.members.judge(DownDue(node_id(1), SETTLED), make_record(1), SETTLED + DOWN_AFTER) == []
    assert setting.status() is MemberStatus.SUSPECT


@pytest.mark.parametrize("timer", [OrphanDue(node_id(9), 1.0), DownDue(node_id(9), 1.0), ReturnDue(node_id(9), 1.0)])
def test_a_stranger_is_not_judged(timer: OrphanDue | DownDue | ReturnDue) -> None:
    assert Setting().members.judge(timer, make_record(9), SETTLED) == []


# -- 4: a node that hears nobody judges nobody -------------------------------------------------------------------------


@pytest.mark.parametrize("accused", [True, False])
def test_an_isolated_node_marks_members_unheard_and_never_suspect(accused: bool) -> None:
    setting = Setting()
    setting.unlink(NEIGHBOUR)
    steps, now = setting.mark_unreachable(accused=accused), SETTLED
    assert told(steps) == [MemberUnheard(make_record(1))]
    for _ in range(40):
        ((timer, now),) = timers(steps).items()
        steps = setting.members.judge(timer, make_record(1), now)
        assert told(steps) == []
    assert now > SETTLED + DOWN_AFTER
    assert setting.status() is MemberStatus.UNHEARD


def test_without_neighbours_a_suspect_is_unheard_instead_of_down() -> None:
    setting = Setting()
    setting.mark_unreachable(accused=True)
    setting.unlink(NEIGHBOUR, SETTLED + 0.1)
    steps = setting.members.judge(DownDue(node_id(1), SETTLED), make_record(1), SETTLED + DOWN_AFTER)
    assert told(steps) == [MemberUnheard(make_record(1))]
    assert setting.status() is MemberStatus.UNHEARD


def test_an_unheard_member_is_up_when_it_is_heard_and_judged_when_somebody_else_is() -> None:
    setting = Setting(2)
    setting.unlink(NEIGHBOUR)
    steps = setting.mark_unreachable(1)
    setting.mark_unreachable(2)
    assert told(setting.members.mark_reachable(make_record(2), SETTLED)) == [], (
        "it may be the old claim of one that died meanwhile"
    )
    assert told(setting.members.mark_reachable(newer(make_record(2)), SETTLED)) == [MemberUp(newer(make_record(2)))]
    setting.link(NEIGHBOUR, SETTLED + 1)
    ((timer, _),) = timers(steps).items()
    found = setting.members.judge(timer, make_record(1), SETTLED + 1 + GRACE)
    found += setting.members.accused(make_record(1), SETTLED + 1 + GRACE)
    assert told(found) == []  # who accuses it may have been cut off from it as well
    ((timer, at),) = timers(found).items()
    assert at == SETTLED + 1 + 4 * CONFIG.heal_interval_seconds
    assert told(setting.members.judge(timer, make_record(1), at)) == [MemberSuspect(make_record(1))]
    assert setting.status() is MemberStatus.SUSPECT


def test_suspicion_waits_for_a_grace_period_after_isolation() -> None:
    setting = Setting()
    setting.unlink(NEIGHBOUR, SETTLED)
    setting.link(NEIGHBOUR, SETTLED + 1)
    setting.link(91, SETTLED + 1.1)
    steps = setting.mark_unreachable(now=SETTLED + 1.2, accused=True)
    assert told(steps) == []
    assert timers(steps) == {OrphanDue(node_id(1), SETTLED + 1.2): SETTLED + 1 + GRACE}
    steps = setting.members.judge(OrphanDue(node_id(1), SETTLED + 1.2), make_record(1), SETTLED + 1 + GRACE)
    assert told(steps) == [MemberSuspect(make_record(1))]


# -- 5: a neighbour is judged by its link alone ------------------------------------------------------------------------


@pytest.mark.parametrize("accused", [False, True])
def test_a_neighbour_is_not_suspect_for_what_records_say(accused: bool) -> None:
    setting = Setting()
    setting.another_fails()
    setting.link(1)
    steps, now = setting.mark_unreachable(accused=accused), SETTLED
    for _ in range(10):
        assert told(steps) == []
        ((timer, now),) = timers(steps).items()
        steps = setting.members.judge(timer, make_record(1), now)
    assert setting.status() is MemberStatus.ALIVE
    setting.unlink(1, now)
    ((timer, now),) = timers(steps).items()
    assert told(setting.members.judge(timer, make_record(1), now)) == [MemberSuspect(make_record(1))]


def test_a_suspect_that_is_a_neighbour_by_now_does_not_go_down() -> None:
    setting = Setting()
    setting.mark_unreachable(accused=True)
    setting.link(1)
    steps = setting.members.judge(DownDue(node_id(1), SETTLED), make_record(1), SETTLED + DOWN_AFTER)
    assert timers(steps) == {DownDue(node_id(1), SETTLED): SETTLED + 2 * DOWN_AFTER}
    assert told(steps) == []


# -- 6: left is left ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("accused", [False, True])
def test_a_member_that_left_is_neither_suspect_nor_retried(accused: bool) -> None:
    setting = Setting()
    assert told(setting.members.left(make_record(1), SETTLED)) == [MemberLeft(make_record(1))]
    assert setting.members.left(make_record(1), SETTLED + 1) == []
    assert setting.mark_unreachable(now=SETTLED + 1, accused=accused) == []
    assert setting.members.status(node_id(1)) == (MemberStatus.LEFT, SETTLED)
    assert setting.members.unreachable == []


def test_stale_claims_do_not_revive_a_member_that_left() -> None:
    setting = Setting()
    setting.members.left(make_record(1), SETTLED)
    setting.mark_unreachable()
    assert setting.members.mark_reachable(make_record(1), SETTLED + 1) == []
    assert setting.status() is MemberStatus.LEFT


def test_a_suspect_may_turn_out_to_have_left() -> None:
    setting = Setting()
    setting.mark_unreachable(accused=True)
    assert told(setting.members.left(make_record(1), SETTLED + 0.1)) == [MemberLeft(make_record(1))]
    assert setting.members.unreachable == []
    assert setting.members.judge(DownDue(node_id(1), SETTLED), make_record(1), SETTLED + DOWN_AFTER) == []


def test_a_member_that_was_never_up_leaves_without_notification() -> None:
    setting = Setting(0)
    assert setting.members.left(make_record(1), SETTLED) == []
    assert setting.status() is None


def test_a_later_life_of_one_that_left_is_a_newcomer() -> None:
    setting = Setting()
    setting.members.left(make_record(1), SETTLED)
    setting.members.returned(node_id(1))
    again = make_record(1, epoch=2_000_000_000)
    assert told(setting.members.mark_reachable(again, SETTLED + 1)) == [MemberUp(again)]
    assert setting.members.refuted == 0


def test_a_later_life_of_one_that_did_not_leave_changes_nothing() -> None:
    setting = Setting()
    setting.members.returned(node_id(1))
    setting.members.returned(node_id(2))
    assert setting.members.status(node_id(1)) == (MemberStatus.ALIVE, START)
    assert setting.status(2) is None


# -- 7: one that was down comes back -----------------------------------------------------------------------------------


def test_a_down_member_with_a_newer_record_is_up_at_once() -> None:
    setting = Setting()
    now = setting.make_down() + 1
    again = newer(make_record(1))
    assert told(setting.members.mark_reachable(again, now)) == [MemberUp(again)]


def test_a_down_member_with_the_same_record_is_up_after_tables_were_compared() -> None:
    setting = Setting()
    now = setting.make_down() + 1
    steps = setting.members.mark_reachable(make_record(1), now)
    assert told(steps) == []
    assert timers(steps) == {ReturnDue(node_id(1), now): now + CONFIG.repair_after_seconds}
    assert setting.status() is MemberStatus.DOWN
    steps, _ = setting.judge_until_done(steps)
    assert told(steps) == [MemberUp(make_record(1))]


def test_an_old_claim_that_is_gone_again_by_then_brings_nobody_up() -> None:
    setting = Setting()
    now = setting.make_down() + 1
    setting.members.mark_reachable(make_record(1), now)
    assert told(setting.mark_unreachable(now=now + 0.1, accused=True)) == []
    assert setting.members.judge(ReturnDue(node_id(1), now), make_record(1), now + 1) == []
    assert setting.status() is MemberStatus.DOWN
    assert setting.members.downs == 1


def test_each_return_has_its_own_timer() -> None:
    setting = Setting()
    now = setting.make_down() + 1
    setting.members.mark_reachable(make_record(1), now)
    setting.mark_unreachable(now=now + 0.1)
    setting.members.mark_reachable(make_record(1), now + 0.2)
    assert setting.members.judge(ReturnDue(node_id(1), now), make_record(1), now + 0.3) == []
    steps = setting.members.judge(ReturnDue(node_id(1), now + 0.2), make_record(1), now + 0.5)
    assert told(steps) == [MemberUp(make_record(1))]


def test_a_newer_record_confirms_a_pending_return() -> None:
    setting = Setting()
    now = setting.make_down() + 1
    setting.members.mark_reachable(make_record(1), now)
    again = newer(make_record(1))
    assert told(setting.members.mark_reachable(again, now + 0.1)) == [MemberUp(again)]
    assert setting.members.judge(ReturnDue(node_id(1), now), again, now + 1) == []


def test_one_that_leaves_while_its_return_is_in_doubt_has_left() -> None:
    setting = Setting()
    now = setting.make_down()
    ((timer, due),) = timers(setting.members.mark_reachable(make_record(1), now)).items()
    goodbye = newer(make_record(1), state=MemberState.LEFT)
    assert told(setting.members.left(goodbye, now + 0.1)) == [MemberLeft(goodbye)]
    assert isinstance(timer, ReturnDue)
    assert setting.members.judge(timer, goodbye, due) == []
    assert setting.status() is MemberStatus.LEFT


def test_one_that_comes_back_shortly_before_it_would_go_down_does_not() -> None:
    setting = Setting()
    setting.unlink(NEIGHBOUR)
    steps = setting.mark_unreachable()  # unheard: its last word is remembered
    setting.link(NEIGHBOUR, SETTLED)
    while setting.status() is not MemberStatus.SUSPECT:
        ((timer, now),) = timers(steps).items()
        steps = setting.members.judge(timer, make_record(1), now)
    back = now + DOWN_AFTER - 0.1
    ((down, due),) = timers(steps).items()
    returned = setting.members.mark_reachable(make_record(1), back)
    again = setting.members.judge(down, make_record(1), due)
    assert told(again) == [], "it is reachable"
    assert timers(again) == {down: due + DOWN_AFTER}
    ((timer, due),) = timers(returned).items()
    assert told(setting.members.judge(timer, make_record(1), due)) == [MemberUp(make_record(1))]
    assert setting.members.judge(down, make_record(1), due + 1) == []


# -- 8: forgotten, and never announced ---------------------------------------------------------------------------------


def test_one_that_never_was_in_reach_is_tried_but_never_announced() -> None:
    setting = Setting(0)
    setting.members.learned(node_id(1), START)
    setting.members.learned(node_id(1), START + 1)
    assert setting.status() is None
    assert setting.members.unreachable == [node_id(1)]
    assert setting.members.accused(make_record(1), SETTLED) == []
    assert sum(setting.members.count().values()) == 0
    assert told(setting.members.mark_reachable(make_record(1), SETTLED)) == [MemberUp(make_record(1))]
    assert setting.members.unreachable == []


def test_a_member_out_of_reach_is_forgotten_after_its_time_and_not_before() -> None:
    setting = Setting(2)
    setting.mark_unreachable(accused=True)
    forgotten_at = SETTLED + CONFIG.forget_after_seconds
    assert setting.members.to_forget(forgotten_at) == []
    assert setting.members.to_forget(forgotten_at + 1) == [node_id(1)]
    setting.members.forget(node_id(1))
    setting.members.forget(node_id(1))
    assert setting.status() is None
    assert setting.members.unreachable == []


def test_a_member_that_left_is_forgotten_too() -> None:
    setting = Setting()
    setting.members.left(make_record(1), SETTLED)
    setting.mark_unreachable()
    assert setting.members.to_forget(SETTLED + CONFIG.forget_after_seconds + 1) == [node_id(1)]


def test_members_are_counted_by_what_they_are() -> None:
    setting = Setting(4)
    setting.make_down(1)
    setting.mark_unreachable(2, accused=True)
    setting.members.left(make_record(3), SETTLED)
    assert setting.members.count() == {"alive": 1, "suspect": 1, "down": 1, "left": 1, "unheard": 0}


# -- many at once ------------------------------------------------------------------------------------------------------


def partitions(setting: Setting, numbers: range, now: float = SETTLED) -> list[PartitionSuspected]:
    steps: list[Step] = []
    gone: list[NodeId] = []
    for number in numbers:
        gone.append(node_id(number))
        steps += setting.mark_unreachable(number, now, accused=True)
    return told_of(steps, PartitionSuspected)


def test_losing_a_third_of_the_members_suggests_a_partition() -> None:
    assert partitions(Setting(8), range(1, 4)) == [PartitionSuspected(unreachable=3, reachable=6)]


@pytest.mark.parametrize(("count", "gone"), [(2, 2), (20, 5)], ids=["two of three", "five of twenty-one"])
def test_losing_few_members_is_not_a_partition(count: int, gone: int) -> None:
    assert partitions(Setting(count), range(1, gone + 1)) == []


def test_a_growing_partition_is_told_again_only_when_it_has_more_than_doubled() -> None:
    assert [told.unreachable for told in partitions(Setting(9), range(1, 10))] == [3, 7]


def test_a_second_partition_is_told_after_the_first_has_healed() -> None:
    setting = Setting(6)
    assert len(partitions(setting, range(1, 4))) == 1
    for number in (1, 2, 3):
        setting.members.mark_reachable(make_record(number), SETTLED + 1)
    assert len(partitions(setting, range(1, 4), SETTLED + 2)) == 1


def test_deaths_that_lie_far_apart_are_no_partition_and_hide_none() -> None:
    setting = Setting(9)
    for number in (1, 2, 3):
        assert partitions(setting, range(number, number + 1), SETTLED + 60 * number) == []
    assert partitions(setting, range(4, 7), SETTLED + 600) == [PartitionSuspected(unreachable=3, reachable=4)]


def test_members_whose_successors_are_waiting_are_no_partition() -> None:
    twins = {node_id(10 + number): [make_record(number)] for number in (1, 2, 3)}
    setting = Setting(0)
    setting.members = Members(CONFIG, setting.active, lambda record: twins.get(record.id, []))
    setting.link(NEIGHBOUR, START)
    for number in (1, 2, 3, 4, 11, 12, 13):
        setting.members.mark_reachable(make_record(number), START)
    assert len(setting.members.waiting) == 3
    assert partitions(setting, range(1, 4)) == []


@pytest.mark.parametrize("is_neighbour", [False, True])
def test_a_successor_waits_for_the_verdict_on_an_unreachable_neighbour(is_neighbour: bool) -> None:
    setting = Setting(0)
    setting.members = Members(CONFIG, setting.active, lambda record: [make_record(1)] if record.id == node_id(2) else [])
    setting.link(1 if is_neighbour else 3)
    setting.members.mark_reachable(make_record(1), START)
    setting.mark_unreachable()
    setting.members.mark_reachable(make_record(2), SETTLED)
    expected = (MemberStatus.ALIVE, None) if is_neighbour else (MemberStatus.DOWN, MemberStatus.ALIVE)
    assert (setting.status(1), setting.status(2)) == expected
