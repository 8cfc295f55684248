"""A one-way UDP server is judged truly although its clients use up its host's ICMP errors, and ``ops`` spreads datagrams."""

import contextlib
import socket
import threading
import time
from collections.abc import Iterator
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import pytest

from pyminuteman.addresses import format_endpoint
from tests.support.balanced_host import CONTAINER, FIRST, HOST, SECOND, SIZE, VIPS, BalancedHost
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.patience import PATIENT_DAEMONS
from tests.support.waiting import until

pytestmark = pytest.mark.kernel

PORT = 5140
SETTINGS = PATIENT_DAEMONS | {"ipvs.managed": "11.0.0.0/8,fd01::/16"}


@pytest.fixture
def host(tmp_path: Path) -> Iterator[BalancedHost]:
    with contextlib.ExitStack() as stack:
        yield BalancedHost(stack.enter_context(DaemonCluster(SIZE, tmp_path, settings=SETTINGS, ipv6=True)), stack)


def collector(host: BalancedHost, node: int, version: int, port: int) -> socket.socket:
    sock = host.socket(node, version, socket.SOCK_DGRAM)
    sock.bind((host.address(node, version), port))
    sock.setblocking(False)
    return sock


def received(sock: socket.socket) -> int:
    """Read all that waits, and count the messages of clients."""
    count = 0
    with contextlib.suppress(BlockingIOError):
        while True:
            count += sock.recv(99) == b"message"
    return count


def backends(host: BalancedHost, port: int) -> list[Any]:
    return [row for vip in host.cluster.ask(HOST, "/v1/backends")["vips"] if vip["port"] == port for row in vip["backends"]]


def states(host: BalancedHost, port: int) -> list[str]:
    return [row["state"] for row in backends(host, port)]


@contextlib.contextmanager
def heavy_traffic(host: BalancedHost, version: int) -> Iterator[None]:
    """A container sends hundreds of datagrams a second, for each ICMP error that a host can give."""
    is_over = threading.Event()

    def send() -> None:
        with host.socket(CONTAINER, version, socket.SOCK_DGRAM) as client:
            while not is_over.wait(0.001):
                client.sendto(b"message", (VIPS[version], PORT))

    sender = threading.Thread(target=send)
    sender.start()
    try:
        yield
    finally:
        is_over.set()
        sender.join()


@pytest.mark.parametrize("version", [4, 6])
def test_a_dead_collector_goes_out_under_traffic_and_returns_and_its_neighbour_stays(host: BalancedHost, version: int) -> None:
    with contextlib.ExitStack() as stack:
        first, _ = (stack.enter_context(collector(host, node, version, PORT)) for node in (FIRST, SECOND))
        stack.enter_context(collector(host, FIRST, version, PORT + 1))
        host.claim(version, PORT, (FIRST, SECOND), 'check = "udp"\nflags = ["ops"]', "udp")
        host.claim(version, PORT + 1, (FIRST,), 'check = "udp"\nwhen_all_fail = "refuse"', "udp")
        host.cluster.start([HOST])
        until(host.cluster.socket(HOST).exists, "the daemon listens", 120)
        until(lambda: states(host, PORT) + states(host, PORT + 1) == ["in"] * 3, "all are in", 120)
        neighbour_since = backends(host, PORT + 1)[0]["since"]
        stack.enter_context(heavy_traffic(host, version))
        until(lambda: received(first), "messages arrive")

        first.close()
        until(lambda: states(host, PORT) == ["out", "in"], "the dead collector is out", 60)
        first = stack.enter_context(collector(host, FIRST, version, PORT))
        until(lambda: received(first), "the restarted collector gets messages", 60)
        assert backends(host, PORT + 1)[0]["since"] == neighbour_since


def test_ops_spreads_the_datagrams_of_one_socket_with_schedulers_that_count_connections(host: BalancedHost) -> None:
    ports = dict(enumerate(("wlc", "lc", "sed", "nq"), PORT))
    for port, scheduler in ports.items():
        host.claim(4, port, (FIRST, SECOND), f'scheduler = "{scheduler}"\nflags = ["ops"]', "udp")
    host.cluster.start([HOST])
    for port in ports:
        with (
            collector(host, FIRST, 4, port) as first,
            collector(host, SECOND, 4, port) as second,
            host.socket(CONTAINER, 4, socket.SOCK_DGRAM) as client,
        ):
            counts = [0, 0]

            def spreads(port: int = port, counts: list[int] = counts) -> bool:
                client.sendto(b"message", (VIPS[4], port))
                counts[0] += received(first)
                counts[1] += received(second)
                return min(counts) >= 5

            until(spreads, "both collectors get messages", 120)
            assert max(counts) <= 2 * min(counts), counts
        assert [row["checked"] for row in backends(host, port)] == [False, False]


@pytest.mark.parametrize("version", [4, 6])
def test_the_only_machine_that_is_switched_on_gets_all_flows(host: BalancedHost, version: int) -> None:
    address = ip_address(host.address(FIRST, version))
    listed = ", ".join(f'"{format_endpoint(str(address + offset), PORT)}"' for offset in (0, 101, 102, 103, 104))
    host.cluster.say(HOST, f'[[vip]]\nlisten = "udp://{format_endpoint(VIPS[version], PORT)}"\nbackend = [{listed}]\n')
    host.cluster.start([HOST])
    until(host.cluster.socket(HOST).exists, "the daemon listens", 120)
    with collector(host, FIRST, version, PORT) as first:

        def all_arrive() -> bool:
            for _ in range(10):
                with host.socket(CONTAINER, version, socket.SOCK_DGRAM) as client:
                    client.sendto(b"message", (VIPS[version], PORT))
                time.sleep(0.02)
            return received(first) >= 10

        until(all_arrive, "ten new flows in a row arrive", 120)
