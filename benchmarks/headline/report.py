"""The figures of a run as markdown: printed, or written to results/.

``python -m benchmarks.headline.report --save`` writes them again from ``results/headline.json``, so that the words can change
without measuring again.
"""

import sys
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from statistics import fmean, median
from typing import Any

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
sys.path.insert(0, str(ROOT))  # an uninstalled tree will do

from benchmarks.balancer import described  # noqa: E402
from benchmarks.front_page import other_work  # noqa: E402
from benchmarks.headline.figures import Run, changes, middle_kernels, of_form, repair, sizes  # noqa: E402
from benchmarks.machine import measured_on  # noqa: E402
from benchmarks.tables import number, report, table, write_page  # noqa: E402

RESULTS = HERE / "results"
NAMES = {"own_core": "one daemon with its own core", "daemons": "all daemons", "static": "no daemons"}
PREDECESSOR = (
    "The predecessor ran this experiment on 40 physical nodes with 1,000 tasks (Minuteman's README, 2016). A testing node sent "
    "10 requests a second from each of 10 threads, and 12.5 % of the nodes crashed after 5 s. It published latency plots but "
    "no table. It reported that failures were detected in less than a second, or in up to 30 s when many nodes failed at once. "
    "A new task took up to 11 s, because the Mesos master was polled."
)
FULL_PERCENT = 40.0
"""Busier than this at rest, a processor is late for a failure, when all of its daemons have work to do at the same time."""
BUSY_LOAD = 0.5
"""Others had so much of the machine before it began: the figures are too high."""


def spread(values: Iterable[float]) -> str:
    """Median, least and most."""
    values = sorted(values)
    return f"{number(median(values))} ({number(values[0])} - {number(values[-1])})" if values else "-"


def measured(data: Mapping[str, Any]) -> list[int]:
    """The numbers of nodes of which there are runs with daemons that came to their end."""
    return [nodes for nodes in sizes(dict(data)) if of_form(dict(data), "daemons", nodes)]


def groups(data: Mapping[str, Any], *forms: str) -> Iterator[tuple[str, int, list[Run]]]:
    """The runs that came to their end, by form and number of nodes."""
    for form in forms:
        for nodes in sizes(dict(data)):
            if runs := of_form(dict(data), form, nodes):
                yield form, nodes, runs


def repairs(data: Mapping[str, Any]) -> str:
    """How soon the kernels were as they should be."""
    rows = []
    for form, nodes, runs in groups(data, "own_core", "daemons"):
        found = repair(runs)
        cells = [f"{nodes} nodes, {len(runs[0]['dead'])} dead: {NAMES[form]}", str(len(runs))]
        cells += [spread(found.suspected), spread(found.weightless)]
        cells += [number(middle_kernels(runs, "weightless")), spread(found.gone)]
        rows.append([*cells, str(max(run["wrongly_out"] for run in runs)), str(sum(run["wrongly_down"] for run in runs))])
    heading = [
        "seconds after the crash: median (min - max)",
        "runs",
        "the last daemon suspects all dead nodes",
        "weight 0 in the last kernel",
        "weight 0, median of all kernels",
        "removed from the last kernel",
        "live backends taken out, max",
        "live nodes marked down",
    ]
    return table(heading, rows)


def requests(data: Mapping[str, Any]) -> str:
    """What clients saw."""
    rows = []
    for form, nodes, runs in groups(data, *NAMES):
        said = [run["answers"] for run in runs]
        cells = [
            f"{nodes} nodes: {NAMES[form]}",
            f"{sum(run['count'] for run in said):,}",
            f"{sum(run['failed'] for run in said):,}",
            f"{sum(run['failed_before_panic'] for run in said):,}",
        ]
        for key in ("last_failed_begun_seconds", "last_failed_ended_seconds"):
            cells += [number(max((run[key] for run in said if run[key] is not None), default=None))]
        cells += [str(sum(run["slow"] for run in said))]
        for when in ("before_ms", "after_ms"):
            known = [run[when] for run in said if run[when]]
            cells.append(
                f"{number(median(value['median'] for value in known))} / {number(median(value['p95'] for value in known))}"
                if known
                else "-"
            )
        rows.append(cells)
    heading = [
        "all runs together",
        "requests",
        "failed",
        "of which before the crash",
        "last failed request began, s",
        "last failed request ended, s",
    ]
    return table(
        [
            *heading,
            "answered after 0.5 s or more",
            "latency before the crash, ms: median / p95",
            "latency from 1 s after it, ms",
        ],
        rows,
    )


