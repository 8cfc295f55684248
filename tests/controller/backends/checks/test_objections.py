"""When a node's objection to a backend stands, and when it gives way to another node's pass."""

from dataclasses import replace

import pytest

from pyminuteman.controller.backends.checks.objections import Objection, has_cause
from pyminuteman.health.monitor import Health
from pyminuteman.health.results import Result

PASSES = Health(healthy=True, confirmed=True, since=0)
FAILS = Health(healthy=False, confirmed=True, since=0, reason="refused", failure=Result.REFUSED)
RISES = replace(FAILS, reason="")
UNDECIDED = replace(PASSES, confirmed=False)
MISSED_ONCE = replace(UNDECIDED, reason="no answer", failure=Result.SILENT)


def after(*steps, fall_seconds: float = 3.0) -> bool:
    """Each step has a time, this node's result, and what the other node does: it is "away", "fails" or "passes"."""
    objection = Objection()
    for now, own, other in steps:
        live = set() if other == "away" else {"other"}
        passing = {"other"} if other == "passes" else set()
        objection = objection.follow(own, live=live, passing=passing, fall_seconds=fall_seconds, now=now)
    return objection.stands


@pytest.mark.parametrize(
    ("own", "is_published", "fails_closed", "is_cause"),
    [
        (FAILS, False, False, True),
        (RISES, False, False, True),
        (PASSES, True, True, False),
        (UNDECIDED, False, True, False),
        (UNDECIDED, True, False, True),
        (None, True, False, True),
        (None, False, True, False),
        (MISSED_ONCE, False, True, True),
        (MISSED_ONCE, False, False, False),
    ],
)
def test_which_results_are_a_cause(own, is_published, fails_closed, is_cause) -> None:
    assert has_cause(own, is_published=is_published, fails_closed=fails_closed) is is_cause


def test_a_pass_counts_at_once_only_if_its_node_was_seen_without_it_since_its_return() -> None:
    assert not after((0, FAILS, "fails"), (1, FAILS, "passes"))
    assert after((0, FAILS, "fails"), (1, FAILS, "away"), (2, FAILS, "passes"))
    assert not after((0, FAILS, "away"), (1, FAILS, "passes"), (2, FAILS, "fails"), (3, FAILS, "passes"))


@pytest.mark.parametrize("own", [RISES, None])
def test_it_stands_for_as_long_as_the_own_check_needs_to_rise(own) -> None:
    assert after((0, own, "passes"), (1000, own, "passes"))


def test_a_check_that_goes_on_failing_gives_way_until_the_other_node_is_away_again() -> None:
    assert after((0, FAILS, "passes"), (9, FAILS, "passes"))
    gave_way = (0, FAILS, "passes"), (10, FAILS, "passes")
    assert not after(*gave_way)
    assert not after(*gave_way, (11, RISES, "passes"))
    assert after(*gave_way, (11, FAILS, "away"), (12, FAILS, "passes"))


def test_the_other_check_gets_its_time_to_find_that_a_rising_backend_fails_again() -> None:
    demoted = replace(FAILS, passed_at=50)
    assert after((0, RISES, "passes"), (79, demoted, "passes"), fall_seconds=30)
    assert not after((0, RISES, "passes"), (80, demoted, "passes"), fall_seconds=30)
