"""Programs deploy through a real daemon, and are judged by the requests of clients on another host."""

import contextlib
import subprocess
import sys
from functools import partial

import pytest

from tests.conftest import ROOT
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.pages.deploys import check_three_releases, code_of_the_page, listening
from tests.support.sites.embedded_nodes import SECONDS, SERVER, Hosts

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
    code = code_of_the_page(hosts.directory)
    for theirs, ours in {
        "open_node()": f"DaemonClient({str(cluster.socket(0))!r}, source='deploy')",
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


def test_neither_a_slow_nor_a_broken_release_loses_a_request(cluster, hosts):
    program = partial(program_of_the_page, cluster, hosts)
    check_three_releases(hosts, program, vip=VIP, client_hosts=(1, 1, 1, 1), patience_seconds=5)


def test_the_orchestrator_runs_against_a_daemon(cluster, hosts):
    words = ["--daemon", "--source=deploy", "--socket", cluster.socket(0), "--address", cluster.address(0), "--vip", VIP[0]]
    command = [sys.executable, ROOT / "examples/orchestrator.py", *words, "--", sys.executable, "-S", "-c", SERVER, "{port}"]

    def start():
        with (hosts.directory / "log0").open("w") as log:
            return cluster.namespaces.start(0, list(map(str, command)), stdout=log, stderr=subprocess.STDOUT)

    def copies():
        hosts.until(lambda: hosts.log(0).count("has started") == 2 and hosts.who(1, VIP).isdigit())
        return sorted(hosts.log(0).splitlines())

    program = start()
    first = copies()
    assert start().wait(SECONDS) == 1
    assert "already running" in hosts.log(0)
    program.kill()
    program.wait(SECONDS)
    assert hosts.who(1, VIP).isdigit()
    program = start()
    assert copies() == first, "it takes over the same processes"
    program.terminate()
    assert program.wait(SECONDS) == 0, hosts.log(0)
    assert "has not finished" not in hosts.log(0)
    assert cluster.ask(0, "/v1/drains")["drains"] == []
    hosts.until(lambda: not any(hosts.weights(1).values()))
    assert listening(hosts) == 0
