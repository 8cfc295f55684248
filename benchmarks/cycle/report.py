"""The figures of the last run as markdown: printed, or written to ``results/cycle.md`` with ``--save``."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parents[1]))

from benchmarks.cycle.program import CHECKED_MAX  # noqa: E402
from benchmarks.machine import measured_on  # noqa: E402
from benchmarks.tables import number, report, table, write_page  # noqa: E402

RESULTS = HERE / "results" / "cycle.json"
TIMES = {
    ("json", "parse"): "for scale: `json.loads` of the table",
    ("table", "unchanged"): "`IPVSTable`: new objects and `converge`, nothing changed",
    ("table", "replaced"): "`IPVSTable`: new objects and `converge`, one backend replaced",
    ("cached table", "replaced"): "`IPVSTable`: the same with `lru_cache`",
    ("set_vips", "whole"): "node: new objects and `set_vips`, one backend replaced",
    ("set_vips", "unchanged"): "node: `set_vips` alone, nothing changed",
    ("set_vips", "replaced"): "node: `set_vips` alone, one backend replaced",
    ("many files", "weight"): "node: one weight changes in one of many files",
    ("one file", "weight"): "node: one weight changes in one large file",
    ("one file", "parse"): "for scale: `tomllib.loads` of that file",
    ("one file", "read"): "for scale: parsing that file into VIPs, by a source without a node",
}
"""The title of each row, by program and step."""
MEMORY = {
    ("json", None): "for scale: the imports, the document and `json.loads`",
    ("table", None): "`IPVSTable`",
    ("cached table", None): "`IPVSTable` with `lru_cache`",
    ("set_vips", None): "node with `set_vips`",
    ("many files", None): "node with many files",
    ("one file", None): "node with one large file",
}


def cell(trials: list[dict[str, Any]], step: str | None) -> str:
    """The least time of a step, or else the memory. The other checkout's figure is in brackets."""
    if not trials:
        return "-"
    ours, *others = (number(min(trial["ms"][step]) if step else trial["peak_mb"]) for trial in trials)
    return f"{ours} ({others[0]})" if others else ours


def figures(trials: list[dict[str, Any]], unit: str, titles: dict[Any, str]) -> str:
    sizes = sorted({trial["backends"] for trial in trials})
    rows = []
    for (program, step), title in titles.items():
        if found := [trial for trial in trials if trial["program"] == program]:
            rows.append([title, *(cell([trial for trial in found if trial["backends"] == size], step) for size in sizes)])
    return table([f"{unit}, with so many backends", *(f"{size:,}" for size in sizes)], rows)


def markdown(data: dict[str, Any]) -> str:
    trials = [trial for checkout in data["checkouts"] for trial in checkout]
    fake = [trial for trial in trials if trial["kernel"] == "fake"]
    real = [trial for trial in trials if trial["kernel"] == "real"]
    ours, *others = (checkout[0]["version"] for checkout in data["checkouts"])
    beside = f", and those in brackets are for {others[0]} in the same run" if others else ""
    cycles = {trial["backends"]: len(trial["ms"]["parse"]) for trial in trials if trial["program"] == "json"}
    counts = ", ".join(f"{count} with {size:,} backends" for size, count in cycles.items())
    parts = [
        f"{measured_on(data['machine'])}. Before the run, {data['load']:g} processors were busy.",
        f"The figures are for pyminuteman {ours}{beside}. Each time is the minimum of its cycles: {counts}.",
        "## Processor time",
        "These programs ran on the host with a `FakeKernel`. A node's time includes the work that follows the change.",
        figures(fake, "processor ms", TIMES),
        f"With more than {CHECKED_MAX:,} backends, the node's health checks are off.",
        "## Memory",
        "This is the peak of the whole process in the same runs, including the document and the `FakeKernel`.",
        figures(fake, "resident MB", MEMORY),
        "## Elapsed time on a real kernel",
        (
            f"These programs ran in a user-mode-linux guest with Linux {real[0]['release']}, where system calls and new "
            "memory cost much more than on a host. The time ends when the call returns, and the node makes no health checks."
        ),
        figures(real, "elapsed ms", TIMES),
        f"The node's packet filter was {data['balancer']['packet_filter']}.",
    ]
    return "\n\n".join(parts) + "\n"


def save(data: dict[str, Any]) -> None:
    write_page(RESULTS.with_suffix(".md"), "The cycle from a document to the kernel", "make bench-cycle", markdown(data))


if __name__ == "__main__":
    sys.exit(report(RESULTS, markdown, save))
