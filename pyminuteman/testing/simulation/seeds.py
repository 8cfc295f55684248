"""Seeded random streams, one per use, so that adding a use does not change the others."""

from __future__ import annotations

from random import Random


def seeded(use: str, *numbers: int) -> Random:
    """The stream of that use. Python hashes texts for this in a way that does not differ between processes."""
    return Random(" ".join((use, *map(str, numbers))))  # noqa: S311 - a simulation must be reproducible
