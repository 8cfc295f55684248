"""Three daemons on a real kernel, each in a network namespace of its own."""

import contextlib
import http.client
import socket
import subprocess
import sys
import threading

from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.waiting import PATIENCE_SECONDS

SIZE = 3
VIP = "11.0.0.1"


def document(cluster: DaemonCluster, node: int) -> str:
    return (
        f'[[vip]]\nlisten = "tcp://{VIP}:80"\nscheduler = "rr"\n'
        f'[[vip.backend]]\naddress = "{cluster.address(node)}"\nport = {8000 + node}\n'
    )


def rows(cluster: DaemonCluster, node: int) -> dict[str, int]:
    """What its kernel has behind the VIP."""
    with cluster.table(node) as table:
        snapshot = table.snapshot()
        return {f"{row.address}:{row.port}": row.weight for service in snapshot for row in snapshot.destinations(service.key)}


def key(cluster: DaemonCluster, node: int) -> str:
    return f"{cluster.address(node)}:{8000 + node}"


def everybody(cluster: DaemonCluster) -> dict[str, int]:
    return {key(cluster, node): 1 for node in range(SIZE)}


def all_have_everybody(cluster: DaemonCluster) -> None:
    for node in range(SIZE):
        cluster.wait_until(lambda node=node: rows(cluster, node) == everybody(cluster), f"n{node} has all backends")  # type: ignore[misc]


def minuteman(cluster: DaemonCluster, node: int, *words: str) -> str:
    """What an operator's verb prints, asked of that node."""
    command = [sys.executable, "-m", "pyminuteman", *words, "--socket", str(cluster.socket(node))]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)
    assert done.returncode == 0, done.stderr
    return done.stdout


class Backend(threading.Thread):
    """An HTTP server in a node's namespace: the socket is made there, and serves from anywhere."""

    def __init__(self, cluster: DaemonCluster, node: int) -> None:
        super().__init__(daemon=True)
        with cluster.namespaces.inside(node):
            self.listener = socket.create_server((cluster.address(node), 8000 + node))
        self.word = f"n{node}".encode()
        self.start()

    def run(self) -> None:
        while True:
            try:
                connection, _ = self.listener.accept()
            except OSError:
                return
            with connection, contextlib.suppress(OSError):  # a health check resets its connection
                connection.recv(4096)
                connection.sendall(b"HTTP/1.0 200 OK\r\nContent-Length: 2\r\n\r\n" + self.word)


def get(cluster: DaemonCluster, node: int) -> str:
    """Who answers at the VIP, asked from a node."""
    with cluster.namespaces.inside(node):
        connection = socket.create_connection((VIP, 80), timeout=PATIENCE_SECONDS)
    with connection:
        connection.sendall(b"GET / HTTP/1.0\r\n\r\n")
        response = http.client.HTTPResponse(connection)
        response.begin()
        return response.read().decode()


def announced(cluster: DaemonCluster, node: int) -> bool:
    """Whether the VIP is an address of the node."""
    command = cluster.namespaces.command_inside(node, ["ip", "-o", "address", "show", "to", VIP])
    return VIP in subprocess.run(command, capture_output=True, text=True, check=True, timeout=PATIENCE_SECONDS).stdout
