"""Programs import this wait from the module of a master's state."""

from __future__ import annotations

from math import inf

from pyminuteman.sources.mesos.state import Readiness


def test_a_leader_of_long_standing_is_believed_at_once() -> None:
    ready = Readiness(100.0, recovering=False, agents_seconds=600.0, tasks_seconds=10.0)
    assert ready.check(100.0, recovering=False, waiting=False)
    assert (ready.due, str(ready)) == (inf, "ready")


def test_a_new_leader_is_given_time_for_its_agents_and_then_for_their_tasks() -> None:
    ready = Readiness(100.0, recovering=True, agents_seconds=600.0, tasks_seconds=10.0)
    assert not ready.check(200.0, recovering=True, waiting=False)
    assert not ready.check(201.0, recovering=False, waiting=False)
    assert ready.check(211.0, recovering=False, waiting=False)
