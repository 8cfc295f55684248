"""A seed is a run: the same in every process, whatever that process hashes with; and two seeds are two."""

import os
import subprocess
import sys

from pyminuteman.testing.simulation.runner import run_seed
from pyminuteman.testing.simulation.scenarios import FAMILIES, draw
from tests.conftest import ROOT

SEEDS = tuple(range(len(FAMILIES)))
PROGRAM = f"""
from pyminuteman.testing.simulation.runner import run_seed
for seed in {SEEDS}:
    print(run_seed(seed).digest)
"""


def traces_of(program: str) -> list[list[str]]:
    """What it prints, with each of two hash seeds."""
    environments = ({**os.environ, "PYTHONHASHSEED": hash_seed} for hash_seed in ("1", "2"))
    return [
        subprocess.check_output([sys.executable, "-c", program], cwd=ROOT, env=env, text=True).split() for env in environments
    ]


def test_the_same_seed_gives_the_same_trace_in_processes_with_different_hash_seeds() -> None:
    traces = traces_of(PROGRAM)
    assert len(traces[0]) == len(SEEDS)
    assert traces[0] == traces[1]
    assert len(set(traces[0])) == len(SEEDS)
    assert run_seed(SEEDS[0]).digest == traces[0][0]


WORLDS = """
from tests.simulation.worlds import balancing, calm_days, definitions, returns
for world, seed in (balancing, 0), (calm_days, 3), (definitions, 1), (returns, 4):
    print(world.run_seed(seed).digest)
"""


def test_whole_nodes_give_the_same_tables_at_the_same_times_in_every_process() -> None:
    traces = traces_of(WORLDS)
    assert len(set(traces[0])) == 4
    assert traces[0] == traces[1]


def test_a_seed_draws_the_same_scenario_each_time() -> None:
    assert [draw(seed) for seed in range(70)] == [draw(seed) for seed in range(70)]
    assert {draw(seed).family for seed in range(len(FAMILIES))} == set(FAMILIES)
