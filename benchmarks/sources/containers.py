"""How soon do all kernels know of a container that starts, and of one that is told to stop?

And what does a restart of the engine cost?

README.md describes the method. It needs root and takes ten minutes. ``--save`` also writes ``results/containers.json`` and
``.md``.
"""

import argparse
import json
import os
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from random import Random
from typing import Any, Final

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parents[1]))  # an uninstalled tree will do

from benchmarks.balancer import balancer_in_guest, described  # noqa: E402
from benchmarks.guests import failure  # noqa: E402
from benchmarks.headline.logs import Tail, carried_out  # noqa: E402
from benchmarks.machine import load, machine, measured_on  # noqa: E402
from benchmarks.sources.docker_stage import LABELS, DockerStage, open_stage  # noqa: E402
from benchmarks.sources.spread import spread  # noqa: E402
from benchmarks.stopping import stop_cleanly  # noqa: E402
from benchmarks.tables import keep, table, write_page  # noqa: E402
from pyminuteman.testing.guest import MODULES  # noqa: E402
from pyminuteman.testing.kernel_guest import Guest  # noqa: E402
from tests.support.servers.docker_engine import why_no_dockerd  # noqa: E402

NODES: Final = 5
RESULTS: Final = HERE / "results" / "containers.json"
PAGE: Final = RESULTS.with_suffix(".md")
SERVER: Final = "trap 'sleep 1; exit' TERM; httpd -f -p 80 -h /www & wait"
"""It goes on for a second after its signal, so that its weight and its end are two things."""
RESTARTS: Final = {"host": "`--network host`", "published": "`-p`"}
TITLES: Final = {
    "run": "from the return of `docker run` until the last kernel has the container",
    "stop": "from the start of `docker stop` until no kernel sends it new connections",
}


@contextmanager
def watched(stage: DockerStage, change: str) -> Iterator[Callable[[], float]]:
    """A function that waits until every kernel has had such a change since.

    It says when the last one had, by its daemon's log.
    """
    tails = [Tail(stage.cluster.directory(node) / "log") for node in range(stage.cluster.size)]

    def last() -> float:
        def times() -> list[float | None]:
            return [carried_out(tail.read(), change, 1) for tail in tails]

        stage.cluster.wait_until(lambda: None not in times(), f"{change} in all kernels")
        return max(filter(None, times()))

    try:
        yield last
    finally:
        for tail in tails:
            tail.close()


def measure(changes: int) -> dict[str, Any]:
    """So many containers, one after the other, beside one that stays."""
    data: dict[str, Any] = {"machine": machine(), "balancer": balancer_in_guest(), "load_before": load(), "nodes": NODES}
    found: dict[str, list[float]] = {name: [] for name in TITLES}
    chance = Random(0)
    with open_stage(NODES) as stage:
        data["kernel"] = stage.kernels.release
        (engine,) = stage.engines
        data["docker"] = engine.docker("version", "--format", "{{.Server.Version}}").strip()
        engine.run("stays", LABELS, "-p", "80", command=SERVER)
        stays = {stage.at("stays"): 1}
        for number in range(changes):
            stage.wait_for(stays)
            time.sleep(chance.uniform(0.5, 1.0))  # any phase of what daemons do regularly
            with watched(stage, "add") as last:
                engine.run(f"web{number}", LABELS, "-p", "80", command=SERVER)
                returned = time.time_ns() / 1e9
                found["run"].append(last() - returned)
            time.sleep(chance.uniform(0.5, 1.0))
            with watched(stage, "edit") as last:
                entered = time.time_ns() / 1e9
                engine.docker("stop", f"web{number}")
                found["stop"].append(last() - entered)
            engine.docker("rm", f"web{number}")
    data["seconds"] = {name: [round(value, 4) for value in values] for name, values in found.items()}
    data["load_after"] = round(os.getloadavg()[0], 2)
    return data


def restart(containers: int, network: str) -> dict[str, Any]:
    """End an engine that has so many, and start it again, while a client of another host asks them.

    All of it runs in a guest, where IPVS is.
    """
    out, talk = bytearray(), bytearray()
    command = [sys.executable, "-m", "benchmarks.sources.engine_restart", str(containers), network]
    guest = Guest(command, mem="8G", rw=[], cwd=str(HERE.parents[1]), modules=MODULES, timeout=3600)
    if code := guest.run(out.extend, talk.extend):
        raise RuntimeError(failure(code, guest.console, talk))
    found: dict[str, Any] = json.loads(out)
    return found


def markdown(data: Mapping[str, Any]) -> str:
    rows = []
    for name, title in TITLES.items():
        found = spread(data["seconds"][name])
        rows.append([title, str(found["n"]), *(f"{found[key]:.2f}" for key in ("least", "median", "p95", "most"))])
    costs = [
        [
            str(found["containers"]),
            RESTARTS[network],
            *(str(found[key]) for key in ("starting_seconds", "lists", "writes", "port_writes", "requests", "failed")),
        ]
        for network, found in data["restarts"].items()
    ]
    cost_heading = [
        "containers during a restart of Docker",
        "network",
        "start of Docker, s",
        "container listings",
        "writes to VIPs",
        "writes for published ports",
        "requests",
        "failed",
    ]
    return (
        f"{table(['seconds', 'n', 'min', 'median', 'p95', 'max'], rows)}\n\n"
        "A negative time means that the kernels were updated before the command returned.\n\n"
        f"{table(cost_heading, costs)}\n\n"
        f"{measured_on(data['machine'])}, Docker {data['docker']}; IPVS of Linux {data['kernel']} in a user-mode-linux guest, "
        f"set up by {described(data['balancer'])}. "
        f"Load of the machine before {data['load_before']}, after {data['load_after']}.\n"
    )


def save(data: Mapping[str, Any], page: Path = PAGE) -> None:
    write_page(page, "Results for containers", "python benchmarks/sources/containers.py --save", markdown(data))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--changes", type=int, default=30, help="containers that start and stop (default %(default)s)")
    parser.add_argument(
        "--containers",
        type=int,
        default=40,
        help="how many a restarted engine has (default %(default)s; with 100 the guest has panicked)",
    )
    parser.add_argument("--save", action="store_true", help="also write results/")
    options = parser.parse_args()
    if reason := why_no_dockerd():
        sys.exit(reason)
    stop_cleanly()
    data = measure(options.changes)
    data["restarts"] = {network: restart(options.containers, network) for network in RESTARTS}
    print(markdown(data))
    if options.save:
        keep(RESULTS, data)
        save(data)


if __name__ == "__main__":
    main()
