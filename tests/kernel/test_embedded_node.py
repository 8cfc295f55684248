"""Programs that embed a node, judged by their clients' connections on a real kernel."""

import contextlib
import os
import re
import signal
import subprocess
import sys
import threading
from collections import Counter

import pytest

from tests.conftest import ROOT
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.sites.embedded_nodes import (
    SECONDS,
    SERVER,
    Hosts,
    ask,
    hosts,  # noqa: F401 - a fixture
)
from tests.support.waiting import until

pytestmark = pytest.mark.kernel


class Load(threading.Thread):
    """Opens connections to the VIP, one after the other, and counts how the attempts end."""

    def __init__(self, hosts, host):  # noqa: F811
        super().__init__(daemon=True)
        self.hosts, self.host, self.attempts, self.stopping = hosts, host, Counter(), threading.Event()

    def run(self):
        while not self.stopping.wait(0.05):
            try:
                self.hosts.connect(self.host).close()
            except ConnectionResetError, BrokenPipeError:  # which come only after the handshake
                self.attempts["connected"] += 1
            except OSError as error:
                self.attempts[repr(error)] += 1
            else:
                self.attempts["connected"] += 1

    def more(self):
        target = self.attempts.total() + 20
        until(lambda: self.attempts.total() >= target, seconds=SECONDS)

    def __enter__(self):
        self.start()
        self.more()
        return self

    def __exit__(self, kind, *_):
        if kind is None:
            self.more()
        self.stopping.set()
        self.join()
        assert list(self.attempts) == ["connected"], self.attempts


def program_of_the_page(hosts, host):  # noqa: F811
    page = (ROOT / "docs/library.md").read_text()
    (code,) = (block for block in re.findall(r"(?ms)^```python\n(.*?)^```$", page) if "async def main(address)" in block)
    assert len([line for line in code.splitlines() if line]) <= 15
    for theirs, ours in {
        "10.0.0.5": hosts.address(0),
        "10.0.0.6": hosts.address(1),
        "/etc/app/cluster.key": hosts.key_file,
        "/var/lib/app": hosts.directory / f"state{host}",
    }.items():
        code = code.replace(theirs, str(ours))
    (path := hosts.directory / f"program{host}.py").write_text(code)
    return hosts.start(host, path, hosts.address(host))


def test_three_hosts_lose_no_connection_when_programs_restart_or_a_host_dies(hosts):  # noqa: F811
    everything = {f"{hosts.address(host)}:8080": 1 for host in range(3)}
    for host in range(3):
        hosts.serve(host)
    programs = [program_of_the_page(hosts, host) for host in range(3)]
    hosts.until(lambda: all(hosts.log(host) and hosts.weights(host) == everything for host in range(3)))
    hosts.until(lambda: all(hosts.who(host).startswith("n") for host in range(3)))  # addresses follow the tables
    with Load(hosts, 0) as load, contextlib.ExitStack() as stack:
        held = [stack.enter_context(hosts.connect(0)) for _ in range(6)]
        names = [ask(client) for client in held]
        for host, number in [(0, signal.SIGINT), (1, signal.SIGINT), (0, signal.SIGKILL), (1, signal.SIGKILL)]:
            programs[host].send_signal(number)
            assert programs[host].wait(SECONDS) == -number
            load.more()
            programs[host] = program_of_the_page(hosts, host)
            hosts.until(lambda host=host: hosts.log(host) and all(hosts.weights(number) == everything for number in range(3)))
            assert "Traceback" not in hosts.log(host)
            assert "does not answer them" not in hosts.log(0), "the clients only connect, which says nothing of a backend"
        assert [ask(client) for client in held] == names
        hosts.spaces.take_down([2])
        programs[2].kill()
        hosts.until(lambda: all(f"{hosts.address(2)}:8080" not in hosts.weights(host) for host in (0, 1)))
    assert {hosts.who(1) for _ in range(10)} <= {"n0", "n1"}


def test_the_readme_example_reaches_a_backend_on_its_own_host_and_after_its_end(hosts):  # noqa: F811
    code = (
        (ROOT / "examples/balance.py").read_text().replace("10.0.0.5", hosts.address(0)).replace("10.0.0.6", hosts.address(1))
    )
    (path := hosts.directory / "balance.py").write_text(code)
    hosts.serve(0)
    hosts.serve(1)
    hosts.stack.callback(subprocess.run, ["rm", "-rf", "/run/pyminuteman"], check=True)
    for _ in range(2):
        assert (hosts.start(0, path).wait(SECONDS), hosts.log(0)) == (0, "All is well: 1 VIP, 1 node\n")
        with hosts.connect(0) as first, hosts.connect(0) as second:
            assert {ask(first), ask(second)} == {"n0", "n1"}


