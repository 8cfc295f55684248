"""A VIP with the flag ``ops`` loses no datagram with either packet filter, and spreads them wherever the kernel can."""

import contextlib
import select
import signal
import socket
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.balanced_host import CONTAINER, FIRST, HOST, SECOND, SIZE, VIPS, BalancedHost
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.patience import PATIENT_DAEMONS
from tests.support.waiting import until

pytestmark = pytest.mark.kernel

REMOTE, MIXED = (FIRST, SECOND), (HOST, SECOND)
SPREAD, TOGETHER = [5, 5], [10]


@pytest.fixture
def stack() -> Iterator[contextlib.ExitStack]:
    with contextlib.ExitStack() as made:
        yield made


class Log:
    """A VIP with its collectors. Its senders keep their sockets, and so their conntrack entries."""

    def __init__(self, host: BalancedHost, stack: contextlib.ExitStack, version: int, nodes: tuple[int, int]) -> None:
        port = host.new_port()
        self.vip = VIPS[version], port
        self.senders = [stack.enter_context(host.socket(node, version, socket.SOCK_DGRAM)) for node in (HOST, CONTAINER)]
        self.collectors = [stack.enter_context(host.socket(node, version, socket.SOCK_DGRAM)) for node in nodes]
        for node, collector in zip(nodes, self.collectors, strict=True):
            collector.bind((host.address(node, version), port))
        host.claim(version, port, nodes, 'flags = ["ops"]', "udp")

    def shares(self, sender: socket.socket) -> list[int]:
        """Send ten datagrams, and return how many have arrived at each collector that got any."""
        arrived = Counter[socket.socket]()
        for _ in range(10):
            with contextlib.suppress(OSError):
                sender.sendto(b"message", self.vip)
            for collector in select.select(self.collectors, [], [], 0.1)[0]:
                collector.recv(99)
                arrived[collector] += 1
        return list(arrived.values())

    def wait_for(self, shares: list[int]) -> None:
        until(
            lambda: all(self.shares(sender) == shares for sender in self.senders),
            lambda: f"{self.vip} delivers {shares}, and not {[self.shares(sender) for sender in self.senders]}",
        )


@pytest.mark.iptables
def test_all_datagrams_arrive_after_daemons_come_and_go(
    packet_filter: str, tmp_path: Path, stack: contextlib.ExitStack
) -> None:
    settings = PATIENT_DAEMONS | {"ipvs.managed": "11.0.0.0/8,fd01::/16"}
    cluster = stack.enter_context(DaemonCluster(SIZE, tmp_path, settings=settings, ipv6=True))
    host = BalancedHost(cluster, stack)
    logs = {(version, nodes): Log(host, stack, version, nodes) for version in VIPS for nodes in (REMOTE, MIXED)}

    def start(node: int) -> None:
        cluster.start([node])
        cluster.wait_until(lambda: cluster.ask(node, "/v1/status")["state"] != "waiting", "the table is written", 180)
        until(lambda: VIPS[4] in host.run(node, "ip", "address"), "the node has the VIP")

    def stop(node: int) -> None:
        cluster.signal(node, signal.SIGTERM)
        cluster.wait_ended(node)

    def expect(without_flag: set[tuple[int, tuple[int, int]]]) -> None:
        for key, log in logs.items():
            log.wait_for(TOGETHER if key in without_flag else SPREAD)
        until(
            lambda: (
                [problem["kind"] for problem in cluster.ask(HOST, "/v1/status")["problems"]].count("ops") == len(without_flag)
            )
        )

    alone = {(4, MIXED), (6, MIXED)} if packet_filter == "nft" else set()
    beside_a_node = alone if packet_filter == "nft" else {(4, REMOTE)}
    start(HOST)
    expect(alone)
    start(FIRST)
    expect(beside_a_node)
    stop(FIRST)  # its host keeps the VIP's address
    stop(HOST)
    start(HOST)
    expect(beside_a_node)

    stop(HOST)
    document = (cluster.directory(HOST) / "vips.toml").read_text()
    first = f'"{cluster.address(FIRST)}"'
    cluster.say(HOST, document.replace(first, f"{first}, agent = {first}"))
    words = [sys.executable, "-m", "pyminuteman", "vips", "apply", "--source", f"file:{cluster.directory(HOST)}/vips.toml"]
    applied = subprocess.run(cluster.namespaces.command_inside(HOST, words), capture_output=True, text=True, check=True)
    assert applied.stderr.count("leaves out the flag ops") == len(beside_a_node)
