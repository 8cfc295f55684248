"""A client that only waits gets a reset when its backend is removed, for whatever reason."""

import contextlib
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from pyminuteman.addresses import format_endpoint
from pyminuteman.api.client import DaemonClient
from pyminuteman.controller.backends.evidence.probe_records import DEAD_SECONDS
from pyminuteman.host.kernel_calls.conntrack import find_flows
from pyminuteman.host.sysctls import write_sysctl
from tests.support.balanced_host import CONTAINER, FIRST, HOST, OUTSIDE, SECOND, SIZE, VIPS, BalancedHost
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.forwarding import MASQUERADE, ROUTE, prepare_real_server
from tests.support.patience import PATIENT_DAEMONS
from tests.support.waiting import PATIENCE_SECONDS, until

pytestmark = pytest.mark.kernel

PORT, TCP_REPAIR = 8000, 19
SETTINGS = {"ipvs.managed": "11.0.0.0/8,fd01::/16", "ipvs.max_loss_percent": "100"}


class Site:
    """VIPs in both IP versions, and their clients on the balancing host, in its container and outside."""

    def __init__(
        self, directory: Path, stack: contextlib.ExitStack, settings: dict[str, str], forward: str = MASQUERADE
    ) -> None:
        self.cluster = stack.enter_context(DaemonCluster(SIZE, directory, settings=SETTINGS | settings, ipv6=True))
        self.host, self._stack = BalancedHost(self.cluster, stack), stack
        self.places = [(node, version) for node in (HOST, CONTAINER, OUTSIDE) for version in VIPS]
        self._forward = forward
        for node in (FIRST, SECOND):
            if forward == ROUTE:
                with self.cluster.namespaces.inside(node):
                    prepare_real_server(forward, VIPS.values())
            for version, vip in VIPS.items():
                self.host.serve(node, version, PORT, vip if forward == ROUTE else "")
        if forward == ROUTE:  # the servers answer the client directly
            self.places = [(OUTSIDE, version) for version in VIPS]

    def describe(self, *nodes: int) -> None:
        """Give the VIPs a backend on each of these nodes."""
        document = ""
        for version in sorted({version for _, version in self.places}):
            vip = VIPS[version] if version == 4 else f"[{VIPS[version]}]"
            document += f'[[vip]]\nlisten = "tcp://{vip}:{PORT}"\nscheduler = "rr"\nforward = "{self._forward}"\n'
            for node in nodes:
                document += f'[[vip.backend]]\naddress = "{self.host.address(node, version)}"\nport = {PORT}\n'
        self.cluster.say(HOST, document)

    def wait_for_cut(self, node: int) -> None:
        """Return as soon as the kernel has no backend on this node. The first resets follow 50 ms later."""
        addresses = {self.host.address(node, version) for version in VIPS}
        with self.cluster.table(HOST) as table:
            for _ in range(int(PATIENCE_SECONDS / 0.005)):
                if not any(row.address in addresses for rows in table.statistics().values() for row in rows.destinations):
                    return
                time.sleep(0.005)
        pytest.fail("the backend stays")

    def connect(self) -> tuple[list[socket.socket], list[socket.socket]]:
        """Connect from every place to both backends. Return the clients of the first, and those of the second."""
        clients: dict[str, list[socket.socket]] = {f"n{FIRST}": [], f"n{SECOND}": []}
        until(
            lambda: all(self.host.who(version, PORT, (node, node)) == [*clients] for node, version in self.places),
            "all are served",
            120,
        )
        for node, version in self.places:
            for _ in range(2):
                client = self._stack.enter_context(self.host.socket(node, version))
                client.settimeout(PATIENCE_SECONDS)
                client.connect((VIPS[version], PORT))
                client.sendall(b"who")
                clients[client.recv(99).decode()].append(client)
        first, second = clients.values()
        assert len(first) == len(second)
        return first, second


@pytest.fixture
def stack() -> Iterator[contextlib.ExitStack]:
    with contextlib.ExitStack() as entered:
        yield entered


