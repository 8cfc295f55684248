"""The page on Nomad, with a real server, two real clients and two daemons. No request may fail."""

import socket
import subprocess
import sys
import threading
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import pytest

from pyminuteman.vips.resolution import Reason
from tests.support.cgroups import cgroups
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.nomad.real import agent_on, as_root, client_role, require_nomad, running, server_role, sleeping_job
from tests.support.patience import PATIENT_DAEMONS
from tests.support.servers.docker_engine import open_dockerd, why_no_dockerd
from tests.support.tools import needs, tool
from tests.support.waiting import PATIENCE_SECONDS, until

pytestmark = [pytest.mark.servers, pytest.mark.kernel(timeout=900)]

PAGE = (Path(__file__).parents[2] / "docs/sources/nomad.md").read_text()
SERVER, HOSTS = 0, (1, 2)
WEB, CANARY = "web.default.nomad", "web-canary.default.nomad"
# It is not ready at first, and its signal ends it at once.
PROGRAM = """
import os, socket, sys, time
listener = socket.create_server(("", int(os.environ["NOMAD_PORT_http"])))
ready_at = time.monotonic() + 2
while True:
    with listener.accept()[0] as connection:
        try:
            connection.recv(999)
            status = 200 if time.monotonic() > ready_at else 503
            connection.sendall(f"HTTP/1.0 {status} -\\r\\n\\r\\n{sys.argv[1]}".encode())
        except OSError:
            pass
"""


def block(language):
    return PAGE.partition(f"```{language}\n")[2].partition("```")[0]


class Site:
    def __init__(self, directory, stack, *, has_bridge=False):
        require_nomad()
        settings = PATIENT_DAEMONS | {"ipvs.managed": "198.18.0.0/15", "names.ipv4_range": "198.19.0.1-198.19.255.255"}
        self.cluster = cluster = stack.enter_context(DaemonCluster(1 + len(HOSTS), directory, settings=settings))
        self.server = agent_on(cluster.namespaces, SERVER, directory, server_role())
        role = client_role(self.server.address, has_bridge=has_bridge)
        self.clients = [agent_on(cluster.namespaces, host, directory, role) for host in HOSTS]
        self.answers = {host: Counter() for host in HOSTS}
        self._stack, self._version = stack, -1
        self._program = directory / "web.py"
        self._program.write_text(PROGRAM)
        for host in HOSTS:
            with (cluster.directory(host) / "config.toml").open("a") as config:
                config.write(block("toml").replace("10.0.0.0/24", "10.61.0.0/16"))

    def start(self):
        self._stack.enter_context(running(self.server, *self.clients))
        self.cluster.start(HOSTS)
        self.server.wait_for_clients(len(HOSTS))

    def run(self, edit=lambda _group: None):
        self._version += 1
        job = self.server.ask("POST", "jobs/parse", {"JobHCL": block("hcl")})
        job["Spreads"] = [{"Attribute": "${node.unique.name}", "Weight": 100}]
        (group,) = job["TaskGroups"]
        group["Tasks"][0]["Config"] = {"command": sys.executable, "args": ["-S", str(self._program), f"v{self._version}"]}
        group["Tasks"][0]["LogConfig"] = {"Disabled": True}  # each log has a process, and a guest has little memory
        edit(group)
        self.server.ask("POST", "jobs", {"Job": job})

    def wait_for_deployment(self, holds=lambda deployment: deployment["Status"] == "successful"):
        self.server.wait_for("job/web/deployment", lambda last: last and last["JobVersion"] == self._version and holds(last))

    def registered(self):
        return {f"{row['Address']}:{row['Port']}" for row in self.server.ask("GET", "service/web")}

    def vip(self, host, name):
        return next((vip for vip in self.cluster.ask(host, "/v1/backends")["vips"] if vip["name"] == name), {"backends": []})

    def in_use(self, host, name=WEB):
        return {f"{row['address']}:{row['port']}" for row in self.vip(host, name)["backends"] if row["state"] == "in"}

    def wait_until_served(self):
        for host in HOSTS:
            self.cluster.wait_until(lambda host=host: self.in_use(host) == self.registered(), f"n{host} uses all instances")

    def address_of(self, host, name):
        return self.vip(host, name)["addresses"][0]

    def get(self, host, address):
        try:
            with self.cluster.namespaces.inside(host), socket.create_connection((address, 80), PATIENCE_SECONDS) as client:
                client.sendall(b"GET / HTTP/1.0\r\n\r\n")
                answer = client.recv(999).decode()
        except OSError as error:
            return repr(error)
        return answer.removeprefix("HTTP/1.0 200 -\r\n\r\n")

    def start_clients(self):
        def keep_asking(host, address):
            while not is_over.wait(0.1):
                self.answers[host][self.get(host, address)] += 1

        is_over = threading.Event()
        for host in HOSTS:
            address = self.address_of(host, WEB)
            # The API lists a new VIP a moment before the host has its address.
            until(lambda: self.get(host, address) == "v0")  # noqa: B023 - called at once
            thread = threading.Thread(target=keep_asking, args=(host, address))
            thread.start()
            self._stack.callback(thread.join)
        self._stack.callback(is_over.set)

    def expect(self, *versions):
        """Wait for some more answers, and check all so far."""
        for host, answers in self.answers.items():
            enough = answers.total() + 20
            until(lambda: answers.total() >= enough)  # noqa: B023 - called at once
            assert answers.keys() == set(versions), f"{answers}\n{self.cluster.log(host)}"
            assert self.cluster.ask(host, "/v1/status")["state"] != "held"

    def wait_for_sources(self, *hosts, is_failing):
        def has_noticed(host):
            (source,) = (source for source in self.cluster.ask(host, "/v1/status")["sources"] if source["name"] == "nomad")
            return (source["state"] == "failing") == is_failing

        for host in hosts:
            self.cluster.wait_until(lambda host=host: has_noticed(host), f"n{host}'s source fails: {is_failing}", 120)


