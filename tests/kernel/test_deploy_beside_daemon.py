"""Programs deploy through a real daemon, and are judged by the requests of clients on another host."""

from __future__ import annotations

import contextlib
import re
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from pyminuteman.testing.daemon_cluster import DaemonCluster
from tests.conftest import ROOT
from tests.docs.test_deploy import RELEASE
from tests.kernel.test_embedded_node import SECONDS, SERVER, Hosts

pytestmark = pytest.mark.kernel

VIP = ("11.0.0.1", 80)


@pytest.fixture
def cluster(tmp_path):
    with DaemonCluster(2, tmp_path) as cluster:
        with (cluster.directory(0) / "config.toml").open("a") as config:
            config.write('[[source]]\nname = "deploy"\nplace = "push:"\n')
        cluster.start([0, 1])
        cluster.wait_until(lambda: cluster.ask(0, "/v1/status")["members"]["alive"] == 2, "the daemons have met")
        yield cluster


@pytest.fixture
def hosts(cluster, tmp_path):
    with contextlib.ExitStack() as stack:
        yield Hosts(cluster.namespaces, tmp_path, stack)


def program_of_the_page(cluster, hosts):
    """It gets the one change that the page describes, and less patience with a broken release."""
    (code,) = re.findall(r"(?ms)^```python\n(.*?)^```$", (ROOT / "docs/how-to/deploy-from-python.md").read_text())
    for theirs, ours in {
        "open_node()": f"DaemonClient({str(cluster.socket(0))!r})",
        "10.0.0.5": cluster.address(0),
        "198.18.0.1": VIP[0],
        "timeout_seconds=20": "timeout_seconds=5 if 'broken' in command else 60",
    }.items():
        assert theirs in code
        code = code.replace(theirs, ours)
    (path := hosts.directory / "deploy.py").write_text(f"from pyminuteman.api.client import DaemonClient\n{code}")
    program = hosts.start(0, path, stdin=subprocess.PIPE)
    hosts.stack.callback(program.stdin.close)
    return program


def test_neither_a_slow_nor_a_broken_release_loses_a_request(cluster, hosts, tmp_path):
    (tmp_path / "release.py").write_text(RELEASE)
    program = program_of_the_page(cluster, hosts)
    answers, stopping = [], threading.Event()

    def release(name, status, gate):
        program.stdin.write(f"{sys.executable} -S {tmp_path}/release.py {name} {status} {gate}\n".encode())
        program.stdin.flush()

    def results():
        return re.findall(r"(?m)^(?:deployed|failed|stopping).*", hosts.log(0))

    def load(_):
        while not stopping.is_set():
            answers.append(hosts.who(1, VIP).removeprefix("HTTP/1.0 200 X\r\n\r\n"))

    def more_requests():
        count = len(answers)
        hosts.until(lambda: len(answers) > count + 20)

    release("first", 200, tmp_path)
    hosts.until(lambda: results() and list(hosts.weights(1).values()) == [1, 1] and hosts.who(1, VIP).endswith("first"))
    with ThreadPoolExecutor(4) as clients:
        loads = clients.map(load, range(4))
        try:
            with hosts.connect(1, VIP) as lingering:
                release("slow", 200, tmp_path / "gate")
                hosts.until(lambda: len(hosts.weights(1)) == 3)
                more_requests()
                (tmp_path / "gate").touch()
                hosts.until(lambda: "slow" in answers)
                more_requests()
                assert results() == ["deployed"], "the other host still has a connection to the first release"
                lingering.sendall(b"?")
                assert lingering.recv(99).endswith(b"first")
            hosts.until(lambda: len(results()) == 2)
            release("broken", 500, tmp_path)
            hosts.until(lambda: len(results()) == 3)
            more_requests()
        finally:
            stopping.set()
        list(loads)
    assert set(answers) == {"first", "slow"}
    assert set(answers[-20:]) == {"slow"}
    assert results()[:2] == ["deployed", "deployed"]
    assert re.match(r"failed: \S+:8005 is not ready after 5 s: .*500", results()[2])
    program.stdin.close()
    assert program.wait(SECONDS) == 0, hosts.log(0)


def test_the_orchestrator_runs_against_a_daemon(cluster, hosts):
    words = ["--daemon", "--socket", cluster.socket(0), "--address", cluster.address(0), "--vip", VIP[0]]
    command = [sys.executable, ROOT / "examples/orchestrator.py", *words, "--", sys.executable, "-S", "-c", SERVER, "{port}"]
    with (hosts.directory / "log0").open("w") as log:
        program = cluster.namespaces.start(0, list(map(str, command)), stdout=log, stderr=subprocess.STDOUT)
    hosts.until(lambda: hosts.log(0).count("has started") == 2 and hosts.who(1, VIP).isdigit())
    program.terminate()
    assert program.wait(SECONDS) == 0, hosts.log(0)
    assert "has not finished" not in hosts.log(0)
    assert cluster.ask(0, "/v1/drains")["drains"] == []
    hosts.until(lambda: not any(hosts.weights(1).values()))
