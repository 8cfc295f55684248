"""Who may start a check, when it is due, and when it counts as late."""

from itertools import islice, product
from math import inf

import pytest

from pyminuteman.health.running.lateness import Lateness
from pyminuteman.health.running.timetable import Timetable
from pyminuteman.health.running.turns import (
    PLACE_SECONDS,
    Need,
    Owner,
    Turns,
    descriptor_budget,
    first_delays,
    on_tick,
    pace_of,
    share,
)

A, B = Owner("a", Need.PLACE), Owner("b", Need.PLACE)


def offer(turns: Turns[str], owner: Owner, count: int) -> int:
    """Start as many of an owner's checks as are allowed, and return how many that was."""
    before = len(turns.running)
    for number in range(count):
        if turns.admit(check := f"{owner.name}{number}", owner, 0):
            turns.hold(check, owner, 0)
    return len(turns.running) - before


# RLIM_INFINITY is -1 on Python 3.14, and 2**64 - 1 from 3.15 on.
@pytest.mark.parametrize(
    ("limit", "budget"), [(256, 64), (1024, 256), (4096, 1792), (65536, 16384), (-1, 16384), (2**64 - 1, 16384)]
)
def test_checks_leave_descriptors_for_the_rest_of_the_process(limit, budget) -> None:
    assert descriptor_budget(limit) == budget


@pytest.mark.parametrize(("one", "other"), list(product([0, 1, 63, 64, 65, 128, 255, 1000], repeat=2)))
def test_both_sides_together_keep_to_the_limits(one, other) -> None:
    shares = share(256, other), share(256, one)
    assert min(one, shares[0]) + min(other, shares[1]) <= 256
    assert min(one, shares[0] // 2) + min(other, shares[1] // 2) <= 128, "those that have timed out"
    assert min(shares) >= 128
    assert other or shares[0] == 256


def test_fewer_descriptors_count_once_the_running_checks_have_ended() -> None:
    turns = Turns[str](100, 10)
    assert offer(turns, A, 6) == 5
    turns.resize(4)
    for number in range(4):
        assert turns.take(0) is None
        turns.release(f"a{number}")
    assert turns.take(0) == "a5"


def test_a_place_is_given_up_after_a_short_time_and_owners_take_turns() -> None:
    turns = Turns[str](1, 100)
    assert (offer(turns, A, 5), offer(turns, B, 1), turns.take(0), turns.due) == (1, 0, None, PLACE_SECONDS)
    assert turns.take(PLACE_SECONDS) == "a1"
    turns.hold("a1", A, PLACE_SECONDS)
    assert turns.take(PLACE_SECONDS) is None
    turns.release("a1")
    assert turns.take(PLACE_SECONDS) == "b0"


def test_one_owner_gets_half_of_the_descriptors() -> None:
    turns = Turns[str](100, 10)
    assert (offer(turns, A, 7), turns.take(0), turns.due, offer(turns, B, 1)) == (5, None, inf, 1)
    turns.release("b0")
    turns.release("a0")
    assert turns.take(0) == "a5"


def test_checks_that_timed_out_get_half_of_the_descriptors_and_need_no_place() -> None:
    turns = Turns[str](1, 10)
    assert sum(offer(turns, Owner(name, Need.SPARE_DESCRIPTOR), 1) for name in "abcdefg") == 5
    assert sum(offer(turns, Owner(name, Need.DESCRIPTOR), 1) for name in "hijklmn") == 5
    assert turns.due == inf
    for check in ("a0", "b0"):
        turns.release(check)
    assert [turns.take(0), turns.take(0)] == ["m0", "f0"]


def test_a_program_runs_only_so_often_however_long_it_takes() -> None:
    turns = Turns[str](2, 100)
    assert (offer(turns, Owner("a", Need.PLACE, is_program=True), 3), turns.take(100)) == (2, None)


def test_a_withdrawn_check_never_starts() -> None:
    turns = Turns[str](1, 100)
    offer(turns, A, 2)
    for _ in range(2):
        turns.withdraw("a1", A)
        turns.release("a0")
    assert (turns.take(1), turns.waiting, turns.running) == (None, {}, {})


def test_a_timetable_gives_what_is_due_and_forgets_what_is_removed() -> None:
    table = Timetable[str]()
    for item, at in (("late", 3), ("one", 2), ("two", 2), ("three", 2), ("gone", 1)):
        table.add(item, at)
    for item, at in (("gone", 1), ("gone", 1), ("three", 2)):
        table.discard(item, at)
    assert (table.due, table.take(1.9, 9)) == (2, [])
    assert [sorted(table.take(2, 1) + table.take(2, 1)), table.take(2, 9)] == [["one", "two"], []]
    for at in range(10, 1000):
        table.add("brief", at)
        table.discard("brief", at)
    assert len(table._times) < 100
    assert (table.take(5, 9), table.due) == (["late"], inf)


def test_only_lasting_delays_are_late() -> None:
    lateness = Lateness[str]()
    counts = []
    for now, delay in ((0, 0), (30, 28), (32, 0), (35, 1), (38, 1), (41, 1), (43, 0.4)):
        lateness.note_start("web", delay, 2, now)
        counts.append(lateness.count([], now))
        assert lateness.is_behind("web") == (delay > 0.5)
    assert counts == [0, 0, 0, 0, 0, 1, 0]


def test_a_check_that_does_not_get_its_turn_is_late() -> None:
    assert Lateness[str]().count([("old", 0), ("new", 5)], 10) == 1


@pytest.mark.parametrize("backends", [1000, 10_000, 100_000])
def test_slow_servers_leave_places_for_any_number_of_checks_that_have_a_verdict(backends) -> None:
    per_second = backends / 2
    assert per_second * pace_of(int(per_second * 3600), is_confirmed=True).place_seconds == pytest.approx(25)
    assert pace_of(int(per_second * 3600), is_confirmed=False).place_seconds == PLACE_SECONDS


def test_a_tick_never_delays_a_check_and_spares_short_pauses_and_timeouts() -> None:
    assert on_tick(12.049, 10, 1) == on_tick(12.001, 10, 1) == pytest.approx(12)
    assert on_tick(12.049, 11.9, 1) == 12.049
    assert on_tick(12.049, 10, 0.1) == 12.049


def test_many_first_checks_begin_in_waves_of_600_every_half_second() -> None:
    assert list(islice(first_delays(), 1201)) == [0.0] * 600 + [0.5] * 600 + [1.0]