FAILING_SET_UP = """
import sys
from pyminuteman import VIP, Backend, open_node
from pyminuteman.node import NotBalanced
with open_node(state_directory=sys.argv[1], settings={"host": {"device": "all"}}) as node:  # a name that Linux refuses
    try:
        node.set_vips([VIP.tcp("198.18.0.1", 80, [Backend("10.0.0.5", 8080)])])
    except NotBalanced as error:
        print(error.problems[0].kind, error)
"""


def test_a_host_that_cannot_be_set_up_is_an_error(hosts):  # noqa: F811
    (path := hosts.directory / "program.py").write_text(FAILING_SET_UP)
    assert hosts.start(0, path, hosts.directory / "state").wait(SECONDS) == 0, hosts.log(0)
    assert re.search(r"host the host is not set up for VIPs: .*all", hosts.log(0))


def test_the_thin_daemon_and_the_real_one_form_a_cluster(tmp_path):
    assert len((ROOT / "examples/thin_daemon.py").read_text().splitlines()) < 60
    with DaemonCluster(2, tmp_path) as cluster, contextlib.ExitStack() as stack:
        hosts = Hosts(cluster.namespaces, tmp_path, stack)
        for host in range(2):
            hosts.serve(host)
            backend = f'backend = [{{ address = "{hosts.address(host)}", port = 8080 }}]'
            cluster.say(host, f'[[vip]]\nlisten = "tcp://11.0.0.1:80"\n{backend}\n')
        config = cluster.directory(1) / "config.toml"
        config.write_text(config.read_text().partition("[api]")[0])
        cluster.start([0])
        thin = hosts.start(1, ROOT / "examples/thin_daemon.py", config)
        for host in range(2):
            hosts.until(lambda host=host: list(hosts.weights(host).values()) == [1, 1])
            hosts.until(lambda host=host: hosts.who(host, ("11.0.0.1", 80)) == f"n{1 - host}")
        thin.send_signal(signal.SIGHUP)
        hosts.until(lambda: "the keys have not changed" in hosts.log(1))
        thin.send_signal(signal.SIGUSR2)
        assert thin.wait(SECONDS) == 0
        hosts.until(lambda: not hosts.weights(0).get(f"{hosts.address(1)}:8080"))


def has_second_chance(hosts, host):  # noqa: F811
    command = ["sh", "-c", "nft list ruleset; iptables-legacy-save; iptables-nft-save"]
    rules = subprocess.run(hosts.spaces.command_inside(host, command), capture_output=True, text=True, check=False).stdout
    return "minuteman_retry" in rules or "-g MINUTEMAN-RETRY" in rules


def test_the_orchestrator_replaces_a_killed_process_and_stops_without_a_failed_connection(hosts):  # noqa: F811
    def orchestrator(host, drain_seconds):
        cluster = ["--contact", hosts.address(0), "--key-file", hosts.key_file, "--drain-seconds", drain_seconds]
        words = ["--address", hosts.address(host), "--state-directory", hosts.directory / f"state{host}", *cluster]
        return hosts.start(host, ROOT / "examples/orchestrator.py", *words, "--", sys.executable, "-S", "-c", SERVER, "{port}")

    def started():
        return re.findall(r"port 8001: process (\d+) has started", hosts.log(1))

    programs = [orchestrator(0, 1), orchestrator(1, 60)]  # the last to stop gets no report from the other
    hosts.until(lambda: list(hosts.weights(0).values()) == [1] * 4 and started() and hosts.who(0).isdigit())
    hosts.until(lambda: has_second_chance(hosts, 0))  # its rules are written after the VIP has begun to work
    with Load(hosts, 0):
        os.kill(int(started()[0]), signal.SIGKILL)
        hosts.until(lambda: len(started()) == 2 and list(hosts.weights(0).values()) == [1] * 4)
        programs[1].terminate()
        assert programs[1].wait(SECONDS) == 0, hosts.log(1)
        assert "has not finished" not in hosts.log(1)
        hosts.until(lambda: sum(hosts.weights(0).values()) == 2)
    programs[0].terminate()
    assert programs[0].wait(SECONDS) == 0, hosts.log(0)
