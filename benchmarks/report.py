"""The figures of a run as markdown: printed, or written to ``results/reconcile.md`` with ``--save``.

Reads ``results/reconcile.json``, so that the words can change without measuring again.
"""

import argparse
import json
import sys
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent))  # an uninstalled tree will do

from benchmarks.tables import number, table, write_page  # noqa: E402
from benchmarks.workloads import WORKLOADS  # noqa: E402

RESULTS = HERE / "results" / "reconcile.json"
IN_README = "W2"
NAMES = {
    "limit": "the limit (C)",
    "apply": "apply(plan)",
    "converge": "converge(desired)",
    "memory": "converge(desired, audit=False)",
    "gnlpy": "gnlpy",
    "ipvsadm": "ipvsadm",
    "pyroute2": "pyroute2",
}
PEERS = ("gnlpy", "ipvsadm", "pyroute2")
OURS = ("apply", "converge", "memory")
# A change to a table that is read first: whose dump, how often.
READ_FIRST = {"W4": ("W3n", 2), "W5": ("W3", 1), "W8": ("W7", 1)}
# Whom a workload is about: the whole of it, end to end.
WHOLE = {"load": "converge", "read": "converge", "delta": "memory", "weights": "memory", "one": "memory"}


def rough(value: float | None) -> str:
    """Round an estimate to two significant digits, because a third would be noise."""
    if value is None:
        return "-"
    digits = f"{value:#.2g}"
    return digits if float(digits) < 10 else number(float(digits))


def spread(row: dict[str, Any] | None) -> str:
    return f"{number(row['median_ms'])} ({number(row['min_ms'])} - {number(row['max_ms'])})" if row else "-"


def with_dumps(results: dict[str, Any], name: str) -> dict[str, Any] | None:
    """The limit of a change to a table that has to be read first."""
    read, dumps = READ_FIRST.get(name, (name, 0))
    limit, dump = (results.get(which, {}).get("limit") for which in (name, read))
    if not limit or not dump:
        return None
    return {key: limit[key] + dumps * dump[key] for key in ("median_ms", "min_ms", "system_calls")}


def ratio(row: dict[str, Any] | None, limit: dict[str, Any] | None) -> str:
    return f"**{row['median_ms'] / limit['median_ms']:.2f}** ({row['min_ms'] / limit['min_ms']:.2f})" if row and limit else "-"


def kernel_ms(data: dict[str, Any], name: str) -> float:
    """What IPVS itself does for a workload: the limit's least time, without its messages and the guest's system calls."""
    limit, native = data["results"][name]["limit"], data["native"]["milliseconds"][name]["limit"]
    tax = data["system_call_us"] - data["native"]["system_call_us"]
    return max(0.0, limit["min_ms"] - limit["system_calls"] * tax / 1e3 - native)


def estimate(data: dict[str, Any], name: str) -> dict[str, float]:
    """Native milliseconds of a changing workload, by peer: see native.py."""
    native = data["native"]
    kernel, requests = kernel_ms(data, name), WORKLOADS[name].requests
    found = {peer: kernel + value for peer, value in native["milliseconds"][name].items()}
    if name != "W8":
        # gnlpy takes strings in any case, and ipvsadm's figure is a lower bound, so only pyroute2 has objects to build.
        pyroute2 = "pyroute2 from strings" if WORKLOADS[name].from_strings else "pyroute2"
        for peer, source in (("gnlpy", "gnlpy"), ("ipvsadm", "lookup"), ("pyroute2", pyroute2)):
            found[peer] = kernel + requests * native["change_us"][source] / 1e3
    return found


def estimated(data: dict[str, Any]) -> list[str]:
    """The workloads that an estimate can be made for."""
    names = data.get("native", {}).get("milliseconds", {})
    return [name for name in names if "limit" in data["results"].get(name, {})]


def against_the_limit(data: dict[str, Any]) -> str:
    rows = []
    for name, found in data["results"].items():
        workload, limit = WORKLOADS[name], found.get("limit")
        ways = [way for way in OURS if way in found]
        for at, way in enumerate(ways):
            row = found[way]
            least = with_dumps(data["results"], name) if way == "converge" else limit
            rows.append(
                [
                    f"{name}: {workload.title}" if at == 0 else "",
                    spread(limit) if at == 0 else "",
                    f"`{NAMES[way]}`",
                    spread(row),
                    ratio(row, least),
                    number(row["own_ms"]) if way != "apply" and workload.kind != "read" else "-",
                    f"{row['system_calls']:.0f} / {least['system_calls']:.0f}" if least else f"{row['system_calls']:.0f}",
                    str(row["n"]),
                ]
            )
    heading = [
        "workload",
        "limit, ms",
        "our call",
        "ms",
        "ratio to the limit",
        "ms outside `apply`",
        "system calls, ours / limit",
        "n",
    ]
    return table(heading, rows)


def estimates(data: dict[str, Any]) -> str:
    rows = []
    for name in estimated(data):
        found = estimate(data, name)
        ours = found[WHOLE[WORKLOADS[name].kind]]
        row = [f"{name}: {WORKLOADS[name].title}", rough(found["limit"]), rough(found.get("apply")), rough(ours)]
        for peer in PEERS:
            least = "&ge; " if peer == "ipvsadm" else ""
            row.append(f"{least}{rough(found[peer])} ({least}{rough(found[peer] / ours)} x)" if peer in found else "-")
        rows.append([*row, rough(found["apply"] / found["limit"]) if "apply" in found else "-", rough(ours / found["limit"])])
    heading = ["estimate, ms", "limit", "`apply`", "`converge`", *PEERS, "`apply` / limit", "`converge` / limit"]
    return table(heading, rows)


