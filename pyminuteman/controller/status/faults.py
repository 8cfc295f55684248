"""Collects invalid claims, overrides and health reports for the API. Pure."""

from collections.abc import Mapping, Sequence
from typing import Final

from pyminuteman.controller.backends.decision import Fault
from pyminuteman.controller.claims.entries import FAULTS_KEPT, ClaimTable
from pyminuteman.controller.operators.overrides import Overrides
from pyminuteman.controller.status.snapshot import EntryFault, Faults

_CLAIM: Final = "claim"
_OVERRIDE: Final = "mark"
_HEALTH: Final = "health"


def gather(claims: ClaimTable, overrides: Overrides, health: Sequence[Fault], unpublished: Mapping[str, str]) -> Faults:
    """The current faults of all three kinds."""
    return Faults(
        counts={_CLAIM: claims.faults_now, _OVERRIDE: overrides.malformed, _HEALTH: len(health)},
        shown=(
            *(EntryFault(_CLAIM, str(fault.owner), fault.key, fault.reason) for fault in claims.faults),
            *(EntryFault(_OVERRIDE, "", name, reason) for name, reason in overrides.faults),
            *(EntryFault(_HEALTH, str(owner), key, reason) for owner, key, reason in health[:FAULTS_KEPT]),
        ),
        claims_total=claims.faults_total,
        unpublished=unpublished,
        newer=len(claims.newer),
    )
