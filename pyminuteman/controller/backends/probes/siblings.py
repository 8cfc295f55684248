"""Finds out by probes whether any of a VIP's backends answers. Pure."""

from collections.abc import Callable, Sequence
from heapq import nsmallest
from typing import Final

from pyminuteman._util.verdict import Verdict
from pyminuteman.controller.backends.evidence.probe_records import BackendProbes
from pyminuteman.controller.backends.probes.schedule import Probes
from pyminuteman.health.results import Result
from pyminuteman.vips.model import Backend, BackendKey

_FRESH_SECONDS: Final = 1.0
"""An answer this old still shows that a backend works."""
_AT_ONCE_MIN, _AT_ONCE_MAX = 2, 64


def find_answering(
    backends: Sequence[Backend],
    probes: Probes,
    *,
    probes_of: Callable[[Backend], BackendProbes],
    is_in_use: Callable[[BackendKey], bool],
    since: float,
    now: float,
) -> Verdict:
    """Whether one of these backends has answered since about then. While that is unknown, some of them are probed.

    The verdict is BAD only when all have been tried. The more have failed, the more are tried at once.
    """
    untried: list[Backend] = []
    failed = pending = 0
    for backend in backends:
        known = probes.backends.get(backend.key)
        if known is None:
            untried.append(backend)
        elif known.result is not None and known.checked_at >= since - _FRESH_SECONDS:
            if known.result is Result.PASSED:
                return Verdict.GOOD
            failed += 1
        elif known.is_asked_for and (known.is_running or known.due <= now):
            pending += 1
        else:
            untried.append(backend)
    if not untried and not pending:
        return Verdict.BAD

    def rank(backend: Backend) -> tuple[bool, bool, float]:
        """The most promising first. Among equals chance decides, because a deploy or a rack takes neighbours down together."""
        known = probes.backends.get(backend.key)
        return known is not None and known.fails, not is_in_use(backend.key), probes.rng.random()

    room = min(_AT_ONCE_MAX, _AT_ONCE_MIN + failed) - pending
    for backend in nsmallest(room, untried, key=rank):
        probes_of(backend)
        probes.ask(backend.key, now)
    return Verdict.UNKNOWN
