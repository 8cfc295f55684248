"""A real engine beside the kernel's IPVS.

The tests cover examples/docker as its page has it, and ipvlan, which few machines' own kernels have.
"""

import json
import re
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import dns.message
import dns.rcode
import pytest

from benchmarks.sources.engine_restart import restart, two_hosts
from tests.conftest import ROOT
from tests.examples.docker_story import HOSTS, RESOLVER, tell
from tests.support.cluster.cluster_namespaces import ClusterNamespaces
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.containment import require_own_modules
from tests.support.machines import Machines
from tests.support.packet_filters import host_with
from tests.support.servers.docker_engine import Dockerd, open_dockerd, why_no_dockerd
from tests.support.systemd import Systemd
from tests.support.tools import needs, tool
from tests.support.waiting import PATIENCE_SECONDS

pytestmark = [pytest.mark.servers, needs(why_no_dockerd()), pytest.mark.kernel(timeout=1800)]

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
        yield cluster, made


@pytest.fixture
def engine(hosts: tuple[DaemonCluster, Dockerd]) -> Iterator[Dockerd]:
    yield hosts[1]
    hosts[1].remove_all()


@pytest.mark.usefixtures("hosts")  # for its cgroups
def test_the_documented_steps_work(tmp_path: Path) -> None:
    words = {"10.0.0.": "10.61.0."}
    if subprocess.run(["docker", "compose", "version"], capture_output=True, check=False).returncode:
        tool("docker-compose")
        words["docker compose"] = "docker-compose"
    tool("unbound")
    with Machines(HOSTS, tmp_path, words) as machines, ExitStack() as stack:
        machines.prepare("host1", RESOLVER)
        for host in HOSTS:
            made = stack.enter_context(open_dockerd(f"/proc/{(tmp_path / f'{host}.pid').read_text()}/ns/net"))
            stack.callback(made.remove_all)
            made.docker("tag", "web", "busybox")
            machines.prepare(host, f"ln -s {made.socket} /run/docker.sock; ip route add default via 10.0.0.254")
            machines.prepare(host, "rm -f /etc/resolv.conf; echo nameserver 10.0.0.1 > /etc/resolv.conf")
        tell(machines)


@pytest.mark.usefixtures("hosts")
@pytest.mark.parametrize("kind", ["nft", "iptables-legacy"])
def test_init_gives_the_real_unit_the_rights_that_it_needs(kind: str) -> None:
    """Without its drop-ins, the daemon could not open the engine's socket, nor add rules to iptables-legacy."""
    minuteman = (sys.executable, "-m", "pyminuteman")
    unit = Systemd(f"{' '.join(minuteman)} run --config /etc/minuteman/config.toml", settings=[f"WorkingDirectory={ROOT}"])
    with host_with(kind), ClusterNamespaces(1) as cluster, ExitStack() as stack:
        made = stack.enter_context(open_dockerd(f"/run/netns/{cluster.namespace(0)}"))
        stack.callback(made.remove_all)
        made.run("server", {"minuteman.name": "web"}, "-p", "80")
        with cluster.inside(0):
            systemd = stack.enter_context(unit)
        stack.callback(Path("/run/docker.sock").unlink)
        systemd.run("sh", "-ec", f"touch /run/docker.sock; mount --bind {made.socket} /run/docker.sock")
        systemd.run("ip", "route", "add", "default", "via", "10.61.0.254")
        assert "Members alive: 1." in systemd.run(*minuteman, "init", "--docker")
        assert systemd.control("is-enabled", "minuteman") == "enabled"
        pid = systemd.show("minuteman", "MainPID")
        assert "Uid:\t0" not in systemd.read(f"/proc/{pid}/status")
        ask = "for i in $(seq 60); do timeout 3 wget -qO- http://web.docker.l4lb.minuteman.internal && break; sleep 1; done"
        assert made.docker("run", "--rm", "--dns", "172.17.0.1", "web", "sh", "-c", ask) == "server", systemd.said()
        expected = [] if kind == "nft" else ["nftables"]  # the program is missing

        def problems() -> list[str]:
            status = json.loads(systemd.run(*minuteman, "status", "-o", "json", check=False))
            return [problem["text"].partition(":")[0] for problem in status["problems"]]

        systemd.until(lambda: problems() == expected, "all works")
        systemd.run(*minuteman, "init", "--docker")
        assert systemd.show("minuteman", "MainPID") == pid, "a second run changes nothing"
        with cluster.inside(0):
            client = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
        _a_restart_loses_no_query(systemd, client)


def _a_restart_loses_no_query(systemd: Systemd, client: socket.socket) -> None:
    pid = systemd.show("minuteman", "MainPID")
    began = time.perf_counter()
    systemd.control("restart", "--no-block", "minuteman")
    systemd.until(lambda: systemd.show("minuteman", "MainPID") != pid, "the old daemon has ended")
    client.settimeout(3 * PATIENCE_SECONDS)
    client.connect(("172.17.0.1", 53))
    client.send(dns.message.make_query("web.docker.l4lb.minuteman.internal", "A").to_wire())
    answer = dns.message.from_wire(client.recv(512))
    if not answer.answer:
        assert answer.rcode() == dns.rcode.SERVFAIL, answer
        assert time.perf_counter() - began >= 10, "a starting daemon holds a query for that long"
    assert systemd.show("minuteman", "NFileDescriptorStore") == "2"
    systemd.run("sed", "-i", "s/172.17.0.1/0.0.0.0/", "/etc/minuteman/config.toml")
    systemd.control("restart", "minuteman")
    assert systemd.run("ss", "-Hlntu", "sport = :53").count("0.0.0.0:53") == 2, "the old sockets have made way"
    systemd.control("stop", "minuteman")
    assert not systemd.run("ss", "-Hlntu", "sport = :53"), "a stopped service frees the port"


def test_a_container_on_an_ipvlan_is_reached_at_its_own_address(engine: Dockerd) -> None:
    require_own_modules()
    subprocess.run(["modprobe", "ipvlan"], check=True)
    engine.docker("network", "create", "--driver=ipvlan", "--subnet=10.9.0.0/24", "--opt=parent=uplink", "lan")
    engine.run("lan1", {"minuteman.vip": "tcp://11.0.0.9:80", "minuteman.port": "80"}, "--network=lan")
    command = [*engine.inside, "minuteman", "vips", "show", "--source", "docker:"]
    shown = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    assert re.search(r"tcp://11\.0\.0\.9:80 .*\n +-> 10\.9\.0\.2:80 +1\n", shown), shown


def test_a_restart_of_the_engine_loses_no_request_and_removes_no_backend(hosts: tuple[DaemonCluster, Dockerd]) -> None:
    """Docker publishes ports one by one: without us, the last of these would refuse connections for a second or more."""
    found = restart(*hosts, 4, "published")
    logs = [hosts[0].log(node) for node in range(2)]
    # In some runs a connection and a probe fail at the moment when the new engine starts. The client's host must then pass that
    # backend over and take it back, which is the second chance at work. Any other write is a fault.
    ejections = logs[1].count("takes no new connections: connections from this host to it fail")
    assert (found["failed"], found["writes"], found["lists"]) == (0, 2 * ejections, 1), f"{found}\n{logs[0]}\n{logs[1]}"
    assert logs[1].count("takes connections again") == ejections <= 4
    assert found["requests"] > 100
