"""examples/daemon_from_parts.py on three hosts, judged by their kernels' tables and by connections."""

import contextlib
import subprocess
import sys
from pathlib import Path

import pytest

from tests.conftest import ROOT
from tests.support.cluster.cluster_namespaces import ClusterNamespaces
from tests.support.sites.embedded_nodes import SECONDS, Hosts, ask

PROGRAM = ROOT / "examples/daemon_from_parts.py"
VIP = ("198.19.0.1", 80)


def prepare(hosts: Hosts, host: int) -> None:
    """Run the two commands that the example asks for."""
    doctor = [sys.executable, "-m", "pyminuteman", "doctor", "--fix", "--state-directory", str(hosts.directory / "state")]
    with hosts.spaces.inside(host):
        subprocess.run(doctor, check=True)
        subprocess.run(["ip", "address", "add", f"{VIP[0]}/32", "dev", "lo"], check=True)


@pytest.mark.kernel
def test_a_silent_member_gets_no_new_connections_and_keeps_its_open_ones(tmp_path: Path) -> None:
    with ClusterNamespaces(3) as spaces, contextlib.ExitStack() as stack:
        hosts = Hosts(spaces, tmp_path, stack)

        def balance_over(*alive: int) -> bool:
            backends = {f"{hosts.address(host)}:8080": 1 for host in alive}
            return all({key: weight for key, weight in hosts.weights(host).items() if weight} == backends for host in alive)

        prepare(hosts, 0)
        for host in range(3):
            hosts.serve(host)
        daemons = [hosts.start(host, PROGRAM, hosts.key_file, hosts.address(host), hosts.address(0)) for host in range(3)]
        hosts.until(lambda: balance_over(0, 1, 2))
        hosts.until(lambda: {hosts.who(0, VIP) for _ in range(3)} == {"n0", "n1", "n2"})

        second = hosts.start(0, PROGRAM, hosts.key_file, hosts.address(0))  # a daemon would have the same port
        assert second.wait(SECONDS) == 1
        assert "in use" in hosts.log(0)
        hosts.until(lambda: balance_over(0, 1, 2))

        clients = [stack.enter_context(hosts.connect(0, VIP)) for _ in range(6)]
        daemons[2].kill()  # it says no goodbye, and its server still answers: only the membership can take it out
        hosts.until(lambda: balance_over(0, 1))
        assert {hosts.who(0, VIP) for _ in range(6)} <= {"n0", "n1"}

        daemons[0].kill()
        daemons[0].wait(SECONDS)
        for host in (0, 2):
            hosts.start(host, PROGRAM, hosts.key_file, hosts.address(host), hosts.address(1))
        hosts.until(lambda: balance_over(0, 1, 2))
        assert {ask(client) for client in clients} == {"n0", "n1", "n2"}
