"""The newcomer's share as markdown, printed or written to results/slow_start.md.

``python -m benchmarks.failures.slow_start_report --save`` writes it again from ``results/slow_start.json``.
"""

import sys
from collections.abc import Mapping, Sequence
from itertools import groupby, pairwise
from pathlib import Path
from typing import Any

from benchmarks.failures.layout import RAMP_SECONDS, SECONDS_AFTER_JOINING, SLOW_START_LANES
from benchmarks.failures.report import HERE, Row, origins
from benchmarks.tables import report, table, write_page

RESULTS = HERE / "results" / "slow_start.json"
PAGE = RESULTS.with_suffix(".md")
_SILENT_SECONDS = 3  # a client that is merely late can leave one or two seconds empty
_AFTER_RAMP = RAMP_SECONDS + 10
_EDGES = (*range(0, _AFTER_RAMP, 5), *range(_AFTER_RAMP, 140, 20), *range(140, 170, 5), 170, 190, SECONDS_AFTER_JOINING)
"""The intervals are short during the ramp, and after the counts of a flood under `wlc` have expired."""


def share(figures: Row, start: int, end: int) -> float | None:
    """None if no request was answered."""
    answered = sum(figures["answered"][start:end])
    return sum(figures["by_newcomer"][start:end]) / answered if answered else None


def highest(figures: Row, start: int) -> float | None:
    """The highest share in one second. An interval's average would hide a short flood."""
    shares = (share(figures, second, second + 1) for second in range(start, len(figures["answered"])))
    return max((share for share in shares if share is not None), default=None)


def percent(value: float | None) -> str:
    return "-" if value is None else f"{100 * value:.0f} %"


def changes(schedulers: Sequence[str | None]) -> str:
    runs = (next(run) for _, run in groupby(enumerate(schedulers), key=lambda pair: pair[1]))
    return ", ".join(f"`{name}` from {second} s" for second, name in runs) or "-"


def warnings(lanes: Mapping[str, Row]) -> list[str]:
    found = []
    for name, figures in lanes.items():
        silent = [second for second, count in enumerate(figures["answered"]) if not count]
        if len(silent) >= _SILENT_SECONDS:
            found.append(
                f"**{SLOW_START_LANES[name].title} stopped serving after {silent[0]} s, and answered nothing for "
                f"{len(silent)} s in all. Do not compare its figures.**"
            )
    return found


def markdown(data: Mapping[str, Any]) -> str:
    lanes = [data["lanes"][name] for name in SLOW_START_LANES]
    rows = [[f"{start} to {end}", *(percent(share(lane, start, end)) for lane in lanes)] for start, end in pairwise(_EDGES)]
    rows += [
        [f"highest in one second, from {_AFTER_RAMP} on", *(percent(highest(lane, _AFTER_RAMP)) for lane in lanes)],
        ["the kernel's scheduler", *(changes(lane["schedulers"]) for lane in lanes)],
        ["failed requests in the whole run", *(f"{lane['failed']:,}" for lane in lanes)],
    ]
    heading = ["seconds after the newcomer starts", *(lane.title for lane in SLOW_START_LANES.values())]
    return "\n\n".join([table(heading, rows), *warnings(data["lanes"]), *origins({"": data})]) + "\n"


def save(data: Mapping[str, Any], page: Path = PAGE) -> None:
    write_page(page, "A new backend's share of requests", "make bench-failures", markdown(data))


if __name__ == "__main__":
    sys.exit(report(RESULTS, markdown, save))
