"""The store benchmark's figures as markdown: printed, or written to results/store.md.

``python benchmarks/store/report.py --save`` writes them again from ``results/store.json``, so that the words can change without
measuring again.
"""

import sys
from collections.abc import Iterable
from pathlib import Path
from statistics import median
from typing import Any

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
sys.path.insert(0, str(ROOT))

from benchmarks.machine import measured_with  # noqa: E402
from benchmarks.tables import number, report, table, write_page  # noqa: E402


def spread(values: Iterable[float]) -> str:
    """Median (min - max); without the spread where there is none."""
    values = list(values)
    least, most = number(min(values)), number(max(values))
    return number(median(values)) if least == most else f"{number(median(values))} ({least} - {most})"


def last_seconds(change: dict[str, Any]) -> float:
    return float("inf") if change["seconds_last"] is None else float(change["seconds_last"])


def changes(data: dict[str, Any]) -> str:
    """A row for each cluster."""
    rows = []
    for run in data["spread"]:
        made = run["changes"]
        nodes, frame = run["nodes"], run["frame_bytes"]
        lasts = [last_seconds(change) * 1000 for change in made]
        halves = [change["seconds_median"] * 1000 for change in made if change["seconds_median"] is not None]
        kinds = (sum(change["bytes"].values()) / 1000 for change in made)
        of_changes = median(change["bytes"]["change"] for change in made) / 1000
        name = f"{nodes:,}" + (f", {run['loss']:.0%} of datagrams lost" if run["loss"] else "")
        never = sum(change["missing"] for change in made)
        rows.append(
            [
                name,
                f"{run['entries']:,}",
                str(run["keys"]),
                str(len(made)),
                _links(made, frame),
                spread(change["link_bytes"][1] for change in made),
                spread(sum(change["datagrams"].values()) for change in made),
                f"{spread(kinds)}, of which {number(of_changes)}",
                spread(halves) if halves else "-",
                spread(lasts) if max(lasts) < float("inf") else f"{number(min(lasts))} - never",
                str(never),
            ]
        )
    heading = [
        "nodes",
        "entries",
        "backends changed at once",
        "n",
        "bytes per link: UDP payload",
        "bytes per link, with headers",
        "datagrams sent by all nodes",
        "kB sent by all nodes, of which for the change",
        "ms until half have it",
        "ms until all have it",
        "nodes that never got it",
    ]
    return table(heading, rows)


def simulated(data: dict[str, Any]) -> str:
    """What the largest simulation took."""
    largest = max(data["spread"], key=lambda run: run["nodes"])
    return (
        f"At rest a node sends {number(largest['rest_datagrams_a_node_second'])} datagrams a second, "
        f"{number(largest['rest_bytes_a_node_second'] / 1000)} kB with headers, for membership and for comparing stores. The "
        f"simulation of {largest['nodes']:,} nodes took {number(largest['cpu_seconds'])} s of processor time and "
        f"{number(largest['memory_bytes'] / 1e6)} MB of memory."
    )


def _links(made: list[dict[str, Any]], frame: int) -> str:
    """Over all links of all changes: the middle one's mean, the cheapest link, the dearest."""
    least, most = min(change["link_bytes"][0] for change in made), max(change["link_bytes"][2] for change in made)
    middle = median(change["link_bytes"][1] for change in made) - frame
    return number(middle) if least == most else f"{number(middle)} ({number(least - frame)} - {number(most - frame)})"


def restarts(data: dict[str, Any]) -> str:
    runs = data["restart"]["runs"]
    starts = data["engines"].get("etcd", {}).get("starts", [])
    rows = []
    for text, name, scale in (
        ("from the process's start until ready, s", "from_process_start_seconds", 1),
        ("- of which before opening the store (Python, imports, membership), s", "before_seconds", 1),
        ("from opening until entries can be read, s", "readable_seconds", 1),
        ("from opening until ready, s", "ready_seconds", 1),
        ("processor time of the process until ready, s", "cpu_seconds", 1),
        ("processor time of opening, s", "open_cpu_seconds", 1),
        ("resident memory when ready, MB", "rss_bytes", 1e-6),
        ("- of which before opening, MB", "rss_before_bytes", 1e-6),
    ):
        cells = [
            spread(run[name] * scale for run in some if name in run) if some and name in some[0] else "-"
            for some in (runs, starts)
        ]
        rows.append([text, *cells])
    rows.append(["on disk, MB", number(data["restart"]["disk_bytes"] / 1e6), "-"])
    entries = data["restart"]["costs"]["entries"]
    return table(
        [f"{entries:,} entries; median (min - max)", f"from SQLite, n={len(runs)}", f"from etcd, n={len(starts)}"], rows
    )


def costs(data: dict[str, Any]) -> str:
    found = data["restart"]["costs"]
    rows = [
        ["`put_own`, until it returns, us", number(found["put_us"])],
        ["decoding and applying another node's change, us", number(found["take_us"])],
        ["writing a change to the database in one transaction, us", number(found["write_us"])],
        ["bytes written by that transaction", number(found["written_bytes"])],
        ['`entries("vips/")` for all entries, first call, ms', number(found["first_read_ms"])],
        ['`entries("vips/")` for all entries, later calls, ms', number(found["read_ms"])],
    ]
    return table([f"with {found['entries']:,} entries in the store", "median"], rows)


def engines(data: dict[str, Any]) -> str:
    rows = []
    for name in ("gossip", "etcd"):
        found = data["engines"].get(name)
        if found is not None:
            cells = [spread(value * 1000 for value in found[key]) for key in ("put_seconds", "watch_seconds")]
            rows.append([name, str(len(found["put_seconds"])), *cells])
    return table(["ms: median (min - max)", "n", "`put_own` returns", "a watch on the other node reports it"], rows)


def markdown(data: dict[str, Any]) -> str:
    parts = [
        "## One change in a simulated cluster",
        changes(data),
        simulated(data),
        "## A restart",
        restarts(data),
        "## What one change costs a node",
        costs(data),
        "## Two nodes on one machine",
        engines(data),
    ]
    found = data["engines"]
    if "etcd_missing" in found:
        parts.append(f"etcd was left out: {found['etcd_missing']}.")
    else:
        parts.append(
            f"Putting {data['loaded']:,} entries into etcd, 120 per transaction, "
            f"took {number(found['etcd']['fill_seconds'])} s."
        )
    return "\n\n".join([about(data), *parts]) + "\n"


def about(data: dict[str, Any]) -> str:
    machine = data["machine"]
    etcd = data["engines"].get("etcd", {}).get("version")
    loads = " and ".join(number(load) for load in data["loads"])
    busy = " **The machine was busy with other things: elapsed times are too high.**" if data["loads"][0] > 1 else ""
    return (
        f"{measured_with(machine)}, SQLite {data['restart']['sqlite']}{f', etcd {etcd}' if etcd else ''}; "
        f"load {loads} before and after; {data['seconds_in_all'] / 60:.1f} minutes in all.{busy}"
    )


def save(data: dict[str, Any], results: Path) -> None:
    write_page(results / "store.md", "Results for the store", "make bench-store", markdown(data))


if __name__ == "__main__":
    sys.exit(report(HERE / "results" / "store.json", markdown, lambda data: save(data, HERE / "results")))
