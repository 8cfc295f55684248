"""On two hosts whose servers all work, a restart of the registry, or of an agent, fails no client's connection.

These are the real servers. Docker is in ``examples/test_docker_example.py``, Kubernetes in ``sources/kubernetes/``, and
the doubles of all registries are in ``contracts/test_fresh_sources.py``.
"""

import json
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest

from pyminuteman.testing.processes import wait_or_kill
from tests.support import consul_server
from tests.support.mesos.real import real_cluster, require_mesos
from tests.support.mesos.tasks import Task
from tests.support.registry_site import HOSTS, PORT, REGISTRY, SERVER_PORT, SERVERS, VIP, Site, open_site
from tests.support.tools import missing, tool
from tests.support.waiting import PATIENCE_SECONDS

pytestmark = pytest.mark.kernel(timeout=600)

CONSUL_PORT, ETCD_PORT, WEB_PORT = 8500, 2379, 8000
STOP_SECONDS = 5


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with open_site(tmp_path) as opened:
        yield opened


class Program:
    """A server on one of the site's hosts. As under systemd, it is stopped with SIGTERM, and killed if it then hangs."""

    def __init__(self, site: Site, host: int, port: int, *command: str) -> None:
        self._site, self._host, self._port, self._command = site, host, port, command
        self.url = f"http://{site.address(host)}:{port}"

    def start(self) -> None:
        self._process = self._site.namespaces.start(self._host, self._command, env=os.environ | {"GOMAXPROCS": "1"})
        self._site.wait_until(self._listens, f"{self._command} listens")

    def stop(self) -> None:
        self._process.terminate()
        wait_or_kill(self._process, STOP_SECONDS)

    def _listens(self) -> bool:
        assert self._process.poll() is None, f"{self._command} has ended"
        with self._site.namespaces.inside(self._host), socket.socket() as probe:
            return not probe.connect_ex((self._site.address(self._host), self._port))


def restart(site: Site, program: Program, *readers: int) -> None:
    program.stop()
    site.wait_for_sources(*readers, is_failing=True)
    program.start()
    site.wait_for_sources(*readers, is_failing=False)


def definition(site: Site) -> dict[str, object]:
    return {"listen": f"tcp://{VIP}:{PORT}", "backend": [f"{site.address(host)}:{SERVER_PORT}" for host in HOSTS]}


def test_a_restart_of_a_web_server(site: Site, tmp_path: Path) -> None:
    (tmp_path / "vips.json").write_text(json.dumps({"vip": [definition(site)]}))
    server = Program(site, REGISTRY, WEB_PORT, sys.executable, "-m", "http.server", "-d", str(tmp_path), str(WEB_PORT))
    server.start()
    site.start_servers()
    site.start_daemons(dict.fromkeys(HOSTS, f"{server.url}/vips.json#interval=0.5"))
    restart(site, server, *HOSTS)
    site.expect_both_servers()


def test_a_restart_of_etcd(site: Site, tmp_path: Path) -> None:
    url = f"http://{site.address(REGISTRY)}:{ETCD_PORT}"
    options = f"--data-dir={tmp_path}/etcd", f"--listen-client-urls={url}", f"--advertise-client-urls={url}"
    etcd = Program(site, REGISTRY, ETCD_PORT, tool("etcd", "etcd-server"), *options)
    etcd.start()
    put = [tool("etcdctl", "etcd-client"), f"--endpoints={url}", "put", "/vips/web", json.dumps(definition(site))]
    site.wait_until(lambda: not subprocess.call(site.namespaces.command_inside(REGISTRY, put)), "etcd has the VIP")
    site.start_servers()
    site.start_daemons(dict.fromkeys(HOSTS, f"etcd:{url}/vips"))
    restart(site, etcd, *HOSTS)
    site.expect_both_servers()