def test_no_request_fails_in_an_update_a_canary_a_drain_or_a_restart_of_nomad(tmp_path):
    with ExitStack() as stack:
        site = Site(tmp_path, stack)
        site.start()
        site.run()
        site.wait_for_deployment()
        site.wait_until_served()
        site.start_clients()

        site.run()
        site.wait_for_deployment()
        site.expect("v0", "v1")

        site.run(lambda group: group["Update"].update(Canary=1))
        site.wait_for_deployment(lambda deployment: deployment["TaskGroups"]["web"]["HealthyAllocs"])
        for host in HOSTS:
            until(lambda host=host: site.in_use(host, CANARY) and site.get(host, site.address_of(host, CANARY)) == "v2")
        site.expect("v0", "v1")
        deployment = site.server.ask("GET", "job/web/deployment")["ID"]
        site.server.ask("POST", f"deployment/promote/{deployment}", {"DeploymentID": deployment, "All": True})
        site.wait_for_deployment()
        site.expect("v0", "v1", "v2")

        last = site.server.ask("GET", "service/web")[0]
        site.server.ask("POST", f"node/{last['NodeID']}/drain", {"DrainSpec": {"Deadline": 600 * 10**9}})
        site.server.wait_for(f"node/{last['NodeID']}", lambda node: not node["DrainStrategy"])
        site.server.wait_for("service/web", lambda rows: [row["NodeID"] != last["NodeID"] for row in rows] == [True, True])
        site.wait_until_served()
        site.expect("v0", "v1", "v2")

        for agent, readers in (site.server, HOSTS), (site.clients[0], HOSTS[:1]), (site.clients[1], HOSTS[1:]):
            agent.kill()
            site.wait_for_sources(*readers, is_failing=True)
            agent.start()
            site.wait_for_sources(*readers, is_failing=False)
        site.expect("v0", "v1", "v2")


def test_both_hosts_reach_the_only_instance_in_bridge_mode(tmp_path):
    def on_the_bridge(group):
        group["Count"] = 1
        group["Networks"][0]["Mode"] = "bridge"
        group["Networks"][0]["DynamicPorts"][0]["To"] = 8080

    for name in ("iptables", "ip6tables"):
        (tmp_path / name).symlink_to(tool(f"{name}-legacy", "iptables"))
    modules = "xt_comment", "xt_multiport", "xt_addrtype", "xt_mark", "xt_MASQUERADE", "xt_conntrack", "xt_nat"
    subprocess.run(["modprobe", "-a", *modules], check=False)
    with ExitStack() as stack:
        site = Site(tmp_path, stack, has_bridge=True)
        for client in site.clients:
            client.prefix = as_root(tmp_path, has_cgroups=True)
        site.start()
        site.run(on_the_bridge)
        site.wait_for_deployment()
        site.wait_until_served()
        for host in HOSTS:
            assert {site.get(host, site.address_of(host, WEB)) for _ in range(5)} == {"v0"}


def in_docker(name, address_mode):
    job = sleeping_job(name, [])
    (group,) = job["Job"]["TaskGroups"]
    group["Networks"][0]["DynamicPorts"][0]["To"] = 80
    group["RestartPolicy"] = {"Attempts": 99, "Delay": 10**9}
    script = f"echo -n {name} >/www/index.html; exec httpd -f -p 80 -h /www"
    service = {"Provider": "nomad", "Name": name, "PortLabel": "http", "AddressMode": address_mode}
    group["Tasks"][0] |= {
        "Driver": "docker",
        "Config": {"image": "web:1", "command": "/bin/sh", "args": ["-c", script], "ports": ["http"]},
        "Services": [service | {"Tags": [f"minuteman.vip=tcp://{name}:80"]}],
    }
    return job


@needs(why_no_dockerd())
def test_a_host_reaches_its_own_containers_or_says_why_not(tmp_path):
    def answer(host, name):
        addresses = site.vip(host, f"{name}.default.nomad").get("addresses")
        return site.get(host, addresses[0]).rpartition("\n")[2] if addresses else ""

    def problems():
        return "\n".join(row["text"] for row in site.cluster.ask(own, "/v1/status")["problems"])

    own, other = HOSTS
    with ExitStack() as stack:
        stack.enter_context(cgroups())
        site = Site(tmp_path, stack)
        engine = stack.enter_context(open_dockerd(site.cluster.netns(own)))
        engine.docker("tag", "web", "web:1")  # Nomad would pull the tag latest
        client = site.clients[0]
        client.prefix = engine.inside
        client.configure("client", **client_role(site.server.address, driver="docker")["client"])
        site.start()
        for name, address_mode in ("mapped", "host"), ("inner", "driver"):
            site.server.ask("POST", "jobs", in_docker(name, address_mode))

        for has_proxy in (True, False, True):
            if has_proxy != engine.settings.get("userland-proxy", True):
                client.kill()
                engine.remove_all()
                engine.end()
                engine.settings["userland-proxy"] = has_proxy
                engine.launch()
                client.start()
            for host, name in (other, "mapped"), (other, "inner"), (own, "inner"):
                site.cluster.wait_until(lambda host=host, name=name: answer(host, name) == name, f"n{host} gets {name}", 180)
            if has_proxy:
                until(lambda: answer(own, "mapped") == "mapped", problems)
            else:
                until(lambda: Reason.NO_DOCKER_PROXY in problems(), problems)
                assert "Refused" in answer(own, "mapped")
