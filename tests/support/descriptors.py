"""Finds file descriptors that were left open."""

import gc
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


def open_descriptors() -> set[str]:
    return {path.name for path in Path("/proc/self/fd").iterdir()}


@contextmanager
def nothing_left_open() -> Iterator[None]:
    """Fail unless the same descriptors are open after the block as before."""
    gc.collect()  # garbage of earlier tests would close its descriptors in the middle
    before = open_descriptors()
    yield
    after = open_descriptors()
    assert after == before, f"opened {after - before}, closed {before - after}"
