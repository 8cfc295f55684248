"""The figures of a run as markdown: on stdout and in results/cycle.md.

``python -m benchmarks.cycle.report --save`` writes them again from ``results/cycle.json``.
"""

import math
import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from statistics import mean, median
from typing import Any

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parents[1]))  # an uninstalled tree will do

from benchmarks.cycle.plan import BASELINE  # noqa: E402
from benchmarks.machine import measured_with  # noqa: E402
from benchmarks.tables import number, report, table, write_page  # noqa: E402

RESULTS = HERE / "results" / "cycle.json"
NAMES = {"node": "node", "table": "`IPVSTable`", "haproxy": "HAProxy", "keepalived": "keepalived"}

# The title of each row, by lane and figure.
ELAPSED = {
    ("node", "load_whole_ms"): "node: start of the process, with its imports and the first load",
    ("node", "restart_whole_ms"): "node: restart of the process, with its imports",
    ("daemon", "load_whole_ms"): "daemon: start of the process, from one TOML file",
    ("haproxy", "load_whole_ms"): "HAProxy: start of the process",
    ("keepalived", "load_whole_ms"): "keepalived: start of the process",
    ("node", "load_ms"): "node: first load",
    ("node", "restart_ms"): "node: restart",
    ("node", "change_ms"): "node: one change",
    ("cached-node", "change_ms"): "node: one change, with `lru_cache`",
    ("learner", "load_ms"): "node: learning the table by gossip",
    ("table", "load_ms"): "`IPVSTable`: first load",
    ("table", "restart_ms"): "`IPVSTable`: restart",
    ("table", "change_ms"): "`IPVSTable`: one change",
    ("cached-table", "change_ms"): "`IPVSTable`: one change, with `lru_cache`",
}
PROCESSOR = {
    ("daemon", "load_whole_processor_ms"): "daemon: start of the process, from one TOML file",
    ("haproxy", "load_whole_processor_ms"): "HAProxy: start of the process",
    ("node", "load_processor_ms"): "node: first load",
    ("node", "restart_processor_ms"): "node: restart",
    ("node", "change_processor_ms"): "node: one change",
    ("cached-node", "change_processor_ms"): "node: one change, with `lru_cache`",
    ("learner", "load_processor_ms"): "node: learning the table by gossip",
    ("table", "load_processor_ms"): "`IPVSTable`: first load",
    ("table", "restart_processor_ms"): "`IPVSTable`: restart",
    ("table", "change_processor_ms"): "`IPVSTable`: one change",
    ("cached-table", "change_processor_ms"): "`IPVSTable`: one change, with `lru_cache`",
}
RESIDENT = {(lane, "resident_mb"): name for lane, name in NAMES.items()}
PER_BACKEND = {(lane, "backend_kb"): name for lane, name in NAMES.items()}
DAEMON = {
    ("push", "change_processor"): "processor time of one change in a push",
    ("many-files", "change_processor"): "processor time of one change in one of many files",
    ("one-file", "change_processor"): "processor time of one change in one large file",
    ("requests", "load_wait"): "longest wait of an API request during the first push",
    ("requests", "change_wait"): "longest wait of an API request during a push with one change",
}

Data = Mapping[str, Any]


def value(data: Data, lane: str, figure: str, size: int, middle: Callable[[list[float]], float] = median) -> float | None:
    """The median or mean over all rounds; None if it was not measured."""
    if figure == "backend_kb":
        return backend_kb(data, lane, size)
    values = []
    for run in data["runs"]:
        if (run["lane"], run["size"]) == (lane, size):
            values += run["figures"].get(figure, [])
    return middle(values) if values else None


def backend_kb(data: Data, lane: str, size: int) -> float | None:
    small, large = value(data, lane, "resident_mb", BASELINE), value(data, lane, "resident_mb", size)
    if small is None or large is None or size == BASELINE:
        return None
    return 1e3 * (large - small) / (size - BASELINE)


def cell(data: Data, lane: str, figure: str, size: int) -> str:
    found = value(data, lane, figure, size)
    if found == math.inf:
        return f"over {data['start_limit_seconds'] * 1000:,}"
    if found is not None and figure.startswith("change_"):  # the median hides the garbage collections
        return f"{number(found)} ({number(value(data, lane, figure, size, mean))})"
    return number(found)


def sizes(data: Data, lanes: set[str]) -> dict[int, str]:
    """The sizes at which these lanes ran, each with its title."""
    checked = {run["size"]: run["is_checked"] for run in data["runs"] if run["lane"] in lanes}
    return {size: f"{size:,}" if checked[size] else f"{size:,} without checks" for size in sorted(checked)}


def by_size(data: Data, unit: str, titles: Mapping[tuple[str, str], str]) -> str:
    columns = sizes(data, {lane for lane, _ in titles})
    rows = []
    for (lane, figure), title in titles.items():
        cells = [cell(data, lane, figure, size) for size in columns]
        if set(cells) - {"-"}:
            rows.append([title, *cells])
    return table([f"{unit}, with so many backends", *columns.values()], rows) if rows else "Not measured."


def of_the_daemon(data: Data) -> str:
    rows = []
    for (lane, figure), title in DAEMON.items():
        for size, backends in sizes(data, {lane}).items():
            cells = [cell(data, lane, name, size) for name in (f"{figure}_ms", f"{figure}_units", "unit_ms")]
            rows.append([title, backends, *cells])
    return table(["the daemon", "backends", "ms", "units", "ms in a unit"], rows) if rows else "Not measured."


def errors(data: Data) -> list[str]:
    failed = [run for run in data["runs"] if "error" in run]
    return [f"`{run['lane']}` with {run['size']:,} backends failed. {' '.join(run['error'].split())}" for run in failed]


def markdown(data: Data) -> str:
    versions = "".join(f", {NAMES[lane]} {version}" for lane, version in data["versions"].items())
    parts = [
        "\n".join(f"- {error}" for error in errors(data)),
        "## Elapsed time",
        "Our times include IPVS in a guest kernel, which is slower than a host's. Those of keepalived include no IPVS.",
        "Each figure is a median. That of a change has the mean beside it, in brackets.",
        by_size(data, "elapsed ms", ELAPSED),
        "## Processor time",
        "Except for a start, this includes the work that follows a step, such as acting on the first results of the checks.",
        by_size(data, "processor ms", PROCESSOR),
        "## Memory",
        by_size(data, "resident MB", RESIDENT),
        by_size(data, "kB for each backend", PER_BACKEND),
        "## Pushes and files",
        "A unit is the time of `json.loads` for 10,000 backends, measured before and after each step.",
        of_the_daemon(data),
        (
            f"{measured_with(data['machine'], 'nftables')}{versions}. "
            f"{data['load_before']:g} processors were busy before the run, "
            f"which took {data['seconds_in_all'] / 60:.1f} minutes."
        ),
    ]
    return "\n\n".join(filter(None, parts)) + "\n"


def save(data: Data, results: Path = RESULTS) -> None:
    write_page(results.with_suffix(".md"), "The first load, a restart and one change", "make bench-cycle", markdown(data))


if __name__ == "__main__":
    sys.exit(report(RESULTS, markdown, save))
