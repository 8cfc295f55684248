"""Carries out the tutorial and the pages for operators from their text."""

from tests.conftest import ROOT
from tests.support.documents import Step, steps
from tests.support.machines import Machines

TUTORIAL = ROOT / "docs/tutorial.md"
WORDS = {"10.0.0.": "10.61.0."}
"""The machines of the test have other addresses."""
HALVES = "A server ends"
"""The section with which the second half of the tutorial begins. Until then both machines balance, and have a backend each."""
LONG_CONNECTIONS = "Servers with long connections"
"""A section of the guide to draining that has a test of its own."""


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
            if step.section != LONG_CONNECTIONS:
                machines.carry_out(step)
