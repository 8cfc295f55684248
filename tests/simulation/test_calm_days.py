"""While every backend is healthy, no connection is refused or cut; and the checker finds each fault that once broke this."""

import pytest

from tests.simulation import calm_faults
from tests.simulation.worlds.calm_days import run_seed

FAULTS = {
    # Each with the harm that it does, and a seed that shows it. That seed is tried first, which saves up to a minute.
    calm_faults.silence_is_proof: ("to the replica", 1),
    calm_faults.suspicion_is_proof: ("cuts connections", 0),
    calm_faults.probes_are_impatient: ("for too long", 19),
    calm_faults.doubts_have_no_limit: ("for too long", 7),
    calm_faults.slow_start_changes_the_scheduler: ("changed the scheduler", 0),
}


@pytest.mark.parametrize("seed", [*range(8), *(pytest.param(seed, marks=pytest.mark.variant) for seed in range(8, 60))])
def test_harmless_events_do_no_harm(seed: int) -> None:
    outcome = run_seed(seed)
    assert not outcome.findings, "\n".join((*outcome.story[-40:], *outcome.findings))
    assert outcome.judged["syncs"]


@pytest.mark.parametrize("plant", FAULTS, ids=lambda plant: plant.__name__)
def test_a_planted_fault_is_found(plant, monkeypatch: pytest.MonkeyPatch) -> None:
    plant(monkeypatch)
    harm, first = FAULTS[plant]
    assert any(harm in finding for seed in (first, *range(60)) for finding in run_seed(seed).findings)
