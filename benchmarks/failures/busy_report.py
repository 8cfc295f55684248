"""The table of faults on a busy host."""

import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

from benchmarks.failures.layout import REQUESTS_PER_SECOND
from benchmarks.failures.report import origins, stopped
from benchmarks.tables import report, table, write_page

RESULTS = Path(__file__).resolve().parent / "results/busy.json"
PAGE = RESULTS.with_suffix(".md")

FAULTS = {"failover": "a failover", "killed": "a backend is killed", "frozen": "a backend freezes"}
TITLES = {"ours": "ours", "haproxy": "HAProxy"}
WAITING = 100
REST_SECONDS, FAULT_SECONDS = 45, 10


class Load(NamedTuple):
    seconds: float


LOADS = {"0": Load(100), "40000": Load(110), "400000": Load(200)}
"""By the number of other entries."""


def failed(counts: Mapping[str, int]) -> int:
    return counts["failed_attempts"] + counts["failed_accepted"]


def cell(lane: Mapping[str, Any]) -> str:
    return f"{sum(failed(lane[fault]) for fault in FAULTS)} failed, {lane['failover']['hanging']} hanging"


def figures(lane: Mapping[str, Any]) -> dict[str, str]:
    rows = {"at rest: % of a core": f"{lane['rest_percent']:.1f}"}
    rows[f"a failover: hanging clients, of {WAITING}"] = str(lane["failover"]["hanging"])
    rows["a failover: longest time without an answer, s"] = f"{lane['failover']['outage']:.2f}"
    for fault, title in FAULTS.items():
        rows[f"{title}: failed (slow) requests"] = f"{failed(lane[fault])} ({lane[fault]['slow']})"
        rows[f"{title}: % of a core"] = f"{lane[fault]['percent']:.1f}"
    return rows


def warnings(rows: Mapping[str, Any]) -> list[str]:
    found = []
    for entries, row in rows.items():
        for name, lane in row["lanes"].items():
            for fault in FAULTS:
                found += stopped(fault, f"{TITLES[name]} with {int(entries):,} entries", lane[fault])
    return [f"**{warning}**" for warning in found]


def markdown(data: Mapping[str, Any]) -> str:
    columns = {}
    for name, title in TITLES.items():
        for entries, row in data["scenarios"].items():
            columns[f"{title}, {int(entries):,}"] = figures(row["lanes"][name])
    rows = ([what, *(column[what] for column in columns.values())] for what in next(iter(columns.values())))
    legend = (
        f"Each fault is measured for {FAULT_SECONDS} s, with {REQUESTS_PER_SECOND} requests a second in each lane. "
        f"The rest lasts {REST_SECONDS} s. Each size is one run."
    )
    overview = table(["with so many other entries", *columns], rows)
    return "\n\n".join([overview, legend, *warnings(data["scenarios"]), *origins(data["scenarios"])]) + "\n"


def save(data: Mapping[str, Any], page: Path = PAGE) -> None:
    write_page(page, "Faults on a busy host", "make bench-failures", markdown(data))


if __name__ == "__main__":
    sys.exit(report(RESULTS, markdown, save))
