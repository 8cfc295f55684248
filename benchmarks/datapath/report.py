"""The figures of a run as markdown: on stdout, and in results/datapath.md.

``python -m benchmarks.datapath.report --save`` writes them again from ``results/datapath.json``.
"""

import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from statistics import median, quantiles
from typing import Any

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
sys.path.insert(0, str(ROOT))  # an uninstalled tree will do

from benchmarks.datapath.plan import DEFAULTS, FLOATING_LOADS, LANES, LOADS, ROUNDS, WINDOW_SECONDS  # noqa: E402
from benchmarks.machine import measured_with  # noqa: E402
from benchmarks.tables import number, report, table, write_page  # noqa: E402

RESULTS = HERE / "results" / "datapath.json"
_IN_OVERVIEW = ("direct", "dnat", "ipvs", "haproxy", DEFAULTS, "nft-many")

Samples = Mapping[str, Sequence[int]]
"""The instructions of one load, by lane, with one figure for each round."""


def cost(batches: Sequence[int]) -> float:
    """The lower quartile. Periodic work only ever adds instructions, and can meet more than half of a few batches."""
    return quantiles(batches, method="inclusive")[0]


def thousands(instructions: float) -> str:
    return f"{instructions / 1000:,.1f}"


def typical(samples: Samples, lane: str) -> str:
    return number(cost(samples[lane]) / 1000) if lane in samples else "-"


def ratio(samples: Samples, lane: str, other: str) -> str:
    if other not in samples or other == lane:
        return "-"
    return f"{cost(samples[lane]) / cost(samples[other]):.2f}"


def overview(loads: Mapping[str, Samples]) -> str:
    rows = [[LOADS[load].title, *(typical(samples, lane) for lane in _IN_OVERVIEW)] for load, samples in loads.items()]
    return table(["thousand instructions for", *(LANES[lane].title for lane in _IN_OVERVIEW)], rows)


def of_load(title: str, samples: Samples) -> str:
    rows = [
        [
            LANES[lane].title,
            thousands(cost(samples[lane])),
            f"{thousands(min(samples[lane]))} to {thousands(max(samples[lane]))}",
            ratio(samples, lane, "direct"),
            ratio(samples, lane, "ipvs"),
        ]
        for lane in LANES
        if lane in samples
    ]
    return table([title, "thousand instructions", "min to max", "times direct", "times plain IPVS"], rows)


def of_daemon(rates: Mapping[str, Sequence[int]]) -> str:
    """Medians, because it is chance whether a reading of the connection table falls into so short a measurement."""
    rows = []
    for rate, windows in rates.items():
        each = None if rate == "0" else (median(windows) - median(rates["0"])) / int(rate) / 1000
        extremes = f"{number(min(windows) / 1e6)} to {number(max(windows) / 1e6)}"
        rows.append([f"{int(rate):,}", number(median(windows) / 1e6), extremes, number(each)])
    heading = ["new connections a second", "million instructions a second, median", f"min to max, over {WINDOW_SECONDS} s"]
    return table([*heading, "thousand for each connection, above idle"], rows)


def of_floating(samples: Samples) -> str:
    rows = [
        [FLOATING_LOADS[name], thousands(cost(batches)), f"{thousands(min(batches))} to {thousands(max(batches))}"]
        for name, batches in samples.items()
    ]
    return table(["a new connection", "thousand instructions", "min to max"], rows)


def about(data: Mapping[str, Any]) -> str:
    versions = [f"{what} {version}" for what, version in data["versions"].items()]
    if variant := data.get("rules", {}).get("iptables-retry"):
        versions.append(variant)
    return (
        f"{measured_with(data['machine'], 'nftables unless a row names iptables')}; in QEMU with one emulated processor: "
        f"{', '.join(versions)}. {data['seconds_in_all'] / 60:.1f} minutes in all."
    )


def markdown(data: Mapping[str, Any]) -> str:
    parts = [about(data)]
    if "samples" in data:
        legend = (
            f"These are the lower quartiles of {data['rounds']} rounds. Each figure includes the client, the server and "
            "the kernel of both, but not our daemon. Unrelated traffic passes the balancer's host, but uses no VIP."
        )
        parts += [overview(data["samples"]), legend]
    if "floating" in data:
        parts += ["## With a floating address", of_floating(data["floating"])]
    if "daemon" in data:
        caveat = "The medians leave out [the readings of the connection table](../README.md#the-daemons-own-cost)."
        parts += ["## The daemon's own cost", of_daemon(data["daemon"]), caveat]
    if "samples" in data:
        parts += ["## All lanes"]
        parts += [of_load(LOADS[load].title, samples) for load, samples in data["samples"].items()]
    return "\n\n".join(parts) + "\n"


def readme_doubts(data: Mapping[str, Any]) -> list[str]:
    """Why the README may not show this run. A run in which a request failed has no results at all."""
    measured = data.get("samples", {}).get("connection", {})
    short = (lane for lane in _IN_OVERVIEW if len(measured.get(lane, ())) < ROUNDS)
    return [f"The lane `{lane}` has fewer than {ROUNDS} rounds." for lane in short]


def save(data: Mapping[str, Any], results: Path = RESULTS) -> None:
    write_page(results.with_suffix(".md"), "What the data path costs", "make bench-datapath", markdown(data))


if __name__ == "__main__":
    sys.exit(report(RESULTS, markdown, save))
