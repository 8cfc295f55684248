"""Writes the mistakes in VIP files to the log, each once while it lasts."""

import logging
from collections.abc import Iterable, Sequence
from typing import Final

from pyminuteman.controller.claims.edits import Kept
from pyminuteman.sources.base import SourceProblem

_LINES_MAX: Final = 20
"""For one reading. A wrong template puts the same mistake into thousands of VIPs."""

_log = logging.getLogger("pyminuteman.daemon")


def log_problems(source: str, before: Iterable[SourceProblem], now: Iterable[SourceProblem]) -> None:
    """Log the problems that the previous reading of a source did not have."""
    known = set(map(_identity, before))
    _log_lines([f"source {source}: {problem}" for problem in now if _identity(problem) not in known])


def log_kept(before: Iterable[Kept], now: Iterable[Kept]) -> None:
    """Log what has begun to be kept. The refusal itself is an event, and so has a line of its own."""
    known = {(kept.source, kept.part) for kept in before}
    new = [kept for kept in now if (kept.source, kept.part) not in known]
    _log_lines([f"source {kept.source}: {kept.part} stays in use until the edit that removed it is corrected" for kept in new])


def _identity(problem: SourceProblem) -> tuple[str, str]:
    """The file and the reason. The line is left out, because an edit above a mistake moves it."""
    return problem.where.partition(": ")[0], problem.reason


def _log_lines(lines: Sequence[str]) -> None:
    for line in lines[:_LINES_MAX]:
        _log.warning("%s", line)
    if len(lines) > _LINES_MAX:
        _log.warning("%d more lines about VIP files are left out; see 'minuteman check-config'", len(lines) - _LINES_MAX)