def test_restarts_of_a_mesos_master_and_its_agents(site: Site, tmp_path: Path) -> None:
    """One daemon reads its agent, and the other the master."""
    require_mesos()
    first, second = HOSTS
    with real_cluster(site.namespaces, tmp_path) as mesos:
        mesos.launch(*(Task(name, host, (SERVER_PORT,), f"{VIP}:{PORT}") for host, name in SERVERS.items()))
        options = "?poll=0.5&retry-most=1"
        site.start_daemons({first: f"mesos:{mesos.url(first)}{options}", second: f"mesos:{mesos.url(REGISTRY)}{options}"})
        for host, reader in ((first, first), (REGISTRY, second)):
            with mesos.stopped(host):
                site.wait_for_sources(reader, is_failing=True)
            site.wait_for_sources(reader, is_failing=False)
            site.expect_both_servers()


class Consul(Program):
    """A server on the registry's host, and otherwise a client agent with a service and a script check."""

    def __init__(self, site: Site, host: int, directory: Path) -> None:
        self._file = directory / f"consul{host}.json"
        super().__init__(site, host, CONSUL_PORT, str(consul_server.PROGRAM), "agent", f"-config-file={self._file}")
        self._config = {
            "node_name": f"n{host}",
            "data_dir": str(directory / f"consul{host}"),
            "bind_addr": site.address(host),
            "client_addr": site.address(host),
            "ports": {"dns": -1, "serf_wan": -1},
            "log_level": "warn",
            "disable_update_check": True,
            "disable_coordinates": True,
            "gossip_lan": {"probe_interval": "30s", "probe_timeout": "20s"},  # a stalled agent is not suspected
        }
        if host == REGISTRY:
            self._config |= {"server": True, "bootstrap": True, "performance": {"raft_multiplier": 1}}
            self._file.write_text(json.dumps(self._config))
            return
        self._config |= {
            "retry_join": [site.address(REGISTRY)],
            "retry_interval": "1s",
            "enable_local_script_checks": True,
            "leave_on_terminate": False,
            "service": {"name": "web", "port": SERVER_PORT, "tags": [f"minuteman.vip=tcp://{VIP}:{PORT}"]},
        }
        self.set_check(status="passing")

    def set_check(self, **fields: str) -> None:
        """For the next start. Consul first runs a check at a random time within its interval, and so never in this test."""
        check = {"id": "disk", "name": "disk", "args": ["/bin/echo", "DISK OK"], "interval": "100000h", **fields}
        self._file.write_text(json.dumps(self._config | {"check": check}))

    def has_leader(self) -> bool:
        return bool(self._get("status/leader"))

    def disk_checks(self) -> dict[str, tuple[str, str]]:
        """The status and the notes of each node's check, as the catalog has them."""
        checks = self._get("health/state/any?stale")
        return {check["Node"]: (check["Status"], check["Notes"]) for check in checks if check["CheckID"] == "disk"}

    def _get(self, path: str) -> Any:
        connection = HTTPConnection(self._site.address(self._host), CONSUL_PORT, timeout=PATIENCE_SECONDS)
        with self._site.namespaces.inside(self._host), closing(connection):
            connection.request("GET", f"/v1/{path}")
            return json.load(connection.getresponse())


def test_restarts_of_a_consul_server_and_of_agents_with_script_checks(site: Site, tmp_path: Path) -> None:
    if not consul_server.PROGRAM.exists():
        missing(f"{consul_server.PROGRAM} (tools/fetch_consul.sh fetches it, or says why it cannot)")
    server = Consul(site, REGISTRY, tmp_path)
    agents = {host: Consul(site, host, tmp_path) for host in HOSTS}

    def restart_agent(host: int, expected: str, **check: str) -> None:
        agents[host].set_check(notes="restarted", **check)
        restart(site, agents[host], host)
        site.wait_until(lambda: server.disk_checks().get(f"n{host}") == (expected, "restarted"), f"the check is {expected}")

    for consul in (server, *agents.values()):
        consul.start()
    site.start_servers()
    site.start_daemons({host: f"consul:{agent.url}" for host, agent in agents.items()})

    server.stop()
    site.expect_no_failure()
    server.start()
    site.wait_until(server.has_leader, "the server is the leader again")
    restart_agent(HOSTS[0], "passing", status="passing")  # as the guide advises
    site.expect_both_servers()

    for host in HOSTS:
        restart_agent(host, "critical")
    for host in HOSTS:
        site.wait_until(lambda host=host: "held back" in site.cluster.log(host) or site.has_failed(), "the loss is judged")
    site.expect_no_failure()
