"""The one way in which tests wait: for a condition, with a deadline that only a fault reaches, even on a busy machine."""

import asyncio
import time
from collections.abc import Callable, Iterator

import trio

PATIENCE_SECONDS = 60.0

Condition = Callable[[], object]
Description = str | Callable[[], str]


def _pauses(
    condition: Condition, what: Description, seconds: float, clock: Callable[[], float], shortest: float
) -> Iterator[float]:
    """Yields how long to sleep before the condition is asked again, and ends when it holds."""
    began = clock()
    while not condition():
        waited = clock() - began
        assert waited <= seconds, f"not within {seconds:g} s: {what if isinstance(what, str) else what()}"
        yield max(shortest, min(waited / 10, 0.5))  # asking takes the processor from what is waited for


def until(condition: Condition, what: Description = "", seconds: float = PATIENCE_SECONDS) -> float:
    """Blocks until the condition holds. Returns how many seconds that took, or up to a tenth more.

    Raises:
        AssertionError: it did not hold in time. ``what`` describes it, and may be a function that looks at the state then.
    """
    began = time.perf_counter()
    for pause in _pauses(condition, what, seconds, time.perf_counter, 0.02):
        time.sleep(pause)
    return time.perf_counter() - began


async def until_async(condition: Condition, what: Description = "", seconds: float = PATIENCE_SECONDS) -> None:
    """The same in a task of trio or asyncio. Under trio it follows the run's clock, which may be virtual."""
    clock, sleep = (trio.current_time, trio.sleep) if trio.lowlevel.in_trio_task() else (time.perf_counter, asyncio.sleep)
    for pause in _pauses(condition, what, seconds, clock, 0.005):
        await sleep(pause)
