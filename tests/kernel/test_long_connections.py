"""A connection that we cut ends at both ends, and no other one is touched."""

import os
import resource
import socket
import subprocess
import sys
import time
from contextlib import ExitStack

import pytest

from pyminuteman.addresses import format_endpoint
from pyminuteman.api.client import DaemonClient
from tests.support.balanced_host import CONTAINER, FAMILIES, FIRST, HOST, OUTSIDE, SECOND, SIZE, VIPS, BalancedHost
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.patience import PATIENT_DAEMONS
from tests.support.waiting import PATIENCE_SECONDS, until

pytestmark = pytest.mark.kernel(timeout=600)

PORT = 8000
SETTINGS = PATIENT_DAEMONS | {"ipvs.managed": "11.0.0.0/8,fd01::/16"}
ENGINES = pytest.mark.parametrize("engine", ["auto", "iptables"])
ESTABLISHED = 1


def is_open(one):
    """It sends and reads nothing, as an idle end does."""
    return one.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)[0] == ESTABLISHED


def works(client, served):
    client.sendall(b"?")
    return served.recv(1) == b"?"


class Site:
    """VIPs whose servers are plain listeners, so that the test holds both ends of each connection."""

    def __init__(self, stack, directory, engine):
        self.stack = stack
        self.cluster = stack.enter_context(
            DaemonCluster(SIZE, directory, settings=SETTINGS | {"host.masquerade": engine}, ipv6=True)
        )
        self.host = BalancedHost(self.cluster, stack)
        self.listeners, self._document = {}, ""

    def add(self, version, port, node, address):
        with self.cluster.namespaces.inside(node):
            if address not in self.listeners:
                listener = socket.create_server((address, PORT), family=FAMILIES[version])
                listener.settimeout(PATIENCE_SECONDS)
                self.listeners[address] = self.stack.enter_context(listener)
        vip = VIPS[version] if version == 4 else f"[{VIPS[version]}]"
        self._document += f'[[vip]]\nlisten = "tcp://{vip}:{port}"\nbackend = [{{ address = "{address}", port = {PORT} }}]\n'
        # If the daemon stalls in a check, or in the probe after a refused connection, the server accepts that connection.
        self._document += 'check = ""\nsecond_chance = false\n'

    def start(self, *nodes):
        self.cluster.say(HOST, self._document)
        self.cluster.start(nodes)
        for node in nodes:
            self.cluster.wait_until(lambda node=node: self._is_ready(node, len(nodes)), "the VIPs work", 120)

    def _is_ready(self, node, members):
        in_use = sum(vip["counts"]["in"] for vip in self.cluster.ask(node, "/v1/backends")["vips"])
        if in_use < self._document.count("[[vip]]") or len(self.cluster.ask(node, "/v1/members")["members"]) < members:
            return False
        return f"{VIPS[4]}/" in self.host.run(node, "ip", "address")

    def connect(self, node, version, port, address, own_port=0):
        client = self.stack.enter_context(self.host.socket(node, version))
        if own_port:
            client.bind(("", own_port))
        client.connect((VIPS[version], port))
        served = self.stack.enter_context(self.listeners[address].accept()[0])
        served.settimeout(PATIENCE_SECONDS)
        return client, served

    def minuteman(self, *words):
        command = [
            sys.executable,
            "-m",
            "pyminuteman",
            words[0],
            words[1],
            "--socket",
            str(self.cluster.socket(HOST)),
            *words[2:],
        ]
        return subprocess.run(command, capture_output=True, text=True, check=False, timeout=300, stdin=subprocess.DEVNULL)

    def assert_nothing_new(self):
        for listener in self.listeners.values():
            listener.setblocking(False)
            with pytest.raises(BlockingIOError):
                listener.accept()


@pytest.fixture
def stack():
    with ExitStack() as entered:
        yield entered


