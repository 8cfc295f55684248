"""A fourth backend joins three warm ones, in a guest: `python -m benchmarks.failures.slow_start` prints its share as JSON."""

import json
import platform
import tempfile
from pathlib import Path
from time import perf_counter, sleep
from typing import Any

from benchmarks.failures import backend
from benchmarks.failures.inside import start_clients, start_haproxy, stop_clients
from benchmarks.failures.layout import BACKENDS, HOSTS, SECONDS_AFTER_JOINING, SECONDS_BEFORE_JOINING, SLOW_START_LANES
from benchmarks.failures.stage import Stage
from benchmarks.failures.tally import by_second
from benchmarks.hosts import configure, run_on, scheduler_of, serving, version_of, vip_document
from tests.support.cluster.daemon_cluster import DaemonCluster

*_WARM, _NEWCOMER = BACKENDS
_OURS = {name: lane for name, lane in SLOW_START_LANES.items() if name.startswith("wlc")}
_PORTS = [lane.backend_port for lane in SLOW_START_LANES.values()]


def prepare(stage: Stage) -> None:
    """The newcomer is configured but down, because HAProxy's `slowstart` applies only to a server that it has seen down."""
    cluster = stage.cluster
    backends = [cluster.address(host) for host in BACKENDS]
    for host in _WARM:
        stage.fork(host, backend.serve, _PORTS)
    document = ""
    for name, lane in SLOW_START_LANES.items():
        if name in _OURS:
            slowly = [f'slow_start = "{lane.slow_start_seconds}s"'] if lane.slow_start_seconds else []
            document += vip_document(lane.address, backends, lane.backend_port, 'scheduler = "wlc"', *slowly)
        else:
            start_haproxy(cluster, lane, backends, checked=True)
    daemons = [*BACKENDS, *(lane.host for lane in _OURS.values())]
    for host in daemons:
        configure(cluster, host, _WARM)
        cluster.say(host, document)
    cluster.start(daemons, at_a_time=len(daemons))
    cluster.wait_until(
        lambda: all(
            serving(cluster, lane.host, lane.address) == len(_WARM)
            and lane.address in run_on(cluster, lane.host, ["ip", "address"])
            for lane in _OURS.values()
        ),
        "our hosts have their VIPs, with the backends that run",
    )


def play(stage: Stage) -> dict[str, Any]:
    """The figures of each lane. Ours also have the kernel's scheduler at the start of each second."""
    controls = start_clients(stage, SLOW_START_LANES, held=0)
    sleep(SECONDS_BEFORE_JOINING)
    joined = perf_counter()
    stage.fork(_NEWCOMER, backend.serve, _PORTS, backend.NEWCOMERS_ANSWER)
    schedulers: dict[str, list[str | None]] = {name: [] for name in _OURS}
    for second in range(SECONDS_AFTER_JOINING):
        for name, lane in _OURS.items():
            schedulers[name].append(scheduler_of(stage.cluster, lane.host, lane.address))
        sleep(max(0.0, joined + second + 1 - perf_counter()))
    figures = {
        name: by_second(seen.requests, joined, SECONDS_AFTER_JOINING) | {"schedulers": schedulers.get(name, [])}
        for name, seen in stop_clients(controls).items()
    }
    _ = stage.cluster.running  # raises if a daemon has ended
    return figures


def main() -> None:
    stage = Stage(DaemonCluster(HOSTS, Path(tempfile.mkdtemp())))  # never closed: the end of the guest is quicker
    prepare(stage)
    print(json.dumps({"versions": {"Linux": platform.release(), "HAProxy": version_of("haproxy")}, "lanes": play(stage)}))


if __name__ == "__main__":
    main()
