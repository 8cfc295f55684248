"""How many seeds the simulations play."""

import os

FACTOR = int(os.environ.get("PMM_SEEDS_FACTOR", "1"))
"""1 keeps them to a twentieth of the time of `make test`."""
