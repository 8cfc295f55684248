"""The figures of a run as markdown: on stdout, and in results/datapath.md.

``python -m benchmarks.datapath.report --save`` writes them again from ``results/datapath.json``.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from statistics import mean, quantiles
from typing import Any

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
sys.path.insert(0, str(ROOT))  # an uninstalled tree will do

from benchmarks.datapath.plan import LANES, LOADS  # noqa: E402
from benchmarks.machine import measured_with  # noqa: E402
from benchmarks.tables import report, table, write_page  # noqa: E402

RESULTS = HERE / "results" / "datapath.json"

Samples = Mapping[str, Mapping[str, Sequence[int]]]
"""Of one load, by lane: instructions of the `path` and of the `daemon`, one figure for each round."""


def middle(values: Sequence[float], show: Callable[[float], str]) -> str:
    """The median and the quartiles."""
    low, median, high = map(show, quantiles(values, method="inclusive"))
    return f"{median} ({low} to {high})"


def thousands(instructions: float) -> str:
    return f"{instructions / 1000:,.1f}"


def above(samples: Samples, lane: str, other: str | None) -> str:
    """Round by round, since the kernel's tables grow during a run."""
    if other not in samples or other == lane:
        return "-"
    pairs = zip(samples[lane]["path"], samples[other]["path"], strict=True)
    return middle([100 * (ours / theirs - 1) for ours, theirs in pairs], "{:+.1f}".format)


def of_load(title: str, samples: Samples) -> str:
    heading = [title, "thousand instructions", "min to max", "above direct, %", "added by the second chance, %"]
    heading += ["used by its daemon, mean"]
    rows = [
        [
            LANES[lane].title,
            middle(found["path"], thousands),
            f"{thousands(min(found['path']))} to {thousands(max(found['path']))}",
            above(samples, lane, "direct"),
            above(samples, lane, LANES[lane].baseline),
            thousands(mean(found["daemon"])) if LANES[lane].packet_filter else "-",
        ]
        for lane, found in samples.items()
    ]
    return table(heading, rows)


def markdown(data: Mapping[str, Any]) -> str:
    versions = ", ".join(f"{what} {version}" for what, version in data["versions"].items())
    variant = data["rules"].get("iptables-retry")
    about = (
        f"Medians of {data['rounds']} rounds, with the quartiles in brackets. Each figure includes the client, the server and "
        f"the kernel of both. {measured_with(data['machine'], 'the packet filter of each row')}"
        f"; in QEMU with one emulated processor: "
        f"{versions}{f', {variant}' if variant else ''}. {data['seconds_in_all'] / 60:.1f} minutes in all."
    )
    return "\n\n".join([*(of_load(LOADS[load].title, samples) for load, samples in data["samples"].items()), about]) + "\n"


def save(data: Mapping[str, Any], results: Path = RESULTS) -> None:
    write_page(results.with_suffix(".md"), "What the data path costs", "make bench-datapath", markdown(data))


if __name__ == "__main__":
    sys.exit(report(RESULTS, markdown, save))
