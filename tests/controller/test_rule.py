"""The table of cases, row by row."""

from __future__ import annotations

import pytest

from pyminuteman.controller.backends.rule import (
    Evidence,
    Gossip,
    State,
    backend_state,
    host_reach,
    is_knowledge,
    silent_to_eject,
)
from pyminuteman.verdict import Verdict
from pyminuteman.vips.resolution import Reach
from tests.controller.backends import FAILED, REFUSED, SILENT

GOOD, BAD, UNKNOWN = Verdict.GOOD, Verdict.BAD, Verdict.UNKNOWN


@pytest.mark.parametrize(
    ("gossip", "probe", "has_lasted", "reach"),
    [
        (Gossip.ALIVE, BAD, True, Reach.UP),
        (Gossip.LEFT, GOOD, False, Reach.DOWN),
        (Gossip.SUSPECTED, GOOD, True, Reach.UP),
        (Gossip.SUSPECTED, BAD, True, Reach.DOWN),
        (Gossip.UNHEARD, BAD, True, Reach.DOWN),
        (Gossip.UNHEARD, BAD, False, Reach.SUSPECT),
        (Gossip.SUSPECTED, UNKNOWN, False, Reach.SUSPECT),
        (Gossip.UNHEARD, UNKNOWN, False, Reach.UP),
    ],
)
def test_hosts(gossip, probe, has_lasted, reach) -> None:
    assert host_reach(gossip, probe, has_lasted=has_lasted) is reach


@pytest.mark.parametrize(
    ("evidence", "state"),
    [
        (Evidence(), State.IN),
        (Evidence(check=GOOD, probe=REFUSED), State.EJECTED),
        (Evidence(probe=SILENT), State.EJECTED),
        (Evidence(probe=FAILED), State.UNHEALTHY),
        (Evidence(check=BAD, is_refuted=True), State.UNHEALTHY),
        (Evidence(is_reported=True), State.UNHEALTHY),
        (Evidence(is_reported=True, check=GOOD), State.IN),
        (Evidence(is_reported=True, is_refuted=True), State.IN),
        (Evidence(must_prove=True, check=GOOD), State.WAITING),
        (Evidence(check=BAD, probe=REFUSED), State.UNHEALTHY | State.EJECTED),
    ],
)
def test_backends(evidence, state) -> None:
    assert backend_state(evidence) == state


@pytest.mark.parametrize(
    ("failure", "facts", "counts"),
    [
        (REFUSED, "", True),
        (FAILED, "is_routed", True),
        (SILENT, "", False),
        (SILENT, "sibling_answers", True),
        (SILENT, "has_answered", True),
        (REFUSED, "is_routed sibling_answers", False),
        (REFUSED, "is_routed has_answered", True),
    ],
)
def test_which_failures_are_knowledge(failure, facts, counts) -> None:
    assert is_knowledge(failure, **{name: name in facts for name in ("has_answered", "is_routed", "sibling_answers")}) is counts


@pytest.mark.parametrize(
    ("ejected", "backends", "siblings", "out"),
    [
        (0, 4, GOOD, "ab"),
        (0, 5, GOOD, "ab"),
        (0, 9, GOOD, "abc"),
        (1, 9, UNKNOWN, "a"),
        (3, 4, UNKNOWN, "ab"),
        (0, 3, BAD, "abc"),
    ],
)
def test_silence_ejects_half_at_most(ejected, backends, siblings, out) -> None:
    assert silent_to_eject("abc", ejected=ejected, backends=backends, siblings=siblings) == out
