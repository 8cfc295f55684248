"""Seeded random streams, one per use, so that adding a use does not change the others."""

from random import Random


def seeded(use: str, *numbers: int) -> Random:
    """The random stream for one use. ``Random`` hashes a string seed the same way in every process."""
    return Random(" ".join((use, *map(str, numbers))))  # noqa: S311 - a simulation must be reproducible
