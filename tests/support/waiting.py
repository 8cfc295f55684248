"""Waits for what comes to be by itself."""

from __future__ import annotations

import time
from collections.abc import Callable


def until(condition: Callable[[], object], what: str | Callable[[], str] = "", seconds: float = 60.0) -> float:
    """How many seconds it took.

    Raises:
        AssertionError: it did not come to be in time; ``what`` tells of it, and may look at how things are then.
    """
    began = time.perf_counter()
    while not condition():
        late = time.perf_counter() > began + seconds
        assert not late, f"not within {seconds:g} s: {what if isinstance(what, str) else what()}"
        time.sleep(0.02)
    return time.perf_counter() - began
