"""A real Docker is restarted on one host, while another one balances to its containers.

Runs in a guest, where IPVS is; prints what it came to.

``python -m benchmarks.sources.engine_restart 40 published``, or ``host`` for containers in the network of their host.
"""

import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Final
from unittest.mock import patch

from benchmarks.sources.docker_guest import Load
from benchmarks.sources.docker_stage import LABELS, have_read
from pyminuteman.api.client import DaemonClient
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.servers.docker_engine import Dockerd, open_dockerd

RATE: Final = 40
"""Requests a second."""
_FIRST_PORT: Final = 8000
_SECONDS: Final = 600.0


@contextmanager
def two_hosts(directory: Path, outsiders: int = 0) -> Iterator[tuple[DaemonCluster, Dockerd]]:
    """The first with an engine; no daemon runs yet. Nothing else mounts cgroups in a guest.

    Args:
        directory: An empty one.
        outsiders: How many further machines are on their network.
    """
    with ExitStack() as stack:
        subprocess.run(["mount", "-t", "cgroup2", "none", "/sys/fs/cgroup"], check=True)
        stack.callback(subprocess.run, ["umount", "/sys/fs/cgroup"], check=True)
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        stack.enter_context(patch.dict(os.environ, PATH=path))
        cluster = stack.enter_context(DaemonCluster(2 + outsiders, directory, settings={"log.level": "debug"}))
        engine = stack.enter_context(open_dockerd(cluster.netns(0)))
        have_read(cluster, [engine])
        yield cluster, engine


def _start(engine: Dockerd, number: int, network: str) -> None:
    if network == "published":
        engine.run(f"web{number}", LABELS, "-p", "80")
        return
    port = _FIRST_PORT + number
    command = f"exec httpd -f -p {port} -h /www"
    engine.run(f"web{number}", LABELS | {"minuteman.port": str(port)}, "--network", "host", command=command)


def _writes(cluster: DaemonCluster) -> tuple[int, int]:
    """How often a kernel's VIPs were changed, and how often the services that stand in for published ports."""
    logs = "".join(cluster.log(node) for node in range(cluster.size))
    of_ports = logs.count(" sync: own ports")
    return logs.count(" sync: ") - of_ports, of_ports


def _lists(cluster: DaemonCluster) -> int:
    """How often the engine's containers were listed."""
    with DaemonClient(cluster.socket(0)) as client:
        (count,) = re.findall(r'source="docker",event="lists"} (\d+)', client.text("/metrics"))
    return int(count)


def restart(cluster: DaemonCluster, engine: Dockerd, containers: int, network: str) -> dict[str, Any]:
    """Give the engine so many containers, end it while they run on, and start it again."""

    def wait_for(words: str, *nodes: int) -> None:
        cluster.wait_until(lambda: all(words in cluster.log(node) for node in nodes), words, _SECONDS)

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda number: _start(engine, number, network), range(containers)))
    cluster.start(range(2))
    wait_for(f", with {containers} backend", 0, 1)
    (before, _), lists = _writes(cluster), _lists(cluster)
    load = Load(cluster.netns(1), RATE)
    engine.end()
    wait_for("own ports: add" if network == "published" else "source_failing: docker", 0)
    began = time.perf_counter()
    engine.launch()
    took = time.perf_counter() - began
    wait_for("own ports: remove" if network == "published" else "source_good: docker", 0)
    time.sleep(5)  # until the last health check has noticed
    cluster.wait_until(lambda: load.count > 3 * RATE, "there have been enough requests", _SECONDS)
    found = load.end()
    writes, port_writes = _writes(cluster)
    lists = _lists(cluster) - lists
    # Health checks make the servers fork, and user-mode-linux 6.12 panics if a process is killed in the middle of that.
    for node in range(cluster.size):
        cluster.signal(node, signal.SIGTERM)
        cluster.wait_ended(node, _SECONDS)
    return {
        "containers": containers,
        "starting_seconds": round(took, 1),
        "lists": lists,
        "writes": writes - before,
        "port_writes": port_writes,
        "requests": sum(found["answers"].values()) + len(found["failures"]),
        "failed": len(found["failures"]),
        "first_failures": found["failures"][:10],
    }


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as made, two_hosts(Path(made)) as (hosts, docker):
        print(json.dumps(restart(hosts, docker, int(sys.argv[1]), sys.argv[2])))
