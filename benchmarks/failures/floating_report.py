"""What outside clients see at a floating address, as markdown: results/floating.md.

``python -m benchmarks.failures.floating_report --save`` writes them again from ``results/floating.json``.
"""

import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from benchmarks.failures.layout import FLOATING_LANES, PATIENCE_SECONDS, REQUESTS_PER_SECOND
from benchmarks.failures.report import HERE, Row, doubts, origins
from benchmarks.tables import report, table, write_page

RESULTS = HERE / "results" / "floating.json"
PAGE = RESULTS.with_suffix(".md")
IN_README = "holder-dies"
_LATE_SECONDS = 0.15  # half of the time after which the tuned keepalived takes over


def cell(figures: Row) -> str:
    return f"{figures['outage_seconds']:.2f} s"


def _failed(figures: Row) -> str:
    text = f"{figures['failed_attempts'] + figures['failed_accepted']:,} of {figures['requests']:,}"
    return f"{text}, to the end" if figures["to_the_end"] else text


def overview(rows: Mapping[str, Row]) -> str:
    heading = ["longest time without a served new connection when", *(lane.title for lane in FLOATING_LANES.values())]
    return table(heading, ([row["title"], *(cell(row["lanes"][lane]) for lane in FLOATING_LANES)] for row in rows.values()))


def details(rows: Mapping[str, Row]) -> str:
    heading = ["fault", "lane", "failed connections", "of these, after the handshake", "slow", "open connections that survived"]
    heading += ["most hosts that answered at once", "hosts that answered at the end", "another host answered", "errors"]
    lines = [
        [
            f"`{name}`",
            FLOATING_LANES[lane].title,
            _failed(figures),
            f"{figures['failed_accepted']:,}",
            f"{figures['slow']:,}",
            f"{figures['held_survived']} of {row['held']}",
            str(figures["most_holders"]),
            str(figures["last_holders"]),
            "yes" if figures["moved"] else "no",
            ", ".join(f"{count:,} {error}" for error, count in sorted(figures["errors"].items())) or "-",
        ]
        for name, row in rows.items()
        for lane, figures in row["lanes"].items()
    ]
    return table(heading, lines)


def warnings(rows: Mapping[str, Row]) -> list[str]:
    found = doubts(rows, FLOATING_LANES, late_seconds=_LATE_SECONDS)
    found += [
        f"In `{name}`, the host that the fault hit was not the only holder for {FLOATING_LANES[lane].title}."
        for name, row in rows.items()
        for lane, figures in row["lanes"].items()
        if not figures["hit_the_holder"]
    ]
    return found


def markdown(data: Mapping[str, Any]) -> str:
    rows = data["scenarios"]
    legend = (
        f"Each lane's client opens {REQUESTS_PER_SECOND} connections a second, so {1 / REQUESTS_PER_SECOND:g} s is the least "
        f"that it can measure. A connection fails on an error or after {PATIENCE_SECONDS:g} s. Each row is one run."
    )
    return (
        "\n\n".join([overview(rows), legend, *(f"**{doubt}**" for doubt in warnings(rows)), details(rows), *origins(rows)])
        + "\n"
    )


def readme_doubts(data: Mapping[str, Any]) -> list[str]:
    """Why the README may not show this run."""
    row = data["scenarios"].get(IN_README)
    return warnings({IN_README: row}) if row else [f"`{IN_README}` was not measured."]


def save(data: Mapping[str, Any], page: Path = PAGE) -> None:
    write_page(page, "Outside clients of a floating address", "make bench-failures", markdown(data))


if __name__ == "__main__":
    sys.exit(report(RESULTS, markdown, save))
