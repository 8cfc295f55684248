"""Restores the package's logger after a test."""

import logging
from collections.abc import Iterator

import pytest


@pytest.fixture(autouse=True)
def log() -> Iterator[None]:
    """A reload sets the log of the process up."""
    log = logging.getLogger("pyminuteman")
    before = log.handlers[:], log.propagate, log.level
    yield
    log.handlers[:], log.propagate = before[:2]
    log.setLevel(before[2])
