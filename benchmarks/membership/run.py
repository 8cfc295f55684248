"""Measure how soon a cluster detects dead nodes, how often it marks live nodes down, and what membership costs.

Forty nodes run on one bridge, each as a process in its own network namespace. This library, serf and tuned memberlist take
turns. README.md describes the method. The benchmark needs root and takes about six minutes.
"""

import argparse
import random
import sys
import tempfile
import time
from contextlib import ExitStack, closing
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
sys.path.insert(0, str(ROOT))  # an uninstalled tree will do

from benchmarks.machine import load, machine  # noqa: E402
from benchmarks.membership import report, size_report  # noqa: E402
from benchmarks.membership.cluster import Cluster, NodeEndedError  # noqa: E402
from benchmarks.membership.peers import PEERS, Peer, PeerMissingError  # noqa: E402
from benchmarks.membership.progress import Progress  # noqa: E402
from benchmarks.membership.schedule import DEFAULT, LONG, PARTS, QUICK, SIZE, Effort, expected_lines, measure_block  # noqa: E402
from benchmarks.stopping import stop_cleanly  # noqa: E402
from benchmarks.tables import keep  # noqa: E402
from tests.support.cluster.cluster_namespaces import ClusterNamespaces, ClusterUnavailableError  # noqa: E402

RESULTS = HERE / "results"


def measure(options: argparse.Namespace, effort: Effort, peers: dict[str, Peer], results: dict[str, Any]) -> None:
    """Fill `results`, block by block; what is there when this breaks off is whole."""
    chance = random.Random(options.seed)
    progress = Progress(sum(expected_lines(effort, peer.has_neighbours) for peer in peers.values()))
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="minuteman-bench-")))
        namespaces = stack.enter_context(ClusterNamespaces(effort.nodes))
        log = stack.enter_context(options.log.open("w")) if options.log else None
        for name, peer in list(peers.items()):
            (directory / name).mkdir()
            peer.prepare(directory / name)
        for block in range(effort.blocks):
            # Who goes first changes, so that a drift of the machine is not always the same one's.
            order = list(peers) if block % 2 == 0 else list(reversed(peers))
            for name in order:
                progress.enter(f"{name}, block {block + 1} of {effort.blocks}")
                found = results["peers"][name]
                make = partial(
                    Cluster, peers[name], namespaces, directory / name / str(block), chance, log, gradual=effort.gradual
                )
                try:
                    with closing(measure_block(make, effort, block, progress)) as measuring:
                        for scenario, records in measuring:
                            found.setdefault(scenario, []).extend(record | {"block": block} for record in records)
                except NodeEndedError as error:  # a result, too; the next block has a new cluster
                    found["errors"].append(f"block {block + 1}: {error}")
                    progress.say(str(error))


def results_of(options: argparse.Namespace, effort: Effort, peers: dict[str, Peer]) -> dict[str, Any]:
    results: dict[str, Any] = {
        "machine": {**machine(), "load_before": load()},
        "nodes": effort.nodes,
        "victims": effort.victims,
        "repetitions": effort.repetitions,
        "seed": options.seed,
        "peers": {name: {"title": peer.title, "errors": []} for name, peer in peers.items()},
    }
    began = time.perf_counter()
    stop_cleanly()
    try:
        measure(options, effort, peers, results)
    except ClusterUnavailableError as error:
        sys.exit(f"no cluster here: {error}")
    except PeerMissingError as error:
        sys.exit(str(error))
    results["seconds_in_all"] = round(time.perf_counter() - began, 1)
    return results


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    plans = parser.add_mutually_exclusive_group()
    for flag, plan, text in (
        ("--size", SIZE, f"run {SIZE.nodes} of our own members, and kill an eighth"),
        ("--quick", QUICK, f"check the benchmark itself, briefly and with {QUICK.nodes} nodes"),
        ("--long", LONG, "run every scenario many times, for about 40 minutes"),
    ):
        plans.add_argument(flag, dest="plan", action="store_const", const=plan, default=DEFAULT, help=text)
    parser.add_argument("--peers", nargs="+", choices=tuple(PEERS))
    parser.add_argument("--only", dest="parts", nargs="+", choices=PARTS)
    parser.add_argument("--nodes", type=int)
    parser.add_argument("--repetitions", type=int, help="how often an eighth of the nodes die")
    parser.add_argument("--cold-starts", type=int, help="how often the part cold-start starts all nodes at once")
    parser.add_argument("--seed", type=int, default=time.time_ns() % 100_000, help="who dies, and how long the pauses are")
    parser.add_argument("--log", type=Path, help="write every line of every node here")
    parser.add_argument(
        "--save",
        action=argparse.BooleanOptionalAction,
        help="write results/, and with --size the manual's table; default: for the default run and --size, if unchanged",
    )
    return parser.parse_args()


def effort_of(options: argparse.Namespace) -> Effort:
    given = {name: getattr(options, name) for name in ("peers", "parts", "nodes", "repetitions", "cold_starts")}
    effort: Effort = replace(options.plan, **{name: value for name, value in given.items() if value is not None})
    if min(effort.repetitions, effort.cold_starts) < 1 or effort.nodes < 10:
        sys.exit("a run needs at least 1 repetition, 1 cold start and 10 nodes")
    return effort


def main() -> int:
    options = arguments()
    effort = effort_of(options)
    results = results_of(options, effort, {name: PEERS[name]() for name in effort.peers})
    save = effort in (DEFAULT, SIZE) if options.save is None else options.save
    if not save:
        keep(RESULTS / "partial.json", results)
    elif options.plan is SIZE:
        keep(size_report.RESULTS, results)
        size_report.save()
    else:
        keep(RESULTS / "membership.json", results)
        report.save(results, RESULTS)
    print(report.markdown(results))
    return 0


if __name__ == "__main__":
    sys.exit(main())
