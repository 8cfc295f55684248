"""The tutorial and the pages for operators, carried out from their text.

Every command runs on machines that are namespaces, with the kernel's own IPVS.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.conftest import ROOT
from tests.support.documents import Step, steps
from tests.support.machines import Machines

pytestmark = pytest.mark.kernel(timeout=1200)

TUTORIAL = ROOT / "docs/tutorial.md"
WORDS = {"10.0.0.": "10.61.0."}
"""The machines of the test have other addresses."""


HALVES = "A server ends"
"""The section with which the second half of the tutorial begins. Until then both machines balance, and have a backend each."""


def begin(machines: Machines) -> None:
    """With the first half of the tutorial."""
    for step in halves()[0]:
        machines.carry_out(step)


def halves() -> tuple[list[Step], list[Step]]:
    """The tutorial's steps."""
    found = steps(TUTORIAL)
    middle = [step.section for step in found].index(HALVES)
    return found[:middle], found[middle:]


def operate(machines: Machines) -> None:
    """One page after the other, on the same machines: each leaves them balancing."""
    for page in ("how-to/drain", "how-to/rotate-keys", "operations"):
        for step in steps(ROOT / f"docs/{page}.md"):
            machines.carry_out(step)


def test_the_documented_steps_work(tmp_path: Path) -> None:
    with Machines(["web1", "web2", "web3"], tmp_path, WORDS) as machines:
        begin(machines)
        operate(machines)
        for step in halves()[1]:
            machines.carry_out(step)