def expect_resets(clients: list[socket.socket]) -> None:
    for client in clients:
        with pytest.raises(ConnectionResetError):
            client.recv(99)


def expect_answers(clients: list[socket.socket]) -> None:
    for client in clients:
        client.sendall(b"who")
        assert client.recv(99)


def test_the_clients_of_a_dead_host_are_reset(tmp_path: Path, stack: contextlib.ExitStack) -> None:
    site = Site(tmp_path, stack, {})
    site.places = [place for place in site.places if place[1] == 4]  # the members are known by these addresses
    site.describe(FIRST, SECOND)
    site.cluster.start([HOST, FIRST])
    site.cluster.wait_until(
        lambda: (
            [row["node"] for vip in site.cluster.ask(HOST, "/v1/backends")["vips"] for row in vip["backends"]][:1]
            == [f"n{FIRST}"]
        ),
        "the first backend is known to run on a member",
    )
    first, second = site.connect()
    site.cluster.panic([FIRST])
    expect_resets(first)
    expect_answers(second)


@pytest.mark.parametrize(
    ("version", "is_static"),
    [(4, False), (6, False), (4, True)],
)
def test_one_of_two_hosts_cuts_nothing_without_its_link_and_resets_when_the_other_dies(
    tmp_path: Path, stack: contextlib.ExitStack, version: int, is_static: bool
) -> None:
    site = Site(tmp_path, stack, {})
    host, spaces = site.host, site.cluster.namespaces
    gateway = host.address(SECOND, 4) if version == 4 else "fe80::99"
    if version == 6:
        host.run(SECOND, "ip", "address", "add", f"{gateway}/64", "dev", "eth0", "nodad")
    host.run(HOST, "ip", "route", "add", "default", "via", gateway, "dev", "eth0")
    if not is_static:
        host.run(HOST, "ip", "neighbour", "flush", "to", gateway, "nud", "permanent")
        stack.enter_context(host.firewall(SECOND, version, "INPUT -j DROP" if version == 4 else "INPUT -p tcp -j DROP"))
    site.places = [place for place in site.places if place[1] == 4]  # the members are known by these addresses
    host.claim(4, PORT, (FIRST,), 'when_all_fail = "refuse"')  # by default, a VIP keeps its last backend
    site.cluster.start([HOST, FIRST])
    until(lambda: all(host.who(place, PORT, (node,)) == [f"n{FIRST}"] for node, place in site.places), "all are served", 120)
    site.cluster.wait_until(lambda: f"n{FIRST}" in str(site.cluster.ask(HOST, "/v1/backends")), "the nodes have met")
    clients = []
    for node, server in site.places:
        clients.append(stack.enter_context(host.socket(node, server)))
        clients[-1].settimeout(PATIENCE_SECONDS)
        clients[-1].connect((VIPS[server], PORT))
    expect_answers(clients)

    if not is_static:  # an entry that looks fresh must not pass for an answer
        mac = host.run(SECOND, "ip", "-brief", "link", "show", "eth0").split()[2]
        host.run(HOST, "ip", "neighbour", "replace", gateway, "dev", "eth0", "lladdr", mac, "nud", "reachable")
    port = ["bridge", "-n", spaces.hub, "link", "set", "dev", f"n{HOST}", "state"]
    host.run(HOST, *port, "0")  # the carrier stays, and so does that entry
    time.sleep(DEAD_SECONDS + 8)
    host.run(HOST, *port, "3")
    expect_answers(clients)

    site.cluster.panic([FIRST])
    expect_resets(clients)
    with site.cluster.table(HOST) as table:
        until(lambda: not any(counters.destinations for counters in table.statistics().values()), "the table forgets them")
    assert ("PERMANENT" in host.run(HOST, "ip", "neighbour", "show", "to", gateway)) is is_static


