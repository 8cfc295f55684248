"""How evidence against a host or a backend is graded, row by row."""

from dataclasses import asdict

import pytest

from pyminuteman._util.verdict import Verdict
from pyminuteman.controller.backends.evidence.probe_records import BackendProbes
from pyminuteman.controller.backends.rule import (
    Evidence,
    Gossip,
    Siblings,
    grade,
    grade_host,
    grade_unchecked,
    is_about_the_backend,
    is_proof_by_itself,
)
from pyminuteman.vips.choosing.standing import Trouble
from pyminuteman.vips.resolution import Reach
from tests.support.controller.probing_host import FAILED, REFUSED, SILENT, key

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
    assert grade_host(gossip, probe, has_lasted=has_lasted) is reach


@pytest.mark.parametrize(
    ("known", "trouble"),
    [
        ({}, Trouble.UNCHECKED),
        ({"only_connects": True}, Trouble.NONE),
        ({"was_in_use": True, "fails_closed": True}, Trouble.NONE),
        ({"was_in_use": False}, Trouble.UNPROVEN),
        ({"was_in_use": False, "fails_closed": True}, Trouble.UNCHECKED),
        ({"was_in_use": False, "fails_closed": True, "only_connects": True}, Trouble.UNPROVEN),
    ],
)
def test_backends_whose_check_has_no_result(known, trouble) -> None:
    new = {"was_in_use": None, "only_connects": False, "fails_closed": False}
    assert grade_unchecked(**new | known) is trouble


def test_only_a_new_timeout_of_a_check_that_connects_needs_confirming() -> None:
    assert not is_proof_by_itself(SILENT, only_connects=True, was_proof=False)
    assert is_proof_by_itself(SILENT, only_connects=True, was_proof=True)
    assert is_proof_by_itself(SILENT, only_connects=False, was_proof=False)
    assert is_proof_by_itself(REFUSED, only_connects=True, was_proof=False)


@pytest.mark.parametrize(
    ("seen", "context", "trouble"),
    [
        ({"result": REFUSED}, {"check": GOOD}, Trouble.EJECTED),
        ({"result": FAILED}, {}, Trouble.UNHEALTHY),
        ({"silent_seconds": 9}, {}, Trouble.SILENT),
        ({"silent_seconds": 10}, {}, Trouble.EJECTED),
        ({"silent_seconds": 10, "silent_probes": 5}, {}, Trouble.SILENT),
        ({"silent_seconds": 60}, {"check": GOOD}, Trouble.SILENT),
        ({"silent_seconds": 1}, {"siblings": UNKNOWN}, Trouble.NONE),
        ({"silent_seconds": 1}, {"siblings": UNKNOWN, "before": Trouble.SILENT}, Trouble.SILENT),
        ({"silent_seconds": 60}, {"siblings": BAD}, Trouble.SILENT),
        ({"silent_seconds": 60, "has_answered": True}, {"siblings": BAD}, Trouble.EJECTED),
        ({"silent_seconds": 60}, {"siblings": BAD, "before": Trouble.EJECTED}, Trouble.EJECTED),
        ({"silent_seconds": 19, "hiccups": 2}, {}, Trouble.OVERLOADED),
        ({"silent_seconds": 20, "hiccups": 2}, {}, Trouble.EJECTED),
        ({"silent_seconds": 2, "hiccups": 2}, {"well": True}, Trouble.OVERLOADED),
        ({"silent_seconds": 3, "hiccups": 2}, {"well": True}, Trouble.SILENT),
        ({"silent_seconds": 3}, {"is_host_dead": True}, Trouble.DOWN),
    ],
)
def test_backends(seen, context, trouble) -> None:
    probes = BackendProbes(endpoint=key(1), **{"result": SILENT, "silent_probes": 10, **seen})
    others = {name: value for name, value in context.items() if name not in {"siblings", "well"}}
    siblings = Siblings(context.get("siblings", GOOD), context.get("well", False))
    before = asdict(probes)
    assert grade(Evidence(probes=probes, siblings=siblings, **others)).trouble is trouble
    assert asdict(probes) == before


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
    assert (
        is_about_the_backend(failure, **{name: name in facts for name in ("has_answered", "is_routed", "sibling_answers")})
        is counts
    )