@ENGINES
def test_servers_elsewhere_on_this_host_and_in_its_container_are_reset(tmp_path, stack, engine):
    site, places = Site(stack, tmp_path, engine), []
    for version, in_container in (4, "172.17.0.2"), (6, "fd17::2"):
        servers = {FIRST: site.host.address(FIRST, version), HOST: site.host.address(HOST, version), CONTAINER: in_container}
        for node, address in servers.items():
            places.append((version, 100 + node, address))
            for port in 100 + node, 200 + node:
                site.add(version, port, node, address)
    site.start(HOST)
    cut, kept, own_ports = [], [], iter(range(20_000, 21_000))
    for version, port, address in places:
        for node in HOST, OUTSIDE:
            cut.append(site.connect(node, version, port, address))
            kept.append(site.connect(node, version, port + 100, address))
        # Masquerading must change the port of the later one of two such clients.
        for first, second in (kept, cut), (cut, kept):
            own_port = next(own_ports)
            for pairs, node in (first, HOST), (second, OUTSIDE):
                pairs.append(site.connect(node, version, port + (100 if pairs is kept else 0), address, own_port))
    assert any(client.getsockname()[1] != served.getpeername()[1] for client, served in cut)

    with DaemonClient(site.cluster.socket(HOST)) as client:
        for version, port, address in places:
            vip, backend = (f"[{host}]" if version == 6 else host for host in (VIPS[version], address))
            named = {"backend": f"{backend}:{PORT}", "vip": f"tcp://{vip}:{port}"}
            client.drain(**named)
            client.wait_drained(**named, timeout_seconds=0.1, cut=True)
    until(lambda: not any(is_open(end) for pair in cut for end in pair), "both ends are reset")
    assert all(works(*pair) for pair in kept)
    assert sum(drain["cut"] for drain in site.cluster.ask(HOST, "/v1/drains")["drains"]) == len(cut)
    site.assert_nothing_new()
    time.sleep(6)  # what is missed is logged after the last round
    assert "got no reset" not in site.cluster.log(HOST)


@ENGINES
def test_a_cut_of_two_hosts_leaves_none_at_the_drained_server_and_breaks_no_other(tmp_path, stack, engine):
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (limits[1], limits[1]))
    stack.callback(resource.setrlimit, resource.RLIMIT_NOFILE, limits)
    site = Site(stack, tmp_path, engine)
    drained, other = (site.host.address(node, 4) for node in (FIRST, SECOND))
    site.add(4, 80, FIRST, drained)
    site.add(4, 81, SECOND, other)
    site.start(HOST, FIRST)  # one of them has the drained server itself
    cut = [site.connect(node, 4, 80, drained) for node in (HOST, FIRST) for _ in range(250)]
    kept = [site.connect(node, 4, 81, other) for node in (HOST, FIRST) for _ in range(250)]
    drain = "drain", "backend", f"{drained}:{PORT}", "--yes", "--wait", "1s"

    assert site.minuteman(*drain).returncode == 5
    assert all(is_open(end) for pair in cut for end in pair)

    done = site.minuteman(*drain, "--cut")
    assert done.returncode == os.EX_OK, done.stderr
    assert "500 TCP connections were cut" in done.stderr
    until(lambda: not any(is_open(end) for pair in cut for end in pair), "both ends are reset")
    assert all(works(*pair) for pair in kept)
    # Linux may report the refusal and still repeat the SYN a second later, which the undrained server would accept.
    with site.host.socket(HOST, 4) as refused, pytest.raises(ConnectionRefusedError):
        refused.connect((VIPS[4], 80))

    assert site.minuteman("undrain", "backend", f"{drained}:{PORT}").returncode == os.EX_OK
    again = site.connect(HOST, 4, 80, drained)
    assert site.minuteman(*drain).returncode == 5  # the next drain does not cut
    assert works(*again)
    site.assert_nothing_new()


@pytest.mark.parametrize(("node", "version"), [(HOST, 4), (OUTSIDE, 6)])
def test_a_drain_waits_for_a_client_that_has_connected_again_from_the_same_port(tmp_path, stack, node, version):
    site = Site(stack, tmp_path, "auto")
    address = site.host.address(FIRST, version)
    backend = format_endpoint(address, PORT)
    site.add(4, 81, SECOND, site.host.address(SECOND, 4))  # `start` waits for the address of IPv4
    site.add(version, 80, FIRST, address)
    site.start(HOST)
    cut = site.connect(node, version, 80, address, own_port=20_000)
    with DaemonClient(site.cluster.socket(HOST)) as client:
        client.drain(backend=backend)
        client.wait_drained(backend=backend, timeout_seconds=0.1, cut=True)
        until(lambda: not any(map(is_open, cut)), "both ends are reset")
        cut[0].close()
        client.undrain(backend=backend)
    until(lambda: backend in site.host.run(HOST, "ipvsadm", "-Ln"), "the backend is back")
    again = site.connect(node, version, 80, address, own_port=20_000)
    time.sleep(4)  # the other rounds of knocks
    assert site.minuteman("drain", "backend", backend, "--yes", "--wait", "2s").returncode == 5
    assert works(*again)
