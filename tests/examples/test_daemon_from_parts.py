"""examples/daemon_from_parts.py on three hosts, judged by their kernels' tables and by connections."""

from __future__ import annotations

import contextlib
import subprocess
import sys
from pathlib import Path

import pytest

from pyminuteman.testing.cluster_namespaces import ClusterNamespaces
from tests.conftest import ROOT
from tests.kernel.test_embedded_node import Hosts

PROGRAM = ROOT / "examples/daemon_from_parts.py"
VIP = ("198.19.0.1", 80)


def prepare(hosts: Hosts, host: int) -> None:
    """Run the two commands that the example asks for."""
    doctor = [sys.executable, "-m", "pyminuteman", "doctor", "--fix", "--state-directory", str(hosts.directory / "state")]
    with hosts.spaces.inside(host):
        subprocess.run(doctor, check=True)
        subprocess.run(["ip", "address", "add", f"{VIP[0]}/32", "dev", "lo"], check=True)


@pytest.mark.kernel
def test_the_backend_of_a_dead_member_goes(tmp_path: Path) -> None:
    with ClusterNamespaces(3) as spaces, contextlib.ExitStack() as stack:
        hosts = Hosts(spaces, tmp_path, stack)

        def balance_over(*alive: int) -> bool:
            backends = {f"{hosts.address(host)}:8080": 1 for host in alive}
            return all(hosts.weights(host) == backends for host in alive)

        prepare(hosts, 0)
        for host in range(3):
            hosts.serve(host)
        daemons = [hosts.start(host, PROGRAM, hosts.key_file, hosts.address(host), hosts.address(0)) for host in range(3)]
        hosts.until(lambda: balance_over(0, 1, 2))
        hosts.until(lambda: {hosts.who(0, VIP) for _ in range(3)} == {"n0", "n1", "n2"})

        daemons[2].kill()  # it says no goodbye, and its server still answers: only the membership can take it out
        hosts.until(lambda: balance_over(0, 1))
        assert {hosts.who(0, VIP) for _ in range(6)} <= {"n0", "n1"}
