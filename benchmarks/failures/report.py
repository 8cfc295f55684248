"""The figures as markdown, printed or written to results/failures.md.

``python -m benchmarks.failures.report --save`` writes them again from ``results/failures.json``.
"""

import sys
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
sys.path.insert(0, str(ROOT))  # an uninstalled tree will do

from benchmarks.balancer import described  # noqa: E402
from benchmarks.failures.layout import LANES, PATIENCE_SECONDS, REQUESTS_PER_SECOND, SLOW_SECONDS, WORK_SECONDS, Lane  # noqa: E402
from benchmarks.failures.tally import LAST_SECONDS  # noqa: E402
from benchmarks.machine import measured_on  # noqa: E402
from benchmarks.tables import number, report, table, write_page  # noqa: E402

RESULTS = HERE / "results" / "failures.json"
IN_README = ("killed", "frozen")
_LATE_SECONDS = 0.5  # half of what makes a request slow

Row = Mapping[str, Any]


def merged(earlier: Mapping[str, Any], later: Mapping[str, Any], order: Iterable[str]) -> dict[str, Any]:
    """Later rows replace earlier ones. Rows of scenarios that no longer exist are dropped."""
    rows = {**earlier.get("scenarios", {}), **later["scenarios"]}
    return {"scenarios": {name: rows[name] for name in order if name in rows}}


def cell(figures: Row | None) -> str:
    if figures is None:
        return "-"
    text = f"{figures['failed_attempts'] + figures['failed_accepted']:,} ({figures['slow']:,})"
    return f"{text}, to the end" if figures["to_the_end"] else text


def overview(rows: Iterable[Row]) -> str:
    heading = ["failed (slow) requests when", "requests in all", *(lane.title for lane in LANES.values())]
    return table(
        heading,
        (
            [row["title"], f"{round(row['seconds'] * REQUESTS_PER_SECOND):,}", *map(cell, map(row["lanes"].get, LANES))]
            for row in rows
        ),
    )


def slowest_cell(figures: Row | None) -> str:
    if figures is None:
        return "-"
    seconds = figures.get("slowest_seconds")  # results of older runs lack it
    return "-" if seconds is None else f"{seconds * 1000:,.0f} ms"


def slowest_answers(rows: Iterable[Row]) -> list[str]:
    """A table of the rows that have this figure; none if no row has it."""
    lines = []
    for row in rows:
        cells = [slowest_cell(row["lanes"].get(lane)) for lane in LANES]
        if set(cells) != {"-"}:
            lines.append([row["title"], *cells])
    if not lines:
        return []
    heading = [f"slowest answer (a backend needs {WORK_SECONDS * 1000:g} ms) when", *(lane.title for lane in LANES.values())]
    return [table(heading, lines)]


def details(rows: Mapping[str, Row], lanes: Mapping[str, Lane] = LANES) -> str:
    heading = ["scenario", "lane", "requests", "failed connection attempts", "failed after the backend had accepted", "slow"]
    heading += ["last failure began, s after the fault", "held connections cut", "errors"]
    lines = [
        [
            f"`{name}`",
            lanes[lane].title,
            *(f"{figures[key]:,}" for key in ("requests", "failed_attempts", "failed_accepted", "slow")),
            number(figures["last_failure_seconds"]),
            f"{figures['held_cut']} of {row['held']}" if row["held"] else "-",
            ", ".join(f"{count:,} {error}" for error, count in sorted(figures["errors"].items())) or "-",
        ]
        for name, row in rows.items()
        for lane, figures in row["lanes"].items()
    ]
    return table(heading, lines)


def stopped(name: str, title: str, figures: Row) -> list[str]:
    """A warning if a lane served nothing at the end, although every scenario ends with a working backend."""
    if not figures.get("stopped_serving"):  # results of older runs lack it
        return []
    return [f"In `{name}`, {title} had stopped serving: no request of the last {LAST_SECONDS:g} s was answered."]


def doubts(rows: Mapping[str, Row], lanes: Mapping[str, Lane] = LANES, *, late_seconds: float = _LATE_SECONDS) -> list[str]:
    """What a reader must know before believing a row."""
    found = []
    if without := [f"`{name}`" for name, row in rows.items() if not row["second_chance"]]:
        found.append(f"Our hosts did not have the rules of the second chance in {', '.join(without)}.")
    for name, row in rows.items():
        if (late := max(figures["late_seconds"] for figures in row["lanes"].values())) > late_seconds:
            found.append(f"The guest was overloaded in `{name}`: a client ran {late:g} s late.")
        found += [
            f"In `{name}`, {figures['failed_before']} requests of {lanes[lane].title} failed before the fault."
            for lane, figures in row["lanes"].items()
            if figures["failed_before"]
        ]
        for lane, figures in row["lanes"].items():
            found += stopped(name, lanes[lane].title, figures)
    return found


def origins(rows: Mapping[str, Row]) -> list[str]:
    """A sentence for each day, machine and balancer that the rows are from."""
    groups: dict[str, dict[str, Row]] = {}
    for name, row in rows.items():
        groups.setdefault(f"{measured_on(row['machine'])}; {described(row['balancer'])}", {})[name] = row
    sentences = []
    for where, group in groups.items():
        versions = dict.fromkeys(f"{what} {version}" for row in group.values() for what, version in row["versions"].items())
        which = f" ({', '.join(f'`{name}`' for name in group)})" if len(groups) > 1 else ""
        sentences.append(f"{where}, in a user-mode-linux guest with one processor: {', '.join(versions)}{which}.")
    return sentences


def markdown(data: Mapping[str, Any]) -> str:
    rows = data["scenarios"]
    legend = (
        f"Each lane opens {REQUESTS_PER_SECOND} connections a second. "
        f"A request fails on an error or after {PATIENCE_SECONDS:g} s, and is slow "
        f"if it succeeds after more than {SLOW_SECONDS:g} s. "
        f'"To the end" means that requests still failed in the last {LAST_SECONDS:g} s. '
        "A dash marks a lane that did not take part. Each row is one run."
    )
    parts = [overview(rows.values()), legend, *slowest_answers(rows.values())]
    parts += [*(f"**{doubt}**" for doubt in doubts(rows)), details(rows), *origins(rows)]
    return "\n\n".join(parts) + "\n"


def readme_doubts(data: Mapping[str, Any]) -> list[str]:
    """Why the README may not show this run. Doubts about rows that it does not show do not count."""
    rows = data["scenarios"]
    missing = [f"`{name}` was not measured." for name in IN_README if name not in rows]
    return missing or doubts({name: rows[name] for name in IN_README})


def save(data: Mapping[str, Any], results: Path = RESULTS) -> None:
    write_page(results.with_suffix(".md"), "Failed and slow requests", "make bench-failures", markdown(data))


if __name__ == "__main__":
    sys.exit(report(RESULTS, markdown, save))
