"""What a daemon counts as failed when a backend's host goes dark, beside what real clients of the VIP saw fail."""

import itertools
import signal
import socket
import threading
import time
from pathlib import Path

import pytest

from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.sites.three_daemons import VIP, Backend, announced, document, everybody, rows
from tests.support.waiting import PATIENCE_SECONDS, until

pytestmark = pytest.mark.kernel

SIZE, DARK = 3, 2
PAUSE_SECONDS = 0.04
DEADLINE_SECONDS = 0.9
"""Before TCP tries again: by then another backend may have its place."""
ANSWER_SECONDS = 10.0
"""The kernel makes a handshake at once, but the thread of a backend may have to wait for a processor."""
IDLE = 9
FIRST_CLIENT_PORT = 20000


def asks(client: socket.socket) -> bool:
    """Whether it is answered."""
    try:
        client.sendall(b"GET / HTTP/1.0\r\n\r\n")
        return bool(client.recv(4096))
    except OSError:
        return False
    finally:
        client.close()


class Clients(threading.Thread):
    """A new connection every moment, each with a deadline."""

    def __init__(self, cluster: DaemonCluster) -> None:
        super().__init__(daemon=True)
        self.cluster, self.ended = cluster, threading.Event()
        self.answered: list[bool] = []
        self.requests: list[threading.Thread] = []
        self.ports = itertools.count(FIRST_CLIENT_PORT)

    def run(self) -> None:
        while not self.ended.wait(PAUSE_SECONDS):
            self.requests.append(threading.Thread(target=self.request, args=(self.open(),)))
            self.requests[-1].start()

    def open(self) -> socket.socket:
        with self.cluster.namespaces.inside(0):
            client = socket.socket()
        # Linux may choose the port of a failed connection again, and the daemon would take that for a retry that succeeded.
        client.bind(("", next(self.ports)))
        client.settimeout(DEADLINE_SECONDS)
        return client

    def request(self, client: socket.socket) -> None:
        try:
            client.connect((VIP, 80))
        except OSError:
            client.close()
            self.answered.append(False)
        else:
            client.settimeout(ANSWER_SECONDS)
            self.answered.append(asks(client))

    def end(self) -> None:
        self.ended.set()
        self.join(PATIENCE_SECONDS)
        for request in self.requests:
            request.join(PATIENCE_SECONDS)


def failed(cluster: DaemonCluster) -> dict[int, int]:
    """What n0 counts, by port."""
    found = cluster.ask(0, "/v1/backends")["vips"][0]["backends"]
    return {row["port"]: 0 if row["outcomes"] is None else row["outcomes"]["failed"] for row in found}


def test_connections_lost_with_a_host_are_counted_as_clients_saw_them(tmp_path: Path) -> None:
    with DaemonCluster(SIZE, tmp_path) as cluster:
        for node in range(SIZE):
            cluster.say(node, document(cluster, node))
        backends = [Backend(cluster, node) for node in range(SIZE)]
        cluster.start(range(SIZE))
        cluster.wait_until(lambda: rows(cluster, 0) == everybody(cluster) and announced(cluster, 0), "n0 has all backends")
        clients = Clients(cluster)
        clients.start()
        cluster.wait_until(lambda: len(clients.answered) >= 50, "clients are served")
        cluster.signal(0, signal.SIGSTOP)  # or it might take the host out before any client has met it
        cluster.panic([DARK])
        cluster.wait_until(lambda: False in clients.answered, "a client has met the dark host")
        cluster.signal(0, signal.SIGCONT)
        cluster.wait_until(lambda: len(rows(cluster, 0)) == SIZE - 1, "the dark host is out")
        clients.end()
        lost = clients.answered.count(False)
        time.sleep(12)  # by then it is known whose clients got another backend
        until(
            lambda: sum(failed(cluster).values()) == pytest.approx(lost, abs=max(2, 0.2 * lost)),
            lambda: f"{lost} of {len(clients.answered)} requests failed, and {failed(cluster)} were counted",
        )
        for backend in backends:
            backend.listener.close()


def test_idle_connections_that_a_host_takes_with_it_are_counted(tmp_path: Path) -> None:
    with DaemonCluster(SIZE, tmp_path) as cluster:
        for node in range(SIZE):
            cluster.say(node, document(cluster, node))
        listeners = []
        for node in range(SIZE):
            with cluster.namespaces.inside(node):
                listeners.append(socket.create_server((cluster.address(node), 8000 + node)))
        cluster.start(range(SIZE))
        cluster.wait_until(lambda: rows(cluster, 0) == everybody(cluster) and announced(cluster, 0), "n0 has all backends")
        clients = Clients(cluster)
        idle = [clients.open() for _ in range(IDLE)]
        for client in idle:
            client.connect((VIP, 80))
        cluster.panic([DARK])
        cluster.wait_until(lambda: failed(cluster)[8000 + DARK] == IDLE // SIZE, "the idle ones are counted")
        assert sum(failed(cluster).values()) == IDLE // SIZE
        for sock in [*idle, *listeners]:
            sock.close()