def costs(data: Mapping[str, Any]) -> str:
    """What it takes."""
    rows = []
    for nodes in sizes(dict(data)):
        runs = of_form(dict(data), "daemons", nodes)
        rests = [run["rest"] for run in runs if "rest" in run]
        if not rests:
            continue
        daemons = [rest["daemons"] for rest in rests]
        cells = [f"{nodes + 1} daemons", spread(daemon["cpu_percent"]["mean"] for daemon in daemons)]
        cells += [number(max(daemon["cpu_percent"]["most"] for daemon in daemons))]
        cells += [" / ".join(number(max(rest["alone"][key] for rest in rests)) for key in ("rss_mb", "pss_mb", "private_mb"))]
        cells += [
            " / ".join(number(fmean(daemon[key]["mean"] for daemon in daemons)) for key in ("rss_mb", "pss_mb", "private_mb"))
        ]
        cells += [number(fmean(rest["busy_percent"] for rest in rests))]
        cells += [number(fmean(run[when]["busy_percent"] for run in runs)) for when in ("load", "aftermath")]
        rows.append(cells)
    heading = [
        "",
        "% of a core at rest",
        "busiest daemon, %",
        "separately started daemon, MB: RSS / PSS / private",
        "forked daemons, MB: RSS / PSS / private",
    ]
    return table([*heading, "machine busy at rest, %", "with requests, %", "in the 3 s after the crash, %"], rows)


def news(data: Mapping[str, Any]) -> str:
    """How soon a change of a source is everywhere."""
    rows = []
    for nodes in sizes(dict(data)):
        runs = of_form(dict(data), "daemons", nodes)
        found = {what: changes(runs, what) for what in ("task", "vip")}
        if found["task"]:
            rows.append([f"{nodes} nodes", str(len(found["task"])), spread(found["task"]), spread(found["vip"])])
    return table(["seconds until the last kernel has it: median (min - max)", "n", "a new task", "a new VIP"], rows)


def about(data: Mapping[str, Any]) -> str:
    """Where and when."""
    release = next((run["release"] for run in data["runs"] if "release" in run), "?")
    busy = " **The machine was busy with other things: the figures are too high.**" if data["load_before"] > BUSY_LOAD else ""
    return (
        f"{measured_on(data['machine'])}; IPVS of Linux {release} in a user-mode-linux guest, "
        f"set up by {described(data['balancer'])}. The run took "
        f"{data['seconds_in_all'] / 60:.0f} minutes, and the machine's load before it was {data['load_before']:g}.{busy}"
    )


def errors(data: Mapping[str, Any]) -> list[str]:
    """The runs that broke off."""
    return [
        f"**A run of {run['experiment']['nodes']} nodes ({run['experiment']['form']}) was aborted:** `{run['error']}`"
        for run in data["runs"]
        if "error" in run
    ]


def limit(data: Mapping[str, Any]) -> str:
    """How much of what is shown is the machine's."""
    busy = [
        (nodes, fmean(run["rest"]["busy_percent"] for run in of_form(dict(data), "daemons", nodes))) for nodes in measured(data)
    ]
    shares = ", ".join(f"{number(percent)} % busy with {nodes} nodes" for nodes, percent in busy)
    text = (
        f"In the runs of all daemons, they share the {data['machine']['cpus']} cores of one machine. "
        "After the crash they all have work at once, so the elapsed times include waiting for a core. "
        f"Before any request is sent, the processors are {shares}."
    )
    full = [nodes for nodes, percent in busy if percent > FULL_PERCENT]
    if full:
        text += (
            f" With {', '.join(map(str, full))} nodes, daemons wait for a processor after the crash, "
            "so these figures are worse than they would be on separate hosts."
        )
    return text


def markdown(data: Mapping[str, Any]) -> str:
    """All of it."""
    parts = [about(data), *errors(data), limit(data), "## Requests", requests(data), "## Updating the kernels", repairs(data)]
    parts += ["## New tasks and VIPs", news(data), "## Cost", costs(data), "## The predecessor's results", PREDECESSOR]
    return "\n\n".join(parts) + "\n"


def readme_doubts(data: Mapping[str, Any]) -> list[str]:
    """Why the README may not show this run."""
    missing = [] if measured(data) else ["No cluster of daemons was measured."]
    if not of_form(dict(data), "own_core"):
        missing.append("No daemon with its own core was measured.")
    return [*errors(data), *missing, *other_work(data["load_before"])]


def save(data: Mapping[str, Any], results: Path = RESULTS) -> None:
    """Write the tables and the picture."""
    from benchmarks.headline import picture  # noqa: PLC0415 - matplotlib takes a second, and not everybody has it

    write_page(results / "headline.md", "Results of the headline experiment", "make headline", markdown(data))
    picture.draw(dict(data), results / "headline.svg")


if __name__ == "__main__":
    sys.exit(report(RESULTS / "headline.json", markdown, save))