def test_a_host_without_a_daemon_loses_its_clients_when_it_dies_and_not_before(
    tmp_path: Path, stack: contextlib.ExitStack
) -> None:
    site = Site(tmp_path, stack, {})
    site.describe(FIRST, SECOND)
    site.cluster.start([HOST])
    first, second = site.connect()

    # To a probe, this is a full queue behind a firewall. The idle connections show nothing, so only an ACK gets an answer.
    with contextlib.ExitStack() as rules:
        for version in VIPS:
            rules.enter_context(site.host.firewall(FIRST, version, "INPUT -p tcp --syn -j DROP"))
        until(lambda: site.cluster.log(HOST).count("takes no new connections") >= len(VIPS), "it is out")
        time.sleep(DEAD_SECONDS + 4)
        expect_answers(first)

        site.cluster.namespaces.take_down([FIRST])
        expect_resets(first)
    expect_answers(second)


def test_a_drained_server_behind_a_silent_firewall_loses_its_clients_when_it_dies_and_not_before(
    tmp_path: Path, stack: contextlib.ExitStack
) -> None:
    site = Site(tmp_path, stack, {})
    site.describe(FIRST, SECOND)
    site.cluster.start([HOST])
    first, second = site.connect()
    with contextlib.ExitStack() as rules, DaemonClient(site.cluster.socket(HOST)) as client:
        for version in VIPS:
            address = site.host.address(FIRST, version)
            site.host.run(HOST, "ip", "neighbour", "flush", "to", address, "nud", "permanent")
            client.drain(backend=format_endpoint(address, PORT))
            rules.enter_context(site.host.firewall(FIRST, version, "INPUT -p tcp -j DROP"))
        time.sleep(DEAD_SECONDS + 10)  # idle connections send nothing, so this is a firewall that passes only those
    expect_answers(first)

    site.cluster.namespaces.take_down([FIRST])
    expect_resets(first)
    expect_answers(second)


def test_clients_are_reset_when_a_drain_times_out(tmp_path: Path, stack: contextlib.ExitStack) -> None:
    site = Site(tmp_path, stack, PATIENT_DAEMONS | {"ipvs.drain_seconds": "1"})
    site.describe(FIRST, SECOND)
    site.cluster.start([HOST])
    first, second = site.connect()
    site.describe(SECOND)
    expect_resets(first)
    expect_answers(second)


def test_a_client_that_is_reset_connects_again_from_the_same_port(tmp_path: Path, stack: contextlib.ExitStack) -> None:
    site = Site(tmp_path, stack, PATIENT_DAEMONS | {"ipvs.drain_seconds": "1"})
    site.describe(FIRST, SECOND)
    site.cluster.start([HOST])
    first, _ = site.connect()
    ports = [client.getsockname() for client in first]
    again = [stack.enter_context(site.host.socket(node, version)) for node, version in site.places]
    site.describe(SECOND)
    for client, successor, port, (_, version) in zip(first, again, ports, site.places, strict=True):
        expect_resets([client])
        client.close()
        successor.bind(port)
        successor.setblocking(False)
        successor.connect_ex((VIPS[version], PORT))
        successor.settimeout(PATIENCE_SECONDS)
    expect_answers(again)
    time.sleep(5 + 12)  # the other rounds of knocks, and then the ten seconds for which IPVS keeps a connection that was reset
    expect_answers(again)


STRICT = """
table inet strict {
    chain input { type filter hook input priority 0; ct state invalid drop; }
    chain loopback { type filter hook output priority 0; oif lo fib daddr type != local drop; }
    chain output { type filter hook output priority 0; meta l4proto tcp ct state != { new, established, related } drop; }
}
"""


