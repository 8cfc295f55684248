"""What this project wants to reach, and whether it did."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from statistics import median

from benchmarks.headline.figures import NEVER, Run, changes, repair


@dataclass(frozen=True, slots=True)
class Aim:
    """`most` is the limit of the worst of what was measured, `median_most` that of the median where it has one of its own."""

    text: str
    unit: str
    most: float
    values: tuple[float, ...]
    median_most: float = NEVER

    @property
    def met(self) -> bool | None:
        """None when it was not measured."""
        return (median(self.values) <= self.median_most and max(self.values) <= self.most) if self.values else None


def aims(runs: Iterable[Run]) -> Iterator[Aim]:
    """Of runs with daemons, of one size."""
    runs = list(runs)
    found = repair(runs)
    yield Aim("backends of the dead have weight 0 in the last kernel", "s", 0.7, found.weightless, median_most=0.35)
    yield Aim("they are gone from the last kernel", "s", 1.5, found.gone)
    yield Aim("the last request that failed began after the panic", "s", 0.7, tuple(map(_last_failed, runs)))
    yield Aim("a new task is in the last kernel", "s", 0.3, tuple(changes(runs, "task")))
    yield Aim("a new VIP is in the last kernel", "s", 0.5, tuple(changes(runs, "vip")))
    rests = [run["rest"] for run in runs if "rest" in run]
    yield Aim("a daemon at rest", "% of a core", 0.4, tuple(rest["daemons"]["cpu_percent"]["mean"] for rest in rests))
    yield Aim("a daemon at rest, started by itself", "MB", 80.0, tuple(rest["alone"]["rss_mb"] for rest in rests))


def _last_failed(run: Run) -> float:
    """0 where none failed. One that fails before anything happened is never right."""
    answers = run["answers"]
    return NEVER if answers["failed_before_panic"] else max(0.0, answers["last_failed_begun_seconds"] or 0.0)
