"""Grades what is known of one backend as doubt or proof. Pure.

What follows from a grade depends on the VIP's other backends, and is up to :mod:`pyminuteman.vips.choice`.

A client's failing connection is no evidence. It only makes this host probe, so no client can get a good backend taken out.
"""

from __future__ import annotations

from pyminuteman._util.verdict import Verdict
from pyminuteman.controller.backends.probes import BackendProbes
from pyminuteman.health.results import Result
from pyminuteman.vips.choice import Trouble


def is_about_the_backend(failure: Result | None, *, has_answered: bool, is_routed: bool, sibling_answers: bool) -> bool:
    """Whether a failed probe or default check says something of the backend, or may be wrong about a working service."""
    if has_answered or failure is Result.FAILED:
        return True
    if is_routed:
        return False  # it may listen on the VIP's address alone
    if failure is Result.SILENT:
        return sibling_answers  # or else a firewall may be letting only clients through
    return True


def confirms(probes: BackendProbes) -> bool:
    """Whether this host's probes confirm a failed check that may have been wrong."""
    if probes.result is Result.SILENT:
        return probes.has_lasting_silence
    return probes.fails


def trouble_of_failure(probes: BackendProbes, *, check: Verdict, siblings: Verdict, before: Trouble) -> Trouble:
    """Grade a backend whose last probe failed. NONE if that does not count yet.

    Args:
        probes: Its probes.
        check: The verdict of its health check.
        siblings: Whether another backend of the VIP answers. It matters only if this one is silent.
        before: Its last grade.
    """
    if probes.result is Result.REFUSED:
        return Trouble.EJECTED
    if probes.result is Result.FAILED:
        return Trouble.UNHEALTHY
    if _is_silence_proof(probes, check=check, siblings=siblings, before=before):
        return Trouble.EJECTED
    if siblings is Verdict.UNKNOWN and before < Trouble.FLAPPING:
        return Trouble.NONE  # the fault may be on our side, and then the others are no better
    if probes.lapses and not probes.has_lasting_silence:
        return Trouble.OVERLOADED
    return Trouble.SILENT


def _is_silence_proof(probes: BackendProbes, *, check: Verdict, siblings: Verdict, before: Trouble) -> bool:
    if not probes.is_dead:
        return False
    if check is Verdict.GOOD:
        return False  # the operator's check says how much silence to tolerate
    if before is Trouble.EJECTED:
        return True
    return is_about_the_backend(
        Result.SILENT, has_answered=probes.has_answered, is_routed=False, sibling_answers=siblings is Verdict.GOOD
    )


def trouble_of_history(probes: BackendProbes, *, is_in_use: bool) -> Trouble:
    """Grade what a backend has done lately."""
    if probes.must_prove:
        return Trouble.UNPROVEN
    if probes.is_on_probation and not is_in_use:  # once it was needed and is back, taking it out again would be one more flap
        return Trouble.FLAPPING
    if probes.lapses:
        return Trouble.STRAINED
    return Trouble.NONE