@pytest.mark.parametrize("method", [MASQUERADE, ROUTE])
def test_a_client_that_has_missed_its_reset_connects_again_from_the_same_port(
    tmp_path: Path, stack: contextlib.ExitStack, method: str
) -> None:
    site = Site(tmp_path, stack, PATIENT_DAEMONS | {"ipvs.drain_seconds": "0"}, method)
    site.places = [place for place in site.places if place[0] != HOST]
    site.describe(FIRST, SECOND)
    site.cluster.start([HOST])
    first, _ = site.connect()
    for node in {node for node, _ in site.places}:
        site.host.run(
            node, "nft", "table inet deaf { chain input { type filter hook input priority 0; tcp flags == syn drop; }; }"
        )
    site.describe(SECOND)
    until(lambda: "got no reset at the client" in site.cluster.log(HOST), "the rounds are over")
    for client, (node, version) in zip(first, site.places, strict=True):
        port = client.getsockname()
        client.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR, 1)  # it then closes without a word
        client.close()
        with site.host.socket(node, version) as successor:
            successor.bind(port)
            successor.connect((VIPS[version], PORT))
            expect_answers([successor])
            with site.cluster.namespaces.inside(HOST):
                assert not find_flows(successor.family, socket.IPPROTO_TCP, bool, [port[:2]], unanswered=False)


@pytest.mark.parametrize("method", [MASQUERADE, ROUTE])
def test_a_daemon_that_stops_just_after_a_cut_resets_through_a_strict_firewall(
    tmp_path: Path, stack: contextlib.ExitStack, method: str
) -> None:
    site = Site(tmp_path, stack, PATIENT_DAEMONS | {"ipvs.drain_seconds": "0", "ipvs.on_exit": "flush"}, method)
    site.describe(FIRST, SECOND)
    site.cluster.start([HOST])
    first, second = site.connect()
    site.host.run(HOST, "nft", STRICT)
    site.cluster.say(HOST, "# no VIP\n")
    site.wait_for_cut(SECOND)
    site.cluster.signal(HOST, signal.SIGTERM)
    assert site.cluster.wait_ended(HOST) == 0
    expect_resets(first + second)
    for node in (FIRST, SECOND) if method == MASQUERADE else ():
        assert not site.host.run(node, "ss", "--no-header", "--tcp", "state", "established")


@pytest.mark.parametrize("drain_seconds", ["0", "1"])
def test_the_clients_of_a_deleted_vip_are_reset(tmp_path: Path, stack: contextlib.ExitStack, drain_seconds: str) -> None:
    site = Site(tmp_path, stack, PATIENT_DAEMONS | {"ipvs.drain_seconds": drain_seconds})
    site.describe(FIRST, SECOND)
    site.cluster.start([HOST])
    first, second = site.connect()
    site.host.run(HOST, "nft", STRICT)  # the address stays only for the first round, so that must pass
    site.describe(SECOND)
    expect_resets(first)
    site.cluster.say(HOST, "# no VIP\n")  # the resets of the first backend are still being repeated
    expect_resets(second)
    until(lambda: f"{VIPS[4]}/" not in site.host.run(HOST, "ip", "address"), "the address is withdrawn")
    assert "no reset at the client" not in site.cluster.log(HOST)


def test_vips_apply_watch_resets_the_clients_of_a_removed_backend(tmp_path: Path, stack: contextlib.ExitStack) -> None:
    site = Site(tmp_path, stack, {})
    site.places = [(HOST, 4)]
    site.describe(FIRST, SECOND)
    site.host.run(HOST, "ip", "address", "add", f"{VIPS[4]}/32", "dev", "lo")
    for node in (FIRST, SECOND):  # the client has the VIP as its address, and nothing masquerades it
        site.host.run(node, "ip", "route", "add", VIPS[4], "via", site.host.address(HOST, 4))
    with site.cluster.namespaces.inside(HOST):
        write_sysctl("net.ipv4.vs.expire_nodest_conn", "1")
        write_sysctl("net.ipv4.conf.all.accept_local", "1")
    source = f"file:{site.cluster.directory(HOST) / 'vips.toml'}"
    command = [sys.executable, "-m", "pyminuteman", "vips", "apply", "--watch", "--yes", "--source", source]
    watcher = stack.enter_context(subprocess.Popen(site.cluster.namespaces.command_inside(HOST, command)))
    stack.callback(watcher.terminate)
    first, second = site.connect()
    site.describe(SECOND)
    expect_resets(first)
    expect_answers(second)
    site.describe(FIRST)
    site.wait_for_cut(SECOND)
    watcher.terminate()
    expect_resets(second)
