"""The problem of health checks that a restart has stopped."""

import pytest

from pyminuteman.controller.status.snapshot import RunnerStatus
from pyminuteman.sources.base import SourceState, SourceStatus
from pyminuteman.views.problems.checks import of_kept_claims
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend, VIPKey
from pyminuteman.vips.policy import Judgement
from tests.api.double import ME, OTHER, WEB, observation

OUTSIDE = (Backend("192.0.2.1", 80),)
ON_MEMBER = (Backend("10.0.0.1", 80, agent="10.0.0.1"),)


def claim(backends: tuple[Backend, ...], check: str | None = None, *, node: object = ME, key: VIPKey = WEB) -> Claim:
    return Claim(VIP(key, backends), "deploy", str(node), check_kind=check)


def texts(*claims: Claim, state: SourceState | None = None, reason: str = "") -> list[str]:
    runner = RunnerStatus("deploy", "push:", state, SourceStatus(reason=reason))
    return [text for _, text in of_kept_claims(observation(runners=(runner,), judgement=Judgement(claims)))]


@pytest.mark.parametrize("kept", [claim(ON_MEMBER, "http"), claim(OUTSIDE)])
def test_a_check_that_only_its_source_could_describe_is_reported_with_the_fix(kept: Claim) -> None:
    (text,) = texts(kept)
    assert f"checks of {WEB} have stopped" in text
    assert "Push its document again" in text
    assert "Correct the problem" in texts(kept, reason="no such file")[0]
    assert "Correct the problem" in texts(kept, state=SourceState(unknown=frozenset({WEB})))[0]


def test_checks_that_go_on_are_no_problem() -> None:
    checked = claim(OUTSIDE, "http")
    assert texts(claim(ON_MEMBER)) == []
    assert texts(claim(OUTSIDE, key=VIPKey.udp("11.0.0.1", 53))) == []
    assert texts(checked, claim(OUTSIDE, "http", node=OTHER)) == []
    assert texts(checked, state=SourceState((checked.vip,))) == []
    assert texts(checked, state=SourceState((checked.vip,), unknown=frozenset({None}))) == []
