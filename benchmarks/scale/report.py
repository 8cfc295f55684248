"""The figures of a run as markdown: on stdout, and in results/scale.md.

``python -m benchmarks.scale.report --save`` writes them again from ``results/scale.json``.
"""

import math
import sys
from collections.abc import Mapping, Sequence
from itertools import product
from pathlib import Path
from statistics import median
from textwrap import shorten
from typing import Any

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
sys.path.insert(0, str(ROOT))  # an uninstalled tree will do

from benchmarks.front_page import other_work  # noqa: E402
from benchmarks.machine import measured_with  # noqa: E402
from benchmarks.scale.plan import LANES, STATES  # noqa: E402
from benchmarks.tables import number, report, table, write_page  # noqa: E402

RESULTS = HERE / "results" / "scale.json"
IN_README = (10, 1000)  # backends
SUMMARY_CHARACTERS = 400
HEADING = (
    "balancer",
    "backends",
    "idle, % of a core",
    "µs for each check",
    "resident MB",
    "dead backend noticed, s: median",
    "slowest",
    "due checks made, %: healthy backends",
    "failing backends",
    "backends misjudged",
)

Run = Mapping[str, Any]


def notice_cells(times: Sequence[float | None], limit_seconds: float) -> list[str]:
    """The median and the slowest. A death that was never noticed counts as the slowest of all."""
    if not times:
        return ["-", "-"]
    seconds = [math.inf if seconds is None else seconds for seconds in times]
    figures = (median(seconds), max(seconds))
    return [f"over {limit_seconds:g}" if math.isinf(figure) else f"{figure:.1f}" for figure in figures]


def share_of_due(per_second: float, backends: int, interval_seconds: float) -> str:
    if not backends:
        return "-"
    return f"{100 * per_second * interval_seconds / backends:.0f}"


def microseconds_per_check(run: Run) -> str:
    per_second = run["answered_per_second"] + run["refused_per_second"]
    return number(run["processor_percent"] * 1e4 / per_second) if per_second else "-"


def row(run: Run, data: Mapping[str, Any]) -> list[str]:
    cells = [LANES[run["lane"]], f"{run['size']:,}"]
    if "error" in run:
        return cells + ["-"] * (len(HEADING) - len(cells))
    return [
        *cells,
        number(run["processor_percent"]),
        microseconds_per_check(run),
        number(run["resident_mb"]),
        *notice_cells(run["notice_seconds"], data["notice_limit_seconds"]),
        share_of_due(run["answered_per_second"], run["size"] - run["failing"], data["interval_seconds"]),
        share_of_due(run["refused_per_second"], run["failing"], data["interval_seconds"]),
        f"{run['misjudged']:,}",
    ]


def status_sentence(status: Mapping[str, Any]) -> str:
    text = f"Its status was `{status['state']}`"
    if kinds := sorted({f"`{problem['kind']}`" for problem in status["problems"]}):
        text += f", with problems of the kind {', '.join(kinds)}"
    if status["summary"]:
        text += f': "{shorten(status["summary"], SUMMARY_CHARACTERS, placeholder=" ...")}"'
    return text + "."


def has_stopped(run: Run) -> bool:
    """A balancer that hangs uses no processor time, and would seem the cheapest."""
    if not run["answered_per_second"]:
        return True
    return set(run["notice_seconds"]) == {None}


def warnings(run: Run) -> list[str]:
    sentences = []
    if "error" in run:
        sentences.append(f"**Not measured**. {' '.join(run['error'].split())}")
    elif has_stopped(run):
        sentences.append("**It had stopped working**: it made no checks, or noticed no dead backend.")
    if seconds := run.get("unsettled_after_seconds"):
        sentences.append(f"**It had not settled after {seconds:g} s**, so its figures include work of its start.")
    return sentences


def remark(run: Run) -> str | None:
    """What a case's row cannot show."""
    sentences = warnings(run)
    if status := run.get("status"):
        sentences.append(status_sentence(status))
    if not sentences:
        return None
    return f"- {LANES[run['lane']]}, {run['size']:,} backends. {' '.join(sentences)}"


def markdown(data: Mapping[str, Any]) -> str:
    parts = []
    for state, title in STATES.items():
        runs = [run for run in data["runs"] if run["state"] == state]
        if runs:
            parts += [f"## {title}", table(HEADING, (row(run, data) for run in runs))]
            parts += ["\n".join(filter(None, map(remark, runs)))]
    versions = "".join(f", {LANES[lane]} {version}" for lane, version in data["versions"].items())
    parts.append(
        f"Each backend is checked every {data['interval_seconds']:g} s. {measured_with(data['machine'], 'nftables')}"
        f"{versions}. "
        f"{data['load_before']:g} processors were busy before the run, which took {data['seconds_in_all'] / 60:.1f} minutes."
    )
    return "\n\n".join(filter(None, parts)) + "\n"


def for_readme(data: Mapping[str, Any]) -> dict[tuple[str, int], Run]:
    """By lane and size."""
    return {(run["lane"], run["size"]): run for run in data["runs"] if run["state"] == "healthy"}


def readme_doubts(data: Mapping[str, Any]) -> list[str]:
    """Why the README may not show this run."""
    runs = for_readme(data)
    found = other_work(data["load_before"])
    for lane, size in product(LANES, IN_README):
        sentences = warnings(runs[lane, size]) if (lane, size) in runs else ["It was not measured."]
        found += [f"{LANES[lane]}, {size:,} backends. {sentence}" for sentence in sentences]
    return found


def save(data: Mapping[str, Any], results: Path = RESULTS) -> None:
    write_page(results.with_suffix(".md"), "What many backends cost", "make bench-scale", markdown(data))


if __name__ == "__main__":
    sys.exit(report(RESULTS, markdown, save))
