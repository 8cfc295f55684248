"""The advice for a refused address and for a VIP that fails open fits the cause."""

import pytest

from pyminuteman.views.problems.vips import explain_refusal, failed_open
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend
from pyminuteman.vips.policy import Networks, Policy, Rule
from tests.api.double import observation
from tests.support.api.three_hosts import HOSTS, ONE, THREE, TWO, desired

BACKEND = Backend("10.0.0.5", 80)
CLAIM = Claim(VIP.tcp("10.200.0.1", 80, [BACKEND]), "files")


@pytest.mark.parametrize(
    ("networks", "words"),
    [(["198.18.0.0/15"], "198.18.0.0/15). Add its network to ipvs.managed"), ([], "vip_networks of a [[policy.rule]]")],
)
def test_a_refused_address_gets_a_short_remedy(networks: list[str], words: str) -> None:
    (refusal,) = Policy((Rule(vip_networks=Networks(*networks)),)).judge([CLAIM]).refusals
    text = explain_refusal(refusal)
    assert words in text
    assert "claim" not in text
    assert len(text.split()) <= 30


@pytest.mark.parametrize("is_unhealthy", [True, False])
def test_trace_is_not_advised_for_a_failed_check(*, is_unhealthy: bool) -> None:
    state = desired(unhealthy={(None, node) for node in (ONE, TWO, THREE)}) if is_unhealthy else desired(down=" ".join(HOSTS))
    (_, text), *_ = failed_open(observation(desired=state))
    assert ("correct the check" in text, "minuteman trace" in text) == (is_unhealthy, not is_unhealthy)
