"""A server that works gets its clients when its health page moves, and while the hosts that define its VIP are away."""

import pytest

from pyminuteman.controller.backends.checks import doubtful_marks, vacancies
from pyminuteman.controller.backends.checks.stand_ins import StandIns
from tests.simulation.worlds.health_pages import run_seed

QUICK = (32, 4, 1, 2, 18, 3, 11)
"""Each event, also with a removal that is not held back, a check with a secret, and a restart of the only stand-in."""


@pytest.mark.parametrize(
    "seed", [*QUICK, *(pytest.param(seed, marks=pytest.mark.variant) for seed in range(40) if seed not in QUICK)]
)
def test_clients_go_to_the_servers_that_work(seed: int) -> None:
    outcome = run_seed(seed)
    assert not outcome.findings, "\n".join((*outcome.story[-40:], *outcome.findings))
    assert outcome.judged["syncs"]


@pytest.mark.variant
@pytest.mark.parametrize(
    ("fault", "harm", "seed"),
    [
        pytest.param((doubtful_marks, "blames_the_check", lambda _: False), "which works", 0, id="no check is wrong"),
        pytest.param((doubtful_marks, "WRONG_SECONDS", 1e9), "which works", 0, id="its marks never end"),
        pytest.param((doubtful_marks, "blames_the_check", bool), "which says no", 1, id="every check is wrong"),
        pytest.param((doubtful_marks, "UNCHECKED_SECONDS", 1e9), "which works", 18, id="an unchecked mark counts"),
        pytest.param((vacancies.Vacancies, "is_my_turn", lambda *_: False), "which works", 2, id="nobody stands in"),
        pytest.param((vacancies, "_STARTING_SECONDS", 0.0), "which says no", 11, id="old results count"),
        pytest.param((StandIns, "_counts", lambda *_: True), "which works", 3, id="an allow list counts"),
    ],
)
def test_the_checker_finds_a_planted_fault(monkeypatch: pytest.MonkeyPatch, fault, harm: str, seed: int) -> None:
    monkeypatch.setattr(*fault)
    assert any(harm in finding for finding in run_seed(seed).findings)
