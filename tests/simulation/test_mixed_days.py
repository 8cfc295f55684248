"""Days on which the wrong party is easily blamed; and each kind of day finds the fault that it is about."""

from math import inf

import pytest

from pyminuteman.controller.backends import rule
from pyminuteman.controller.backends.checks.reboots import Reboots
from pyminuteman.controller.backends.evidence.probe_records import BackendProbes
from pyminuteman.controller.backends.states import BackendStates
from pyminuteman.health.faults.host_faults import HostFaults
from tests.simulation.worlds import mixed_days

FAULTS = {
    mixed_days.handshakes_in_flight: (BackendStates, "has_met_failure", lambda *_: True),
    mixed_days.flap_before_a_death: (BackendProbes, "has_missed_for_long", False),
    mixed_days.sick_checking_host: (HostFaults, "full_table", lambda *_: None),
    mixed_days.pause_of_a_sticky_backend: (rule, "_moves_clients", lambda *_: True),
    mixed_days.backend_in_a_crash_loop: (BackendProbes, "probation_ends_at", -inf),
    mixed_days.silence_under_overload: (BackendProbes, "hiccups", property(lambda _: 0, lambda *_: None)),
    mixed_days.slow_server_after_a_reboot: (Reboots, "follow", lambda *_: None),
}
DAYS = pytest.mark.parametrize("day", FAULTS, ids=lambda day: day.__name__)


@DAYS
@pytest.mark.parametrize("seed", [*range(4), *(pytest.param(seed, marks=pytest.mark.variant) for seed in range(4, 12))])
def test_the_day_does_no_more_harm_than_its_fault(day, seed: int) -> None:
    assert day(seed) == []


@DAYS
def test_a_planted_fault_is_found(day, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(*FAULTS[day])
    assert any(map(day, range(12)))