def change_costs(data: dict[str, Any]) -> str:
    native, loads = data["native"], data["native"]["milliseconds"]["W2"]
    requests = WORKLOADS["W2"].requests
    rows = [
        ("the limit: batched, with one acknowledgement per datagram", loads["limit"] / requests * 1e3),
        ("`apply(plan)`", loads["apply"] / requests * 1e3),
        ("`converge(desired)`, including packing and the diff", loads["converge"] / requests * 1e3),
        ("C, with one request and one acknowledgement per change", native["change_us"]["single"]),
        ("C, with a new socket and a family look-up per change (ipvsadm does more)", native["change_us"]["lookup"]),
        ("gnlpy", native["change_us"]["gnlpy"]),
        ("pyroute2", native["change_us"]["pyroute2"]),
    ]
    return table(["cost of one change, without the work of IPVS itself", "us"], [[name, number(value)] for name, value in rows])


def in_the_guest(data: dict[str, Any]) -> str:
    peers = [peer for peer in NAMES if any(peer in found for found in data["results"].values())]
    rows = []
    for name, found in data["results"].items():
        cells = [f"{spread(found.get(peer))}, n={found[peer]['n']}" if peer in found else "-" for peer in peers]
        rows.append([name, *cells])
    return table(["ms: median (min - max), repetitions", *(NAMES[peer] for peer in peers)], rows)


def system_calls(data: dict[str, Any]) -> str:
    rows = []
    for peer, counts in data["calls"].items():
        cells = [f"{counts[kind]:.3g}" if kind in counts else "-" for kind in ("load", "read")]
        rows.append([NAMES[peer], *cells])
    return table(["system calls", "per change (50 services of 10)", "per service read, with its 10 destinations"], rows)


def diff(data: dict[str, Any]) -> str:
    rows = []
    for case, engines in data["diff"].items():
        for engine, row in engines.items():
            count = f"{row['instructions'] / 1e6:.1f} million" if "instructions" in row else "-"
            name = "engine (C)" if engine == "engine" else "reference (Python)"
            rows.append([f"{case}: {name}", number(row["ms"]), number(row["memory_kib"] / 1024), count])
    return table(["diff of 100,000 destinations, on the host", "ms", "additional peak memory, MiB", "instructions"], rows)


def machine(data: dict[str, Any]) -> str:
    about = data["machine"]
    versions = ", ".join(f"{name} {version}" for name, version in about["versions"].items())
    where = "a user-mode-linux guest, one processor" if data["guest"] else "the host itself"
    return (
        f"Measured {about['date']} on {about['cpu']}, {about['cpus']} processors, Linux {about['release']}; IPVS of "
        f"Linux {data['release']} in {where}, where a system call costs {data['system_call_us']:.1f} us. "
        f"Python {about['python']}, {about['compiler']}; {versions}. The run took {data['seconds_in_all']:.0f} s."
    )


def markdown(data: dict[str, Any]) -> str:
    parts = [
        machine(data),
        "## This library against the limit, in the guest" if data["guest"] else "## This library against the limit",
        against_the_limit(data),
        (
            "Times are medians of n repetitions, with the minimum and maximum in brackets. The ratio compares the medians, and "
            "the ratio in brackets compares the minima. For W3, W3n and W7, the limit is a raw dump of the table. "
            "`converge(desired)` reads the table before each change, "
            "so in W4, W5 and W8 its limit includes the same number of dumps."
        ),
    ]
    if estimated(data):
        parts += [
            "## Estimate for a host without the guest",
            estimates(data),
            (
                "Each estimate is the sum of two measured minima: messages and system calls on the host's kernel, and the work "
                "of IPVS in the guest. The factor in brackets compares a peer with our `converge`, which uses `audit=False` "
                "where a table already exists. In W4 and W5 the peers are given the changes, while `converge` has to find "
                "them. The figure for ipvsadm is a lower bound that leaves out starting the process."
            ),
            (
                "W4, W5 and W8 need kept tuples: the program keeps each service's destinations in a tuple, and replaces only "
                "those that change. A program that builds all objects anew [pays much more](../cycle/results/cycle.md)."
            ),
            change_costs(data),
        ]
    parts += ["## All measurements in the guest" if data["guest"] else "## All measurements", in_the_guest(data)]
    if data["guest"]:
        parts.append(
            "Do not compute factors from this table, because the guest penalises programs that make more system calls. "
            "Use the estimate above to compare peers. There is no estimate for reading."
        )
    if data.get("calls"):
        parts.append(system_calls(data))
    if data.get("diff"):
        parts += ["## The diff", diff(data)]
    return "\n\n".join(parts) + "\n"


def readme_doubts(data: dict[str, Any]) -> list[str]:
    """Why the README may not show this run."""
    return [] if IN_README in estimated(data) else [f"There is no estimate for {IN_README}."]


def main() -> int:
    parser = argparse.ArgumentParser(description="Write the figures of the last run as markdown.")
    parser.add_argument("--save", action="store_true", help="write results/reconcile.md instead of printing")
    options = parser.parse_args()
    data = json.loads(RESULTS.read_text())
    text = markdown(data)
    if not options.save:
        print(text)
        return 0
    write_page(RESULTS.with_suffix(".md"), "Loading, changing and reading IPVS tables", "make bench", text)
    return 0


if __name__ == "__main__":
    sys.exit(main())
