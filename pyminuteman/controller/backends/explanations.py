"""What checks and probes have found out about failing backends, for the log and for the counts of connections. Pure."""

from __future__ import annotations

from typing import Final

from pyminuteman.controller.backends.checks.verdicts import reason_of
from pyminuteman.controller.backends.states import BackendStates
from pyminuteman.health.results import Result
from pyminuteman.vips.choosing.choice import Trouble
from pyminuteman.vips.choosing.places import possible_places
from pyminuteman.vips.model import BackendKey, VIPKey
from pyminuteman.vips.resolution import Reason

_FOUND_BY_PROBES: Final = frozenset({Reason.EJECTED, Reason.NEVER_ANSWERED})


def why_failing(states: BackendStates, vip: VIPKey, backend: BackendKey, reason: Reason) -> str:
    """The words of the check or the probe that is behind a reason; empty if there are none."""
    if reason in _FOUND_BY_PROBES:
        probes = states.probes.backends.get(backend)
        if probes is not None and probes.reason:
            return probes.reason
    elif reason is not Reason.UNHEALTHY:
        return ""
    if words := reason_of(states.decision.checks, (vip, backend)):
        return words
    health = states.decision.known.checks.get(backend)
    return "" if health is None else health.reason


def refusing(states: BackendStates) -> frozenset[BackendKey]:
    """The endpoints of the failing backends at which a check or a probe was refused."""
    found: set[BackendKey] = set()
    table = states.table
    for (vip, key), trouble in states.decision.adjustments.troubles.items():
        if vip is None or vip not in table.vips_with(key):
            continue
        if (trouble.is_proof or trouble is Trouble.ACCUSED) and _refuses(states, vip, key):
            found.update(possible_places(table.backend(vip, key), table.here))
    return frozenset(found)


def _refuses(states: BackendStates, vip: VIPKey, key: BackendKey) -> bool:
    probes = states.probes.backends.get(key)
    if probes is not None and probes.result in {Result.PASSED, Result.REFUSED}:
        return probes.result is Result.REFUSED
    return "refused" in why_failing(states, vip, key, Reason.UNHEALTHY).lower()  # other nodes share only these words
