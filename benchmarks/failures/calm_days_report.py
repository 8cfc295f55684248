"""The days on which nothing is broken as markdown, printed or written to results/calm_days.md.

``python -m benchmarks.failures.calm_days_report --save`` writes it again from ``results/calm_days.json``.
"""

import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from benchmarks.failures.layout import BACKENDS, CALM_LANES, PATIENCE_SECONDS, REQUESTS_PER_SECOND
from benchmarks.failures.report import HERE, Row, details, doubts, origins
from benchmarks.tables import report, table, write_page

RESULTS = HERE / "results" / "calm_days.json"
PAGE = RESULTS.with_suffix(".md")
_REFUSALS = ("ECONNREFUSED", "EHOSTUNREACH", "ENETUNREACH")
_CUTS = ("ECONNRESET", "EPIPE", "closed")


def failed(figures: Row) -> int:
    """A held connection that was cut counts as one failed request."""
    return figures["failed_attempts"] + figures["failed_accepted"] + figures["held_cut"]


def cell(figures: Row) -> str:
    refused = sum(figures["errors"].get(error, 0) for error in _REFUSALS)
    cut = sum(figures["errors"].get(error, 0) for error in _CUTS) + figures["held_cut"]
    return f"{failed(figures):,} ({refused:,}, {cut:,})"


def overview(rows: Mapping[str, Row]) -> str:
    heading = ["failed (refused, cut) requests when", "requests in all", *(lane.title for lane in CALM_LANES.values())]
    lines = [
        [row["title"], f"{row['lanes']['plain']['requests']:,}", *(cell(row["lanes"][lane]) for lane in CALM_LANES)]
        for row in rows.values()
    ]
    return table(heading, lines)


def comparison(rows: Mapping[str, Row]) -> str:
    worse = [
        f"`{name}` (by {excess:,})"
        for name, row in rows.items()
        if (excess := failed(row["lanes"]["defaults"]) - failed(row["lanes"]["plain"])) > 0
    ]
    if worse:
        return f"More requests failed with our defaults than with plain IPVS in {', '.join(worse)}."
    return "In no row did more requests fail with our defaults than with plain IPVS."


def in_use(rows: Mapping[str, Row]) -> list[str]:
    """A sentence for each row in which the table was watched."""
    return [
        f"In `{name}`, our defaults kept at least {row['fewest_in_use']} of the {len(BACKENDS)} backends in use."
        for name, row in rows.items()
        if "fewest_in_use" in row
    ]


def markdown(data: Mapping[str, Any]) -> str:
    rows = data["scenarios"]
    legend = (
        f"Each lane opens {REQUESTS_PER_SECOND} connections a second. A request fails on an error or after "
        f"{PATIENCE_SECONDS:g} s. The figures in brackets say how many of the failed requests were refused, "
        "and how many were cut. A held connection that was cut counts as one failed request. Each row is one run."
    )
    warnings = [f"**{doubt}**" for doubt in doubts(rows, CALM_LANES)]
    parts = [overview(rows), legend, comparison(rows), *in_use(rows), *warnings, details(rows, CALM_LANES), *origins(rows)]
    return "\n\n".join(parts) + "\n"


def save(data: Mapping[str, Any], page: Path = PAGE) -> None:
    write_page(page, "Days on which nothing is broken", "make bench-failures", markdown(data))


if __name__ == "__main__":
    sys.exit(report(RESULTS, markdown, save))
