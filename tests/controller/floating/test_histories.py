"""Properties of the election in random histories of a simulated LAN."""

import pytest

from tests.simulation.worlds import lan_faults as faults
from tests.simulation.worlds.lan_faults import run_calm_seed, run_seed


@pytest.mark.parametrize("seed", range(20))
def test_after_any_faults_each_address_has_one_holder_that_the_clients_know(seed: int) -> None:
    faults.check_rates(run_seed(seed))


@pytest.mark.parametrize("seed", range(20))
def test_on_a_calm_day_nothing_moves(seed: int) -> None:
    faults.check_rates(run_calm_seed(seed))


def test_a_seed_is_one_history() -> None:
    assert run_seed(2).story.digest == run_seed(2).story.digest != run_seed(3).story.digest
