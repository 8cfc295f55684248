"""The cluster, from two hundred seeds (`make simulate` has more): one test a family of trouble.

A seed that fails is told as a story, with how to replay it.
"""

import sys
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import Executor

import pytest

from pyminuteman.testing.simulation.runner import run_seed, seed_pool
from pyminuteman.testing.simulation.scenarios import FAMILIES, family_of

SEEDS = 200
ONCE_FAILED = (719, 737)
"""A replaced host whose contacts are all dead; a member that waited for a twin which was accused later."""
STORIES_SHOWN = 2
ALWAYS_JUDGED = {"ViewsBounded", "LinksSymmetric", "GraphConnected", "MembersAgree", "RoutesHold", "MulticastOnce"}
ALSO_JUDGED = {
    "deaths": {"DetectionInTime", "NoFalseAlarms", "NoResurrection"},
    "restarts": {"NoResurrection"},
    "pauses": {"NoFalseAlarms", "RecoveryInTime"},
    "partitions": {"NoFalseAlarms", "NoResurrection"},
    "losses": {"DetectionInTime", "NoFalseAlarms", "NoResurrection"},
    "upgrade": {"NoResurrection"},
    "keys": {"KeysRotate"},
    "chaos": {"NoFalseAlarms", "NoResurrection"},
}
"""What each family is for: a checker that never had anything to judge would pass for the wrong reason."""


@pytest.fixture(scope="module")
def pool() -> Iterator[Executor]:
    with seed_pool() as made:
        yield made


@pytest.mark.parametrize(
    "family", [pytest.param(family, marks=() if family == "chaos" else pytest.mark.variant) for family in FAMILIES]
)
def test_the_cluster_converges_in_every_scenario(pool: Executor, family: str) -> None:
    seeds = [seed for seed in (*range(SEEDS), *ONCE_FAILED) if family_of(seed) == family]
    began = time.perf_counter()
    judged: Counter[str] = Counter()
    failed = []
    for outcome in pool.map(run_seed, seeds):
        judged.update(outcome.judged)
        if not outcome.passed:
            failed.append(outcome)
    print(f"{family}: {len(seeds)} seeds in {time.perf_counter() - began:.1f} s", file=sys.stderr)  # noqa: T201 - progress
    stories = "\n".join(outcome.report() for outcome in failed[:STORIES_SHOWN])
    again = ",".join(str(outcome.scenario.seed) for outcome in sorted(failed, key=lambda outcome: outcome.scenario.seed))
    assert not failed, f"{stories}\n{len(failed)} of {len(seeds)} seeds failed: make simulate SEEDS={again}"
    assert {name for name in ALWAYS_JUDGED | ALSO_JUDGED[family] if not judged[name]} == set()


def test_a_node_that_was_dropped_as_failed_while_the_cluster_formed_is_back_at_once() -> None:
    outcome = run_seed(370)
    assert outcome.passed, outcome.report()
