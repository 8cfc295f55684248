"""The seed of the soak's schedule for hosts that the tests run."""

SEED, STEPS = 1486, 100
