"""Runs one check with a deadline, and tells a failure of the backend from a fault of this host.

Every check and probe that does not pass ends in :func:`failed` or :func:`timed_out`. A full table of the kernel explains only
silence and a failed command. A refusal or a wrong answer has come from the backend, and counts whatever state this host is in.
"""

from typing import Final, NamedTuple

import trio

# Some are private only because that module is public.
from pyminuteman.health.checks import Check, CheckFailed, _CommandFailed, _TurnedAway, _Unreachable
from pyminuteman.health.faults.this_host import full_table, note_error
from pyminuteman.health.results import NOT_MADE, Obstacle, Result

_STALL_FRACTION: Final = 0.5
"""If a timeout fires late by more than this fraction of its length, this process is blamed, not the backend."""


class Attempt(NamedTuple):
    """One run of a check. ``result`` is None if it was void: this process was stalled, or this host is at fault."""

    result: Result | None
    reason: str = ""
    took_seconds: float = 0.0
    obstacle: Obstacle | None = None


async def attempt(check: Check, timeout_seconds: float) -> Attempt:
    """Run a check once. One that is cancelled after a wrong answer says so in a note of that exception."""
    began, heard = trio.current_time(), ""
    with trio.move_on_after(timeout_seconds) as scope:
        try:
            await check.run()
        except trio.Cancelled as cancelled:
            heard = "".join(getattr(cancelled, "__notes__", ()))
            raise
        except Exception as error:  # noqa: BLE001 - unless it is a failed check, the next one may work
            return failed(error, trio.current_time() - began)
    took = trio.current_time() - began
    if scope.cancelled_caught:
        return timed_out(timeout_seconds, took, heard)
    return Attempt(Result.PASSED, "", took)


def failed(error: Exception, took_seconds: float) -> Attempt:
    """The outcome of a check that ended with an error. Only :class:`CheckFailed` is the backend's fault."""
    if isinstance(error, _CommandFailed):
        return _unless_table_was_full(Attempt(error.result, str(error), took_seconds))
    if isinstance(error, _Unreachable):
        return Attempt(error.result, str(error), took_seconds, Obstacle.UNREACHABLE)
    if isinstance(error, _TurnedAway):
        return Attempt(error.result, str(error), took_seconds, Obstacle.TURNED_AWAY)
    if isinstance(error, CheckFailed):
        return Attempt(error.result, str(error), took_seconds)
    if isinstance(error, OSError):
        note_error(error, took_seconds)
    return Attempt(None, f"{NOT_MADE}: {type(error).__name__}: {error}", took_seconds, Obstacle.HOST_FAULT)


def timed_out(timeout_seconds: float, took_seconds: float, heard: str = "") -> Attempt:
    """The outcome of a check that had no answer by its deadline, or only the beginning of one, which ``heard`` describes."""
    if took_seconds > timeout_seconds * (1 + _STALL_FRACTION):
        return Attempt(
            None, f"this process did not run for {took_seconds - timeout_seconds:.1f} s", took_seconds, Obstacle.STALL
        )
    reason = f"{heard or 'no answer'} within {timeout_seconds:g} s"
    return _unless_table_was_full(Attempt(Result.SILENT, reason, took_seconds))


def _unless_table_was_full(failure: Attempt) -> Attempt:
    fault = full_table(failure.took_seconds)
    if fault is None:
        return failure
    return Attempt(None, f"{NOT_MADE}: {fault.what}", failure.took_seconds, Obstacle.HOST_FAULT)
