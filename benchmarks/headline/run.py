"""The predecessor's headline experiment: an eighth of the nodes crash while clients send requests to a VIP.

The daemons and IPVS are real. Each daemon runs in its own network namespace on this machine, and the IPVS tables are in a
user-mode-linux guest. README.md describes the method. The benchmark needs root and takes about 25 minutes, or a few minutes
with ``--quick``.
"""

import argparse
import json
import os
import sys
import time
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
sys.path.insert(0, str(ROOT))  # an uninstalled tree will do

from benchmarks.balancer import balancer_in_guest  # noqa: E402
from benchmarks.headline import report  # noqa: E402
from benchmarks.headline.bench import measure  # noqa: E402
from benchmarks.headline.experiment import Experiment  # noqa: E402
from benchmarks.headline.figures import of_requests, shown  # noqa: E402
from benchmarks.machine import load, machine  # noqa: E402
from benchmarks.membership.progress import Progress  # noqa: E402
from benchmarks.stopping import stop_cleanly  # noqa: E402
from pyminuteman.testing.kernel_guest import available  # noqa: E402
from pyminuteman.testing.network_namespace import fresh_network_namespace  # noqa: E402
from tests.support.cluster.cluster_namespaces import why_no_cluster_namespaces  # noqa: E402

RESULTS = HERE / "results"
SIZES = (10, 20, 40)
RUNS = 5
SCHEDULER = "wlc"
LINES = {"own_core": 3, "daemons": 5, "static": 3}
"""Of progress, from a run of each form."""
QUICK = {
    "tasks": 150,
    "calm_seconds": 2.0,
    "rest_seconds": 3.0,
    "changes": 1,
    "panic_seconds": 3.0,
    "seconds": 17.0,
    "patience_seconds": 3.0,
}
QUICK_NODES = 6


def planned(options: argparse.Namespace) -> list[Experiment]:
    """The largest as often as asked, the others twice for its five; once more without repair. In turns, for machines drift."""
    same = {"scheduler": options.scheduler, "realtime": options.realtime}
    if options.quick:
        return [Experiment(nodes=QUICK_NODES, form=form, seed=options.seed, **QUICK, **same) for form in LINES]
    few = max(1, round(options.runs * 0.4))
    found = []
    for block in range(options.runs):
        due = [nodes for nodes in options.nodes if block < (options.runs if nodes == max(options.nodes) else few)]
        found += [Experiment(nodes=nodes, seed=options.seed + 10 * block, **same) for nodes in due]
        found.append(Experiment(nodes=max(options.nodes), form="own_core", seed=options.seed + 10 * block, **same))
    return [*found, Experiment(nodes=max(options.nodes), form="static", seed=options.seed, **same)]


def measured(experiment: Experiment, progress: Progress) -> dict[str, Any]:
    """One run; what broke it off is a result, too."""
    found: dict[str, Any] = {"experiment": experiment.as_data()}
    try:
        found |= measure(experiment, progress.done)
    except Exception as error:  # noqa: BLE001 - the other runs are worth having
        progress.say(f"aborted: {error}")
        return found | {"error": f"{type(error).__name__}: {error}"}
    return found | {"answers": of_requests(found)}


def arguments(words: list[str] | None = None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", default=",".join(map(str, SIZES)), help="comma-separated; default %(default)s")
    parser.add_argument(
        "--runs",
        type=int,
        default=RUNS,
        help="runs of the largest cluster (default %(default)s); smaller ones get two fifths as many",
    )
    parser.add_argument("--quick", action="store_true", help=f"a check: one run of {QUICK_NODES} nodes in each form")
    parser.add_argument("--seed", type=int, default=time.time_ns() % 100_000, help="who dies, and when clients begin")
    parser.add_argument("--scheduler", choices=("wlc", "rr"), default=SCHEDULER, help="of the VIP (default %(default)s)")
    parser.add_argument("--realtime", action="store_true", help="give daemons real-time priority, as realtime.conf does")
    parser.add_argument(
        "-o", "--output", choices=("table", "json"), default="table", help="what to print (default %(default)s)"
    )
    parser.add_argument(
        "--save",
        action=argparse.BooleanOptionalAction,
        help="write results/; default: when everything was measured",
    )
    options = parser.parse_args(words)
    if options.runs < 1:
        parser.error("--runs: at least 1")
    try:
        options.nodes = sorted({int(word) for word in options.nodes.split(",")})
        options.planned = planned(options)
    except ValueError as error:
        parser.error(f"--nodes: {error}")
    asked = (tuple(options.nodes), options.scheduler)
    everything = not options.quick and asked == (SIZES, SCHEDULER) and options.runs >= RUNS
    options.save = everything if options.save is None else options.save
    return options


def without_most_requests(data: dict[str, Any]) -> dict[str, Any]:
    """As it is kept: each request of the two runs in the picture, and of the others only what came of them."""
    kept = [id(shown(data, form)) for form in ("daemons", "static")]
    runs = [run if id(run) in kept else {key: value for key, value in run.items() if key != "requests"} for run in data["runs"]]
    return data | {"runs": runs}


def main() -> int:
    options = arguments()
    if reason := why_no_cluster_namespaces() or available():
        sys.exit(reason)
    os.chdir(ROOT)  # for the programs that are started, here and in the guest
    fresh_network_namespace()  # so that nothing of the machine's own is touched
    data: dict[str, Any] = {"machine": machine(), "balancer": balancer_in_guest(), "load_before": load()}
    data |= {"seed": options.seed, "quick": options.quick, "runs": []}
    progress = Progress(sum(LINES[experiment.form] for experiment in options.planned))
    began = time.perf_counter()
    stop_cleanly()
    RESULTS.mkdir(exist_ok=True)
    for count, experiment in enumerate(options.planned, 1):
        progress.enter(f"{count}/{len(options.planned)} {experiment.nodes} nodes, {experiment.form}")
        data["runs"].append(measured(experiment, progress))
        data["seconds_in_all"] = round(time.perf_counter() - began, 1)
        data["load_after"] = round(os.getloadavg()[0], 2)
        write(RESULTS / "partial.json", data)
    if options.save:
        write(RESULTS / "headline.json", data)
        report.save(data)
    print(json.dumps(data) if options.output == "json" else report.markdown(data))
    return 1 if report.errors(data) else 0


def write(path: Path, data: dict[str, Any]) -> None:
    """As it is kept."""
    path.write_text(json.dumps(without_most_requests(data), separators=(",", ":")) + "\n")


if __name__ == "__main__":
    sys.exit(main())
