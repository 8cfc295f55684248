"""Waits for what comes to be by itself."""

from __future__ import annotations

import time
from collections.abc import Callable


def until(condition: Callable[[], object], what: str | Callable[[], str] = "", seconds: float = 60.0) -> float:
    """How many seconds it took, or up to a tenth more.

    Raises:
        AssertionError: it did not come to be in time; ``what`` tells of it, and may look at how things are then.
    """
    began = time.perf_counter()
    while not condition():
        waited = time.perf_counter() - began
        assert waited <= seconds, f"not within {seconds:g} s: {what if isinstance(what, str) else what()}"
        time.sleep(max(0.02, min(waited / 10, 0.5)))  # asking takes the processor from what is waited for
    return time.perf_counter() - began
