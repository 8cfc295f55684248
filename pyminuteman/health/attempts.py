"""Runs one check with a deadline, and tells a failure of the backend from one of this process."""

from __future__ import annotations

from typing import Final, NamedTuple

import trio

from pyminuteman.health.checks import Check, CheckFailed
from pyminuteman.health.results import NOT_MADE, Result

_STALL_FRACTION: Final = 0.5
"""If a timeout fires late by more than this fraction of its length, this process is blamed, not the backend."""


class Attempt(NamedTuple):
    """One run of a check. ``result`` is None if it was void: this process was stalled, or could not run it."""

    result: Result | None
    reason: str = ""
    took_seconds: float = 0.0


async def attempt(check: Check, timeout_seconds: float) -> Attempt:
    """Run a check once."""
    began = trio.current_time()
    with trio.move_on_after(timeout_seconds) as scope:
        try:
            await check.run()
        except Exception as error:  # noqa: BLE001 - unless it is a failed check, the next one may work
            return failed(error, trio.current_time() - began)
    took = trio.current_time() - began
    if scope.cancelled_caught:
        return timed_out(timeout_seconds, took)
    return Attempt(Result.PASSED, "", took)


def failed(error: Exception, took_seconds: float) -> Attempt:
    """The outcome of a check that ended with an error. Only :class:`CheckFailed` is the backend's fault."""
    if isinstance(error, CheckFailed):
        return Attempt(error.result, str(error), took_seconds)
    return Attempt(None, f"{NOT_MADE}: {type(error).__name__}: {error}", took_seconds)


def timed_out(timeout_seconds: float, took_seconds: float) -> Attempt:
    """The outcome of a check that had no answer by its deadline."""
    if took_seconds > timeout_seconds * (1 + _STALL_FRACTION):
        return Attempt(None, f"this process did not run for {took_seconds - timeout_seconds:.1f} s", took_seconds)
    return Attempt(Result.SILENT, f"no answer within {timeout_seconds:g} s", took_seconds)
