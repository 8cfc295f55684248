"""What the controller has the loop publish. Pure."""

from collections.abc import Mapping
from typing import Final, NamedTuple

from pyminuteman.controller.backends.checks.reboots import BOOT
from pyminuteman.controller.backends.evidence import shared_results
from pyminuteman.controller.claims import absences, delegation, edits, entries, kept_addresses, yielding
from pyminuteman.controller.claims.own import ClaimEntries
from pyminuteman.controller.floating import peers
from pyminuteman.controller.operators import drain_reports, removals

PUBLISHED: Final = (
    *entries.PREFIXES,
    *shared_results.PREFIXES,
    *absences.PREFIXES,
    kept_addresses.PREFIX,
    BOOT,
    delegation.PREFIX,
    *yielding.PREFIXES,
    edits.PREFIX,
    drain_reports.PREFIX,
    entries.WRITTEN,
    removals.HELD_BACK,
    peers.PREFIX,
)
"""A publication replaces all of a node's entries whose keys begin with one of these."""


class Publication(NamedTuple):
    """All entries that a node wants in the store. If they do not fit, the earlier groups get the room.

    Attributes:
        notices: The few entries about the node itself, such as the removal that it holds back.
        claims: Its own claims, and those that it keeps for dead nodes.
        drain_reports: Whether it still has connections to what is drained.
        results: The results of its checks.
        held: The claims whose removal it holds back.
        must_decide: Whether the claims that bypass the store have changed, so that a new decision is due.
    """

    notices: dict[str, bytes]
    claims: ClaimEntries
    drain_reports: Mapping[str, bytes]
    results: dict[str, bytes]
    held: dict[str, bytes]
    must_decide: bool
