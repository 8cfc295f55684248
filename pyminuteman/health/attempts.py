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
    result: Result | None = Result.PASSED
    reason = ""
    with trio.move_on_after(timeout_seconds) as scope:
        try:
            await check.run()
        except CheckFailed as error:
            result, reason = error.result, str(error)
        except Exception as error:  # noqa: BLE001 - not the backend's fault; the next check may work
            result, reason = None, f"{NOT_MADE}: {type(error).__name__}: {error}"
    took = trio.current_time() - began
    if not scope.cancelled_caught:
        return Attempt(result, reason, took)
    if took > timeout_seconds * (1 + _STALL_FRACTION):
        return Attempt(None, f"this process did not run for {took - timeout_seconds:.1f} s", took)
    return Attempt(Result.SILENT, f"no answer within {timeout_seconds:g} s", took)
