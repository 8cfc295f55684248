"""Turns what C says of a check (``struct pmm_result``) into the check's result."""

import os

from pyminuteman.health._native import lib
from pyminuteman.health.checks import (
    CheckFailed,
    ConnectionRefused,
    HTTPCheck,
    TCPCheck,
    _connected_to_itself,
    broken_by,
    failure_of,
)
from pyminuteman.health.dialogue import Dialogue
from pyminuteman.health.kinds.exchanges import StreamCheck
from pyminuteman.health.results import Result
from pyminuteman.health.running.attempts import Attempt, failed, timed_out

PlainCheck = TCPCheck | HTTPCheck | StreamCheck
"""The checks that C can make, unless they use TLS."""


def of_reply(check: Dialogue, reply: bytes, outcome: int, took_seconds: float) -> Attempt | None:
    """The result, if the reply decides it. Whatever has become of the connection since then does not count."""
    has_ended = outcome == lib.PMM_ENDED
    if not reply and not has_ended:
        return None
    try:
        passes = check.passes(reply, has_ended=has_ended)
    except CheckFailed as error:
        return failed(error, took_seconds)
    return Attempt(Result.PASSED, "", took_seconds) if passes else None


def of_connection(check: PlainCheck, reply: bytes, outcome: int, took_seconds: float, timeout_seconds: float) -> Attempt:
    """The result of a check that has ended without a reply that decides."""
    if outcome == lib.PMM_CONNECTED:
        return Attempt(Result.PASSED, "", took_seconds)
    if outcome == lib.PMM_NO_ANSWER:
        return timed_out(timeout_seconds, took_seconds, "" if isinstance(check, TCPCheck) else check.lack(reply))
    failure = _failure(check, outcome)
    refusal_passes = isinstance(check, TCPCheck) and check.refusal_passes
    if refusal_passes and isinstance(failure, ConnectionRefused):
        return Attempt(Result.PASSED, "", took_seconds)
    return failed(failure, took_seconds)


def _failure(check: PlainCheck, outcome: int) -> Exception:
    if outcome == lib.PMM_ITSELF:
        return _connected_to_itself(check.address, check.port)
    code = outcome & ~(lib.PMM_NOT_MADE | lib.PMM_BROKEN)
    error = OSError(code, os.strerror(code))
    if outcome & lib.PMM_NOT_MADE:
        return error
    if outcome & lib.PMM_BROKEN:
        return broken_by(error, check.address, check.port)
    return failure_of(error, check.address, check.port)
