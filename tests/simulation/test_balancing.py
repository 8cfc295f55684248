"""Nothing that works is lost to ignorance, and nothing dead is kept, in a hundred worlds.

Each fault that was there is found when it is put back.
"""

import sys
import time
from typing import Any

import pytest

from pyminuteman._util.verdict import Verdict
from pyminuteman.addresses import NodeId
from pyminuteman.controller import restart
from pyminuteman.controller.backends import rule
from pyminuteman.controller.backends.checks.targets import CheckTargets
from pyminuteman.controller.backends.grading.grader import Grader
from pyminuteman.controller.backends.grading.view import DecisionView
from pyminuteman.controller.backends.probes import schedule
from pyminuteman.controller.backends.states import BackendStates
from pyminuteman.controller.backends.steering import Steering
from pyminuteman.controller.claims.absences import Absences
from pyminuteman.controller.claims.entries import ClaimTable
from pyminuteman.controller.claims.yielding import Yielding
from pyminuteman.controller.controller import Controller
from pyminuteman.controller.kernel import held_back
from pyminuteman.controller.kernel.intentions import NO_INTENTIONS
from pyminuteman.ipvs.planning.shrinkage import Shrinkage
from pyminuteman.sources.base import SourceState
from pyminuteman.sources.mesos import marathon_state
from pyminuteman.testing.simulation.runner import seed_pool
from pyminuteman.vips.choosing.standing import Trouble
from pyminuteman.vips.claims import Claim
from tests.simulation.worlds import daemon
from tests.simulation.worlds.balancing import run_seed

SEEDS = 120
RARELY_JUDGED = {"dead host removed at the wrong time": 1 / 10, "unlisted destination kept": 1 / 4}
"""The least share of seeds that must test a property, where that is below a third."""


def test_live_backends_are_kept_and_dead_ones_removed() -> None:
    began = time.perf_counter()
    with seed_pool() as pool:
        outcomes = list(pool.map(run_seed, range(SEEDS), chunksize=5))
    print(f"{SEEDS} seeds in {time.perf_counter() - began:.1f} s", file=sys.stderr)  # noqa: T201 - progress
    failed = [outcome for outcome in outcomes if outcome.findings]
    told = "\n".join(
        "\n".join((f"== seed {outcome.seed}", *outcome.story[-30:], *outcome.findings[:5])) for outcome in failed[:3]
    )
    assert not failed, f"{told}\n{len(failed)} of {SEEDS} seeds failed: {[outcome.seed for outcome in failed]}"
    for judged in outcomes[0].judged:
        share = RARELY_JUDGED.get(judged, 1 / 3)
        assert sum(bool(outcome.judged[judged]) for outcome in outcomes) > share * SEEDS, judged


@pytest.mark.parametrize(
    "seed",
    [504, 560, 599],
    ids=["two hosts return together", "a host takes a failing check over", "a node restarts after two hosts died"],
)
def test_a_seed_that_has_failed_passes(seed: int) -> None:
    assert not run_seed(seed).findings


def _forget_health(task: Any, checks: int) -> bool:
    """What has no result is ill."""
    results = task.get("healthCheckResults") or ()
    return len(results) >= max(checks, 1) and all(row["alive"] for row in results)


def _only_of_unread_sources(claims: ClaimTable, node: NodeId, source: str, state: SourceState | None, _: object) -> list[Claim]:
    return claims.claims_by(node, source) if state is None else []


def _by_gossip_alone(gossip: rule.Gossip, probe: object, *, has_lasted: bool, right: Any = rule.grade_host) -> object:
    return right(gossip, Verdict.BAD if gossip is rule.Gossip.SUSPECTED else probe, has_lasted=has_lasted)


def _leaves(membership: Any, store: Any, _: object) -> object:
    return restart.announce_exit(membership, store, lambda: True)


SPEECH = sys.modules["pyminuteman.controller.claims.own"]
FAULTS: dict[str, tuple[object, str, object, int]] = {
    # Where it was, what was wrong there, and the first seed that finds it: tried first, for it saves a minute.
    "a Marathon without results has no healthy tasks": (marathon_state, "_healthy", _forget_health, 269),
    "a VIP that cannot be understood is wanted by nobody": (SPEECH, "_retained", _only_of_unread_sources, 0),
    "a source that cannot be read wants nothing": (SPEECH, "_retained", lambda *_: [], 0),
    "a daemon that begins forgets who was out": (Steering, "_inherit", lambda *_: True, 0),
    "the daemon's death is the host's": (rule, "grade_host", _by_gossip_alone, 9),
    "a dead host is drained for ever": (schedule, "DEAD_SECONDS", 1e9, 11),
    "a pause cuts connections": (schedule, "DEAD_SECONDS", 1.0, 11),
    "a backend returns with its host": (DecisionView, "doubt", lambda *_: None, 0),
    "failing connections are ignored": (BackendStates, "suspect", lambda *_: None, 0),
    "another node's report is a verdict": (rule, "_of_report", lambda *_: Trouble.UNHEALTHY, 29),
    "other nodes' reports are ignored": (Grader, "_follow_reports", lambda *_: iter(()), 13),
    "a VIP dies with its claimant": (Absences, "_begin", lambda *_: None, 155),
    "a loss is never held back": (Shrinkage, "exceeds", lambda *_: False, 6),
    "what was held back goes when half of it returns": (held_back, "QUIET_SECONDS", 0.0, 6),
    "a daemon that is restarted leaves": (daemon, "announce_exit", _leaves, 0),
    "backends without a daemon are checked by nobody": (CheckTargets, "elsewhere", lambda *_: {}, 15),
    "a node that cannot read does not yield": (Yielding, "effective", lambda _self, sources, _own: sources, 8),
    "an order is held back like a loss": (Controller, "intentions", lambda _self: NO_INTENTIONS, 42),
}
SEEDS_FOR_A_FAULT = 60


@pytest.mark.parametrize("fault", FAULTS)
def test_a_reintroduced_bug_is_detected(fault: str, monkeypatch: pytest.MonkeyPatch) -> None:
    *place, found_by = FAULTS[fault]
    monkeypatch.setattr(*place)
    assert any(run_seed(seed).findings for seed in (found_by, *range(SEEDS_FOR_A_FAULT)))
