"""The figures of a run as markdown: printed, or written to results/sources.md.

``python -m benchmarks.sources.report --save`` writes them again from ``results/sources.json``, so that the words can change
without measuring again.
"""

import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
sys.path.insert(0, str(ROOT))  # an uninstalled tree will do

from benchmarks.machine import measured_with  # noqa: E402
from benchmarks.sources.deciding import CASES, SHAPES, STEPS  # noqa: E402
from benchmarks.sources.parsing import INPUTS  # noqa: E402
from benchmarks.sources.spread import Spread, spread  # noqa: E402
from benchmarks.tables import number, report, table, write_page  # noqa: E402

RESULTS = HERE / "results"
POINTS = {
    "event": "the event has arrived",
    "state": "the source has a new state",
    "woken": "the reconciler has woken",
    "read": "the current table is known",
    "decided": "planning begins",
    "applied": "the kernel has answered",
}
KINDS = {
    "etcd": "a put",
    "file": "a file renamed into place",
    "http": "a document polled every 0.1 s",
    "nomad": "a deregistration among 300 services",
}


def shown(found: Spread) -> str:
    return f"{number(found['median'])} ({number(found['least'])} - {number(found['most'])})"


def latencies(data: Mapping[str, Any]) -> str:
    rows = []
    for column in data["kernel"]["runs"]:
        run = column["run"]
        if not run["marked"]:
            found, written = spread(column["seen_ms"]), spread(column["written_ms"])
            cells = [f"{run['source']}: {KINDS[run['source']]}", f"{run['backends']:,}", str(found["n"])]
            cells += [number(found[key]) for key in ("least", "median", "p95", "most")]
            rows.append([*cells, number(written["median"])])
    heading = ["until the kernel has it, ms", "backends", "n", "min", "median", "p95", "max"]
    return table([*heading, "of which writing the change, median"], rows)


def connections(data: Mapping[str, Any]) -> list[str]:
    counts = [run["connections"] for run in data["kernel"]["runs"] if "connections" in run]
    return [f"The source held at most {count} connections to Nomad." for count in counts]


def parts(data: Mapping[str, Any]) -> str:
    """Medians, each from the beginning."""
    kernel = "guest" if data["kernel"]["guest"] else "kernel"
    columns = [
        (f"{run['run']['source']}, {run['run']['backends']:,}, {where}", run)
        for where, latency in ((kernel, data["kernel"]), ("host", data["here"]))
        for run in latency["runs"]
        if run["run"]["marked"]
    ]
    rows = [["the write is acknowledged", *(number(spread(run["written_ms"])["median"]) for _, run in columns)]]
    for point, text in POINTS.items():
        values = [run["parts_ms"].get(point) for _, run in columns]
        rows.append([text, *(number(spread(found)["median"]) if found else "-" for found in values)])
    return table(["median ms since the write began", *(title for title, _ in columns)], rows)


def rates(data: Mapping[str, Any]) -> str:
    rows = []
    for name, found in data["parsing"].items():
        one = INPUTS[name]
        whole = found["whole_ms"]
        cells = [f"{one.title}; {one.count:,} {one.units}", f"{found['bytes'] / 1e6:.3g}", shown(whole)]
        cells += ["-" if one.decoder == "-" else shown(found["decoding_ms"]), shown(found["extracting_ms"])]
        cells += [number(found["cpu_ms"]["median"]), number(one.count / found["whole_ms"]["median"] * 1e3)]
        rows.append([*cells, number(found["memory_mib"])])
    heading = [
        "from bytes to VIPs",
        "MB",
        "ms",
        "of which decoding",
        "of which extracting",
        "CPU ms",
        "tasks or backends per second",
    ]
    return table([*heading, "additional peak memory, MiB"], rows)


def functions(data: Mapping[str, Any]) -> str:
    """What was timed, by name."""
    by_names: dict[tuple[str, str], list[str]] = {}
    for name in data["parsing"]:
        one = INPUTS[name]
        by_names.setdefault((one.decoder, one.extractor), []).append(one.title.partition(":")[0])
    said = [f"{', '.join(titles)}: `{decoder}`; `{extractor}`" for (decoder, extractor), titles in by_names.items()]
    return "These functions are timed for decoding and for extracting. " + ". ".join(said).replace("`-`; ", "") + "."


def decisions(data: Mapping[str, Any]) -> str:
    rows = []
    for shape, found in data["deciding"].items():
        for case, steps in found["cases"].items():
            rows.append([f"{SHAPES[shape][2]}: {CASES[case]}", *(shown(steps[step]) for step in STEPS)])
    return table(["from VIPs to the plan, ms", *STEPS.values()], rows)


def markdown(data: Mapping[str, Any]) -> str:
    return (
        "\n\n".join(
            [
                about(data),
                "## From a change to the kernel",
                latencies(data),
                *connections(data),
                "## Where the time goes",
                (
                    "Each column names the source, the number of backends and where it ran. "
                    "On the host, a test double replaces IPVS."
                ),
                parts(data),
                *said(data),
                "## Parsing",
                "Times are medians, with the minimum and maximum in brackets.",
                rates(data),
                functions(data),
                "## Planning",
                decisions(data),
            ]
        )
        + "\n"
    )


def said(data: Mapping[str, Any]) -> list[str]:
    """What went wrong on the way, if anything did."""
    sources: dict[str, set[str]] = {}
    for run in (*data["kernel"]["runs"], *data["here"]["runs"]):
        for line in run["said"]:
            sources.setdefault(line, set()).add(run["run"]["source"])
    return [f"In runs of {', '.join(sorted(names))}, the program printed: `{line}`" for line, names in sources.items()]


def about(data: Mapping[str, Any]) -> str:
    machine, kernel = data["machine"], data["kernel"]
    where = "in a user-mode-linux guest, one processor," if kernel["guest"] else "on the host,"
    busy = " **The machine was busy with other things meanwhile: the figures are too high.**" if is_busy(data) else ""
    return (
        f"{measured_with(machine)}, etcd {data['etcd']}; IPVS of Linux {kernel['release']} {where} where a system call costs "
        f"{number(kernel['system_call_us'])} us, and {number(data['here']['system_call_us'])} us on the host. Load of the "
        f"machine before {data['load_before']}, after {data['load_after']}; "
        f"{data['seconds_in_all'] / 60:.1f} minutes in all.{busy}"
    )


def is_busy(data: Mapping[str, Any]) -> bool:
    """Whether others had more than half a processor when it began."""
    return float(data["load_before"]) > 0.5


def save(data: Mapping[str, Any], results: Path = RESULTS) -> None:
    write_page(results / "sources.md", "Results for sources", "make bench-sources", markdown(data))


if __name__ == "__main__":
    sys.exit(report(RESULTS / "sources.json", markdown, save))
