"""How many seeds the simulations play."""

import os

FACTOR = int(os.environ.get("PMM_SEEDS_FACTOR", "1"))
"""1 is what fits into the ten minutes of `make test`."""
