"""How evidence against a host or a backend is graded, row by row."""

from __future__ import annotations

from dataclasses import asdict

import pytest

from pyminuteman._util.verdict import Verdict
from pyminuteman.controller.backends.hosts import Gossip, host_reach
from pyminuteman.controller.backends.records import BackendProbes
from pyminuteman.controller.backends.rule import Evidence, Siblings, grade, is_about_the_backend
from pyminuteman.vips.choice import Trouble
from pyminuteman.vips.resolution import Reach
from tests.controller.backends import FAILED, REFUSED, SILENT, key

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
        ({"silent_seconds": 19, "lapses": 2}, {}, Trouble.OVERLOADED),
        ({"silent_seconds": 20, "lapses": 2}, {}, Trouble.EJECTED),
        ({"silent_seconds": 2, "lapses": 2}, {"well": True}, Trouble.OVERLOADED),
        ({"silent_seconds": 3, "lapses": 2}, {"well": True}, Trouble.SILENT),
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
