"""The product's main job with its default timeouts, for the guests of `make test-other-kernels`.

Starting Python takes an emulated processor many seconds, so the tests share a daemon, and each test has VIPs of its own.
"""

import contextlib
import re
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

import pytest

from benchmarks.busy_host import busy
from pyminuteman import Destination, Service
from pyminuteman.membership import Key, save_key_file
from pyminuteman.testing.network_namespace import fresh_network_namespace
from tests.support.balanced_host import CONTAINER, FIRST, HOST, OUTSIDE, REFUSED, SECOND, SIZE, VIPS
from tests.support.busy_host import BOTH, ENTRIES, check_conntrack_listing, check_drain, check_failover, two_backends
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.documents import blocks
from tests.support.host_with_ports import HostWithPorts
from tests.support.ipvs import ipvsadm_parity as parity
from tests.support.kernel import ipvsadm
from tests.support.waiting import PATIENCE_SECONDS, until

pytestmark = pytest.mark.kernel

PEER, EMBEDDED = SIZE, SIZE + 1
"""The host of the second daemon, and that of a program which embeds a node."""
CLIENTS = (HOST, CONTAINER, OUTSIDE) * 2
SYN_TIMER_SECONDS = 1.0
"""A connection that took less was retried by the node, and not by its client."""
SETTLING_SECONDS = 3.0
"""For the first checks and heartbeats. The guest's clock counts instructions, so a slow machine needs no more."""
versions = pytest.mark.parametrize("version", VIPS, ids="ipv{}".format)


@pytest.fixture(scope="module")
def key_file(tmp_path_factory):
    path = tmp_path_factory.mktemp("key") / "cluster.key"
    save_key_file(path, [Key.generate()])
    return path


def configure(cluster, node, key_file):
    """Undo DaemonCluster's departures from the defaults, and name only a contact that runs. Doctor reads the file too."""
    path = cluster.directory(node) / "config.toml"
    text = path.read_text().replace("realtime = false", "")
    text = text.replace("insecure = true", f'key_file = "{key_file}"')
    path.write_text(re.sub("contacts = .*", f'contacts = ["{cluster.address(HOST)}"]', text))


@pytest.fixture(scope="module")
def host(tmp_path_factory, key_file):
    settings = {"ipvs.managed": "11.0.0.0/8,fd01::/16", "host.drain_ports": "true"}
    with (
        DaemonCluster(EMBEDDED + 1, tmp_path_factory.mktemp("nodes"), settings=settings, ipv6=True) as cluster,
        contextlib.ExitStack() as stack,
    ):
        for node in HOST, PEER:
            configure(cluster, node, key_file)
        host = HostWithPorts(cluster, stack)
        cluster.start([HOST])
        two_backends(host)
        yield host
        for node in HOST, PEER:
            assert "Traceback" not in cluster.log(node)


@pytest.fixture
def stack():
    with contextlib.ExitStack() as entered:
        yield entered


def readme_example(call, first="10.0.0.5", second="10.0.0.6"):
    """The example that has this call, with other addresses for its two hosts."""
    for _, language, _, lines in blocks(Path("README.md")):
        code = "\n".join(lines)
        if language == "python" and call in code:
            return code.replace("10.0.0.5", first).replace("10.0.0.6", second)
    pytest.fail(f"the README has no example with {call}")


def start_python(host, stack, node, code, log):
    command = [sys.executable, "-u", "-W", "error", "-c", code]
    with log.open("w") as output:
        program = host.cluster.namespaces.start(node, command, stdin=subprocess.PIPE, stdout=output, text=True)
    stack.enter_context(program)
    stack.callback(program.kill)
    return program


def wait_for_retries(host, version, port):
    host.wait(lambda: host.retries((VIPS[version], port)))


class TestTable:
    @pytest.fixture(autouse=True)
    def _empty_table(self):
        fresh_network_namespace()

    def test_every_feature_agrees_with_ipvsadm(self):
        with parity.table_with(parity.everything_ipvsadm_has()) as table:
            assert table.export() == ipvsadm("-Sn")
        parity.check_both_ways(parity.sayable(parity.everything_ipvsadm_has()))

    def test_a_table_that_needs_many_datagrams_agrees_with_ipvsadm(self):
        rows = [Destination("10.1.0.1", port) for port in range(1, 1001)]
        desired = {Service.tcp("10.0.0.1", port): rows[:1] for port in range(1, 1000)}
        desired[Service.tcp("10.0.0.2", 80)] = rows
        with parity.table_with(desired) as table:
            assert table.export() == ipvsadm("-Sn")
            assert not table.plan(desired)

    def test_the_readme_example_writes_its_backends(self):
        exec(readme_example("IPVSTable("), {})  # noqa: S102 - our own example
        assert ipvsadm("-Sn").count("\n-a") == 2


