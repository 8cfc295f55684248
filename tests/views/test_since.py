"""After a restart, a time is the true one, or says that the state has lasted at least since then."""

from dataclasses import replace
from datetime import UTC, datetime
from typing import Any

import pytest
from msgspec import to_builtins

from pyminuteman.cli.members.list import member_lines
from pyminuteman.controller.events.failure_history import Failures
from pyminuteman.controller.operators.overrides import Override
from pyminuteman.controller.status.snapshot import Observation, rfc3339
from pyminuteman.membership import Member, MemberStatus
from pyminuteman.views.node import members_view
from pyminuteman.views.since import Since, backend_since, member_since
from pyminuteman.vips.resolution import Reason
from pyminuteman.vips.table.state_times import VIPTimes
from tests.api.double import CLOCK, DEAD, WALL, record
from tests.support.api.three_hosts import THREE, WEB, desired, seen, summary

START = int(WALL) - 600
EARLIER = START - 5000
HOST = record(DEAD, "three", "10.0.0.3")


def restarted(status: MemberStatus = MemberStatus.ALIVE, at: float = START, epoch: int = 1, **more: Any) -> Observation:
    member = Member(replace(HOST, epoch=epoch), status, CLOCK - (WALL - at))
    more.setdefault("state_times", {WEB: VIPTimes(START)})
    observation = seen(started_at=START, **more)
    return replace(observation, me=replace(observation.me, epoch=START - 3), members={DEAD: member})


@pytest.mark.parametrize(
    ("observation", "expected"),
    [
        pytest.param(restarted(at=START + 100, epoch=EARLIER), Since(START + 100), id="returned later"),
        pytest.param(restarted(at=START + 1, epoch=EARLIER), Since(EARLIER), id="found alive"),
        pytest.param(restarted(at=START + 1, epoch=40), Since(START + 1, at_least=True), id="booted without a clock"),
        pytest.param(restarted(MemberStatus.DOWN, EARLIER), Since(EARLIER), id="lost in an earlier run"),
        pytest.param(restarted(MemberStatus.DOWN, START - 2), Since(START - 2, at_least=True), id="lost between runs"),
        pytest.param(
            restarted(MemberStatus.DOWN, died_at={DEAD: EARLIER}), Since(EARLIER, at_least=True), id="found by others"
        ),
    ],
)
def test_the_time_of_a_member(observation: Observation, expected: Since) -> None:
    assert member_since(observation, observation.members[DEAD]) == expected


@pytest.mark.parametrize(
    ("failures", "first", "reason", "expected"),
    [
        pytest.param(Failures(), START, None, Since(START, at_least=True), id="found in"),
        pytest.param(Failures(), START + 100, None, Since(START + 100), id="added later"),
        pytest.param(Failures(1, START + 5), START, Reason.UNHEALTHY, Since(START + 5, at_least=True), id="found failing"),
        pytest.param(Failures(2, START + 9), START, Reason.UNHEALTHY, Since(START + 9), id="failed again"),
        pytest.param(Failures(1, START + 99), START, Reason.UNHEALTHY, Since(START + 99), id="failed later"),
        pytest.param(Failures(1, START + 99), START + 95, Reason.UNHEALTHY, Since(START + 99, at_least=True), id="late source"),
        pytest.param(Failures(1, START + 5), START, Reason.DOWN, Since(EARLIER), id="its host was lost"),
        pytest.param(Failures(), START, Reason.DRAINED, Since(EARLIER + 1), id="drained"),
        pytest.param(Failures(), START, Reason.OPERATOR, Since(EARLIER + 2), id="weight 0"),
    ],
)
def test_the_time_of_a_backend(failures: Failures, first: float, reason: Reason | None, expected: Since) -> None:
    observation = restarted(MemberStatus.DOWN, EARLIER, failures={WEB: {THREE: failures}}, state_times={WEB: VIPTimes(first)})
    drain, weight = Override("anna", EARLIER + 1), Override("bob", EARLIER + 2)
    assert backend_since(observation, WEB, THREE, reason, host=HOST, drain=drain, weight=weight) == expected


@pytest.mark.parametrize(("lost_at", "at_least"), [(EARLIER, False), (START, True)])
def test_the_summary_and_the_list_of_members_have_these_times(lost_at: int, at_least: bool) -> None:
    observation = restarted(MemberStatus.DOWN, lost_at, desired=desired(down="10.0.0.3"))
    times = [(finding.since, finding.since_at_least) for finding in summary(observation).findings]
    assert times == 2 * [(rfc3339(lost_at), at_least)]
    members = {"members": [to_builtins(member) for member in members_view(observation).members]}
    *_, line = member_lines(members, datetime.fromtimestamp(WALL, UTC), wide=False)
    assert ("at least 10m" in line) is at_least
