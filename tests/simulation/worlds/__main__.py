"""``python -m tests.simulation.worlds WORLD SEEDS``: print what the checkers find, and the whole story of a single seed."""

import argparse
import sys

from pyminuteman.testing.simulation.__main__ import seeds_in
from pyminuteman.testing.simulation.runner import seed_pool
from pyminuteman.testing.simulation.story import Story
from tests.simulation.worlds import balancing, calm_days, definitions, health_pages, look_alikes, returns

_MODULES = balancing, calm_days, definitions, health_pages, look_alikes, returns
WORLDS = {world.__name__.rpartition(".")[2]: world for world in _MODULES}


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.worlds", description=__doc__)
    parser.add_argument("world", choices=WORLDS)
    parser.add_argument("seeds", type=seeds_in, help="such as 7, 0-499 or 3,5,100-200")
    options = parser.parse_args()
    run_seed, failed = WORLDS[options.world].run_seed, 0
    with seed_pool() as pool:
        is_single = len(options.seeds) == 1
        for outcome in [run_seed(options.seeds[0], Story(sys.stdout))] if is_single else pool.map(run_seed, options.seeds):
            print(outcome.seed, outcome.digest, *outcome.findings[:3], flush=True)  # noqa: T201 - a command's output
            failed += bool(outcome.findings)
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
