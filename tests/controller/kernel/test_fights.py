"""When repairs count as a fight."""

from pyminuteman.controller.kernel.fights import Fight, Stage


def test_a_fight_begins_with_ten_repairs_in_a_minute_and_ends_after_a_calm() -> None:
    fight = Fight()
    assert {fight.note_repair(now) for now in range(0, 200, 10)} == {Stage.NONE}
    stages = [fight.note_repair(now) for now in range(1000, 1011)]
    assert stages == [*[Stage.NONE] * 9, Stage.BEGINS, Stage.GOES_ON]
    assert (fight.is_on(1020), fight.is_on(1030), fight.note_repair(1030)) == (True, False, Stage.NONE)
