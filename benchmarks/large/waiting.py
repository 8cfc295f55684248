"""Waits until an event has taken effect."""

import time
from collections.abc import Callable

PATIENCE_SECONDS = 60.0


class NoEffect(Exception):
    """The daemon has not done what an event calls for, so its figures would mean nothing."""


def wait_until(condition: Callable[[], object], what: str, pause_seconds: float = 0.25) -> None:
    deadline = time.perf_counter() + PATIENCE_SECONDS
    while not condition():
        if time.perf_counter() > deadline:
            raise NoEffect(f"Waited {PATIENCE_SECONDS:g} s in vain until {what}.")
        time.sleep(pause_seconds)


def sleep_until(at: float) -> None:
    """`at` is a time of `time.perf_counter`."""
    time.sleep(max(0, at - time.perf_counter()))
