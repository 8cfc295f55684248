"""One day on which nothing is broken, in a guest: `python -m benchmarks.failures.calm_days DAY` prints its figures as JSON."""

import json
import platform
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from benchmarks.failures import backend
from benchmarks.failures.days import DAYS, Day
from benchmarks.failures.inside import play, set_up_host, wait_for_hosts
from benchmarks.failures.layout import CALM_LANES, HOSTS
from benchmarks.failures.stage import Stage
from benchmarks.hosts import VIP_PORT, configure, run_on, scheduler_of, serving, vip_document
from tests.support.cluster.daemon_cluster import DaemonCluster

_DEFAULTS, _STRICT, _PLAIN = CALM_LANES.values()
STRICT_SETTINGS = (
    (
        f'check = {{ kind = "http", port = {backend.CHECK_PORT}, path = "/primary", '
        'interval = "500ms", fast_interval = "500ms", timeout = "3s" }'
    ),
    'when_all_fail = "refuse"',
    "cut_connections = true",
)
"""Those of the primary's VIP in docs/how-to/postgresql.md."""


def start_daemons(cluster: DaemonCluster, hosts: Sequence[int], backends: Sequence[str]) -> None:
    document = vip_document(_DEFAULTS.address, backends, _DEFAULTS.backend_port)
    document += vip_document(_STRICT.address, backends, _STRICT.backend_port, *STRICT_SETTINGS)
    for host in hosts:
        configure(cluster, host, hosts[:3])
        cluster.say(host, document)
    cluster.start(hosts, at_a_time=len(hosts))
    cluster.wait_until(
        lambda: all(serving(cluster, host, lane.address) == len(backends) for host in hosts for lane in (_DEFAULTS, _STRICT)),
        "every kernel has all backends",
    )


def write_plain_table(cluster: DaemonCluster, backends: Sequence[str]) -> None:
    """With the scheduler that the daemon has chosen. Nothing changes this table afterwards."""
    scheduler = scheduler_of(cluster, _DEFAULTS.host, _DEFAULTS.address)
    service = f"--tcp-service {_PLAIN.address}:{VIP_PORT}"
    commands = [f"--add-service {service} --scheduler {scheduler}"]
    commands += [f"--add-server {service} --real-server {address}:{_PLAIN.backend_port} --masquerading" for address in backends]
    set_up_host(cluster, _PLAIN)
    for command in commands:
        run_on(cluster, _PLAIN.host, ["ipvsadm", *command.split()])


def prepare(stage: Stage, day: Day) -> bool:
    """Start all but the clients. Returns whether our hosts have the rules of the second chance."""
    cluster = stage.cluster
    for host in day.running:
        stage.start_backend(host, backend.serve_limited if day.is_limited else backend.serve)
        stage.fork(host, backend.pass_checks)
        if day.netem:
            stage.impair_link(host, day.netem)
    backends = [cluster.address(host) for host in day.running]
    start_daemons(cluster, day.claimants, backends)
    write_plain_table(cluster, backends)
    return wait_for_hosts(cluster, [_DEFAULTS, _STRICT])


def main(name: str) -> None:
    day = DAYS[name]
    stage = Stage(DaemonCluster(HOSTS, Path(tempfile.mkdtemp())))  # never closed: the end of the guest is quicker
    second_chance = prepare(stage, day)
    figures = play(stage, day, CALM_LANES)
    about = {"title": day.title, "seconds": day.seconds, "held": day.held} | stage.notes
    print(json.dumps(about | {"versions": {"Linux": platform.release()}, "second_chance": second_chance, "lanes": figures}))


if __name__ == "__main__":
    main(*sys.argv[1:])
