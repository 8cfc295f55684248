"""Innocent protocols get no backend passed over, grey backends are passed over, and the checker finds planted faults."""

import pytest

from pyminuteman.controller.backends.evidence import comparison
from pyminuteman.controller.backends.watchers import outliers
from pyminuteman.host.second_chance import sampling
from pyminuteman.vips.choosing import choice
from tests.simulation.worlds import sampling_host
from tests.simulation.worlds.look_alikes import KINDS, run_seed

ONCE_FALSE_ALARMS = (120, 139, 835, 1038, 308, 368)
"""In the first four, the clients change for all backends at once. In the others, the only sibling has just joined."""


def siblings_are_not_compared(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(comparison, "_COINCIDENCE", 1.0)
    patch.setattr(comparison._Sibling, "is_better", lambda *_: True)


def nothing_is_judged(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(comparison.Panel, "judge", lambda *_: None)


def there_is_no_trial(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(comparison, "phase", lambda **_: comparison.Lag.PASSED_OVER)
    patch.setattr(outliers, "_FOLLOWED_SECONDS", 1e9)


def any_number_is_passed_over(patch: pytest.MonkeyPatch) -> None:
    right = choice._lagging
    patch.setattr(comparison._Sibling, "is_better", lambda *_: True)
    patch.setattr(outliers, "nlargest", lambda _, items, key: sorted(items, key=key))
    patch.setattr(choice, "_lagging", lambda used, group, protocol: right(used, group[:1], protocol))


FAULTS = {
    # Each with the harm that it does, and the kind of day that shows it.
    siblings_are_not_compared: ("the healthy", "innocent"),
    nothing_is_judged: ("is not passed over", "grey"),
    there_is_no_trial: ("the mended", "grey"),
    any_number_is_passed_over: ("more than half", "hostile"),
}


@pytest.mark.parametrize(
    "seed", [*range(36), *ONCE_FALSE_ALARMS, *(pytest.param(seed, marks=pytest.mark.variant) for seed in range(36, 120))]
)
def test_only_grey_backends_are_passed_over_and_never_more_than_half(seed: int) -> None:
    outcome = run_seed(seed)
    assert not outcome.findings, "\n".join((*outcome.story[-40:], *outcome.findings))


@pytest.mark.parametrize("plant", FAULTS, ids=lambda plant: plant.__name__)
def test_a_planted_fault_is_found(plant, monkeypatch: pytest.MonkeyPatch) -> None:
    plant(monkeypatch)
    harm, kind = FAULTS[plant]
    seeds = (seed for seed in range(36) if KINDS[seed % len(KINDS)] == kind)
    assert any(harm in finding for seed in seeds for finding in run_seed(seed).findings)


def test_the_model_samples_as_often_as_the_rules_do() -> None:
    assert sampling_host._SAMPLES_PER_SECOND == sampling._PER_SECOND
    assert sampling_host._SAMPLES_OF_A_BACKEND == sampling._OF_A_BACKEND_PER_SECOND
