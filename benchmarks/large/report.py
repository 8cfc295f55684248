"""The figures of a run as markdown: on stdout, and in results/large.md.

``python -m benchmarks.large.report --save`` writes them again from ``results/large.json``.
"""

import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from benchmarks.machine import measured_with
from benchmarks.tables import number, report, table, write_page

RESULTS = Path(__file__).resolve().parent / "results" / "large.json"
BLOCK_MAX_SECONDS = 0.5
"""A tenth of the time after which a blocked daemon stops its heartbeats."""
TITLES = {
    "own_join": "the daemon joins",
    "change": "single changes",
    "deploy": "a deploy",
    "deaths": "an eighth dies",
    "leases_end": "their leases end",
    "change_while_down": "single changes while they are down",
    "dead_return": "all the dead return",
    "split": "a split into halves",
    "heal": "the split heals",
    "rolling_restart": "a rolling restart",
    "join": "a new node joins",
    "drain": "a drain",
}
_TO_KERNEL = {
    "change": "one new backend, median",
    "change_while_down": "the same while an eighth is down",
    "deaths": "weight 0 after an eighth dies",
}

Run = Mapping[str, Any]
Cost = Mapping[str, Any]


def problems(runs: Iterable[Run]) -> list[str]:
    found = []
    for run in runs:
        for name, cost in run["events"].items():
            if cost["block_seconds"] > BLOCK_MAX_SECONDS:
                found.append(f"**Blocked for too long**: `{run['shape']}`, {TITLES[name]}, in `{cost['block_task']}`.")
        if "error" in run:
            found.append(f"**Not measured**: `{run['shape']}`, {TITLES[run['failed']]}. {run['error']}")
    return found


def _table(runs: Sequence[Run], titles: Mapping[str, str], cell: Callable[[Cost], str]) -> str:
    rows = []
    for name, title in titles.items():
        cells = (cell(run["events"][name]) if name in run["events"] else "-" for run in runs)
        rows.append([title, *cells])
    return table(["event", *(f"`{run['shape']}`" for run in runs)], rows)


def markdown(data: Mapping[str, Any]) -> str:
    runs = data["runs"]
    parts = [
        "\n".join(f"- `{run['shape']}`: {run['title']}." for run in runs),
        *problems(runs),
        "## Longest block of the event loop, processor ms",
        _table(runs, TITLES, lambda cost: f"{1000 * cost['block_seconds']:,.0f}"),
        "## Until the kernel has a change, processor ms",
        _table(runs, _TO_KERNEL, lambda cost: number(1000 * cost["to_kernel_seconds"])),
        "## The whole event, processor seconds",
        "The elapsed seconds are in brackets. They are mostly the benchmark's own pauses.",
        _table(runs, TITLES, lambda cost: f"{cost['processor_seconds']:.2f} ({cost['elapsed_seconds']:.0f})"),
        "## Resident memory after the event, MB",
        _table(runs, TITLES, lambda cost: f"{cost['resident_mb']:.0f}"),
        (
            f"{measured_with(data['machine'], 'nftables')}. {data['load_before']:g} processors were busy before the run, "
            f"which took {data['seconds_in_all'] / 60:.1f} minutes."
        ),
    ]
    return "\n\n".join(parts) + "\n"


def save(data: Mapping[str, Any]) -> None:
    write_page(RESULTS.with_suffix(".md"), "What a large cluster costs one daemon", "make bench-large", markdown(data))


if __name__ == "__main__":
    sys.exit(report(RESULTS, markdown, save))