class TestLibrary:
    def test_the_readme_node_passes_over_a_killed_backend(self, host, stack, tmp_path):
        first, _ = (host.serve(node, 4, 8080) for node in (FIRST, SECOND))
        code = readme_example("open_node(", host.address(FIRST, 4), host.address(SECOND, 4))
        program = start_python(host, stack, EMBEDDED, f"{code}\n    input()", tmp_path / "log")
        vip = "198.18.0.1", 80
        host.wait(lambda: host.answers(vip, EMBEDDED) == set(BOTH))
        time.sleep(SETTLING_SECONDS)
        first.close()
        assert host.answers(vip, EMBEDDED) == {BOTH[1]}
        program.communicate("\n", timeout=PATIENCE_SECONDS)
        assert program.returncode == 0

    def test_the_readme_member_notices_a_killed_one(self, host, stack, key_file, tmp_path):
        programs = []
        for node, contact in (PEER, EMBEDDED), (EMBEDDED, PEER):
            code = readme_example("open_membership(", host.address(node, 4), host.address(contact, 4))
            code = code.replace("web1", f"web{node}")
            code = code.replace("/etc/app/cluster.key", str(key_file))
            code = code.replace("/var/lib/app/member", str(tmp_path / f"state{node}"))
            programs.append(start_python(host, stack, node, code, tmp_path / f"log{node}"))
        output = (tmp_path / f"log{PEER}").read_text
        until(lambda: f"web{EMBEDDED}" in output(), output)
        time.sleep(SETTLING_SECONDS)
        assert "MemberUnheard" not in output()
        programs[1].kill()
        until(lambda: "MemberUnheard" in output(), output)  # one of two members cannot tell which of them has failed


class TestDaemon:
    def test_doctor_finds_no_fault(self, host):
        done = host.minuteman("doctor", "--config", str(host.cluster.directory(HOST) / "config.toml"))
        assert done.returncode == 0, done.stdout + done.stderr

    @versions
    def test_a_datagram_is_answered(self, host, stack, version):
        port = host.new_port()
        server, client = (stack.enter_context(host.socket(node, version, socket.SOCK_DGRAM)) for node in (FIRST, HOST))
        server.bind(("", port))
        host.claim(version, port, (FIRST,), protocol="udp")
        two_backends(host, version)  # once a later VIP works, this one does too
        client.connect((VIPS[version], port))
        client.send(b"echo")
        server.sendto(*server.recvfrom(99))
        assert client.recv(99) == b"echo"

    @versions
    def test_a_killed_backend_delays_no_connection_and_returns(self, host, version):
        port, first = two_backends(host, version)
        wait_for_retries(host, version, port)
        first.close()
        began = time.perf_counter()
        assert set(host.who(version, port, CLIENTS)) == {BOTH[1]}
        assert time.perf_counter() - began < SYN_TIMER_SECONDS
        host.serve(FIRST, version, port)
        host.wait(lambda: host.who(version, port) == BOTH)

    def test_a_silent_backend_loses_no_connection_and_returns(self, host):
        port, _ = two_backends(host)
        wait_for_retries(host, 4, port)
        host.cluster.namespaces.take_down([FIRST])
        answers = host.who(4, port, CLIENTS)
        host.cluster.namespaces.bring_up([FIRST])
        assert set(answers) == {BOTH[1]}
        host.wait(lambda: host.who(4, port) == BOTH)

    def test_a_hosts_port_serves_until_the_node_is_drained(self, host):
        port, _ = two_backends(host)
        endpoint = host.open(f"tcp://{VIPS[4]}:{port}")
        host.wait(lambda: host.answers(endpoint) == set(BOTH))
        host.cluster.post(HOST, "/v1/drain", {"node": f"n{HOST}"})
        host.wait(lambda: host.answers(endpoint) == {REFUSED})
        host.cluster.post(HOST, "/v1/undrain", {"node": f"n{HOST}"})

    def test_a_saved_ruleset_loads_and_a_flushed_one_returns(self, host, tmp_path):
        port, _ = two_backends(host)
        saved = tmp_path / "ruleset"
        saved.write_text("flush ruleset\n" + host.run(HOST, "nft", "list", "ruleset"))
        host.run(HOST, "nft", "--file", str(saved))
        host.run(HOST, "nft", "flush", "ruleset")
        wait_for_retries(host, 4, port)
        host.wait(lambda: host.who(4, port, (OUTSIDE, OUTSIDE)) == BOTH)


@pytest.fixture(scope="module")
def full_tables(host):
    with busy(host.cluster, HOST, ENTRIES):
        yield


@pytest.mark.usefixtures("full_tables")
class TestBusyHost:
    @versions
    def test_a_failover_resets_the_old_backends_clients_and_no_others(self, host, stack, version):
        check_failover(host, stack, version)

    @pytest.mark.parametrize("nodes", [(FIRST,), (FIRST, SECOND)], ids=["one", "two"])
    def test_conntrack_lists_the_connections_of_backends(self, host, stack, nodes):
        """The daemon falls back on the list of IPVS, which could hide a filter that this kernel misreads."""
        check_conntrack_listing(host, stack, nodes)

    def test_a_drain_waits_for_a_client_but_not_for_checks(self, host, stack):
        check_drain(host, stack, 4)


def test_a_second_daemon_learns_a_vip_which_outlasts_it(host):
    """This test comes last, because every later drain would wait for the report of the stopped daemon."""
    port, _ = two_backends(host)
    host.cluster.start([PEER])
    host.wait(lambda: host.who(4, port, (PEER, PEER)) == BOTH)
    host.cluster.signal(PEER, signal.SIGTERM)
    assert host.cluster.wait_ended(PEER) == 0
    assert host.who(4, port, (PEER, PEER)) == BOTH
