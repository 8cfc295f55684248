"""A real engine beside the kernel's IPVS, on one machine: examples/docker as its page has it, and ipvlan, which few machines' own kernels have."""

from __future__ import annotations

import os
import re
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from benchmarks.sources.engine_restart import restart, two_hosts
from pyminuteman.testing.daemon_cluster import DaemonCluster
from pyminuteman.testing.docker_engine import Dockerd, why_no_dockerd
from tests.support.documents import typed
from tests.support.tools import needs, tool
from tests.support.waiting import until

pytestmark = [needs(why_no_dockerd()), pytest.mark.kernel(timeout=600)]

EXAMPLE = Path(__file__).parents[2] / "examples/docker"
SECONDS = 300.0
"""A guest on a busy machine takes minutes to start four containers."""

UPLINK = """set -e
ip link add uplink type dummy && ip link set uplink up
ip address add 192.0.2.10/24 dev uplink
ip route add default via 192.0.2.1
"""


@pytest.fixture(scope="module")
def hosts(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[DaemonCluster, Dockerd]]:
    """The first one has an engine, and an uplink."""
    with two_hosts(tmp_path_factory.mktemp("hosts")) as (cluster, made):
        subprocess.run([*made.inside, "sh", "-c", UPLINK], check=True)
        made.docker("tag", "web", "busybox")
        yield cluster, made


@pytest.fixture
def engine(hosts: tuple[DaemonCluster, Dockerd]) -> Iterator[Dockerd]:
    yield hosts[1]
    hosts[1].remove_all()  # the example's client would start a process each second, beside the next test


def test_the_documented_steps_work(engine: Dockerd, tmp_path: Path) -> None:
    start, balance, look = typed(EXAMPLE / "README.md")
    if subprocess.run(["docker", "compose", "version"], capture_output=True, check=False).returncode:
        tool("docker-compose")
        start, look = (command.replace("docker compose", "docker-compose") for command in (start, look))

    @contextmanager
    def running(command: str, log: Path) -> Iterator[subprocess.Popen[bytes]]:
        words = [*engine.inside, f"COMPOSE_HTTP_TIMEOUT={SECONDS:.0f}", "sh", "-c", f"cd {EXAMPLE} && exec {command}"]
        with log.open("wb") as output, subprocess.Popen(words, stdout=output, stderr=output, process_group=0) as process:
            try:
                yield process
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGTERM)  # nsenter does not pass signals on

    def servers() -> set[str]:
        return {line.split()[-1] for line in seen.read_text().splitlines() if "client" in line and len(line.split()[-1]) == 12}

    started, balanced, seen = (tmp_path / name for name in ("start.log", "balance.log", "look.log"))
    with running(start, started) as compose:
        assert compose.wait(SECONDS) == 0, started.read_text()
    with running(balance.removeprefix("sudo "), balanced):
        until(lambda: "as desired" in balanced.read_text(), balanced.read_text, SECONDS)
        with running(look, seen):
            until(lambda: len(servers()) == 3, seen.read_text, SECONDS)


def test_a_container_on_an_ipvlan_is_reached_at_its_own_address(engine: Dockerd) -> None:
    subprocess.run(["modprobe", "ipvlan"], check=True)
    engine.docker("network", "create", "--driver=ipvlan", "--subnet=10.9.0.0/24", "--opt=parent=uplink", "lan")
    engine.run("lan1", {"minuteman.vip": "tcp://11.0.0.9:80", "minuteman.port": "80"}, "--network=lan")
    command = [*engine.inside, "minuteman", "vips", "show", "--source", "docker:"]
    shown = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    assert re.search(r"tcp://11\.0\.0\.9:80 .*\n +-> 10\.9\.0\.2:80 +1\n", shown), shown


def test_a_restart_of_the_engine_loses_no_request_and_changes_no_vip(hosts: tuple[DaemonCluster, Dockerd]) -> None:
    """Docker publishes ports one by one: without us, the last of these would refuse connections for a second or more."""
    found = restart(*hosts, 4, "published")
    assert (found["failed"], found["writes"], found["lists"]) == (0, 0, 1), found
    assert found["requests"] > 100
