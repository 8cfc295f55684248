"""What is measured: the lanes, and the sizes at which each of them runs."""

from dataclasses import dataclass
from itertools import product

LANES = (
    *("node", "cached-node", "learner", "table", "cached-table", "daemon", "haproxy", "keepalived"),
    *("push", "many-files", "one-file", "requests"),
)
COMPARED = ("node", "table", "daemon", "haproxy", "keepalived")
"""The lanes that run at every size."""
BASELINE = 10
"""The smallest size. What a program needs beyond its memory at this size is the memory of its backends."""
SMALL, USUAL, LARGEST = 1000, 10_000, 100_000
"""According to docs/limits.md, one node should check no more than the second."""
CHANGES = 10
"""How many backends a case replaces, one after the other. Only some changes meet a full garbage collection."""


@dataclass(frozen=True, slots=True)
class Case:
    lane: str
    size: int
    is_checked: bool = True


def cases(checked: list[int], *, unchecked: int, pushed: int) -> list[Case]:
    """The lanes take turns, so that a change in the machine's speed meets them all."""
    found = [Case(lane, size) for size, lane in product(checked, COMPARED)]
    found += [Case(lane, max(checked)) for lane in ("learner", "cached-node", "cached-table", "push", "many-files", "one-file")]
    found += [Case("requests", pushed, is_checked=False)]
    return found + [Case(lane, unchecked, is_checked=False) for lane in COMPARED]


FULL = cases([BASELINE, SMALL, USUAL, USUAL, USUAL], unchecked=LARGEST, pushed=40_000)
QUICK = cases([BASELINE, SMALL], unchecked=2000, pushed=2000)
