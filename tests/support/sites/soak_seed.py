"""The seed of the soak's schedule for hosts that the tests run."""

from __future__ import annotations

SEED, STEPS = 1486, 100
