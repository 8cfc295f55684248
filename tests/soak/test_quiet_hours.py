"""Three daemons with default settings live through three quiet hours on a real kernel, which skips its waits."""

import base64
import os
import socket
import time
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.sites.three_daemons import SIZE, VIP, Backend, all_have_everybody, document, get
from tests.support.waiting import PATIENCE_SECONDS

HOUR_SECONDS = 3600
SETTLING_SECONDS = 1200
"""The daemons fill their histories and caches meanwhile."""
IDLE_PORT = 5432
IDLE_VIP = """
[[vip]]
listen = "tcp://11.0.0.2:5432"
backend = [{{ address = "{address}", port = 5432 }}]
"""
MEMORY_GROWTH_MAX_BYTES = 1 << 20
"""An arena of Python's allocator. A leak of 120 bytes each second exceeds it."""
STATE_GROWTH_MAX_BYTES = 8192
"""Two pages of the store's database."""


@dataclass(frozen=True)
class Usage:
    descriptors: int
    threads: int
    memory_bytes: int
    state_files: frozenset[Path] = field(repr=False)
    state_bytes: int


def usage_of(cluster: DaemonCluster, node: int) -> Usage:
    process = Path("/proc", str(cluster.pid(node)))
    # A check holds a socket for a moment, and a thread lives on for ten seconds after its work.
    counts = []
    for _ in range(60):
        counts.append([len(list((process / folder).iterdir())) for folder in ("fd", "task")])
        time.sleep(0.7)
    descriptors, threads = map(min, zip(*counts, strict=True))
    pages = int((process / "statm").read_text().split()[1])
    files = frozenset(path for path in cluster.directory(node).rglob("*") if path.is_file())
    return Usage(descriptors, threads, pages * os.sysconf("SC_PAGE_SIZE"), files, sum(path.stat().st_size for path in files))


def idle_connection(cluster: DaemonCluster, stack: ExitStack) -> tuple[socket.socket, socket.socket]:
    """From n0 to a server on n1. The client has Linux's default keepalives, of which the first comes after two hours."""
    with cluster.namespaces.inside(1):
        listener = stack.enter_context(socket.create_server((cluster.address(1), IDLE_PORT)))
    listener.settimeout(PATIENCE_SECONDS)
    cluster.say(1, document(cluster, 1) + IDLE_VIP.format(address=cluster.address(1)))

    def connect() -> socket.socket | None:
        try:
            with cluster.namespaces.inside(0):
                return stack.enter_context(socket.create_connection(("11.0.0.2", IDLE_PORT), PATIENCE_SECONDS))
        except OSError:
            return None

    clients = []
    cluster.wait_until(lambda: clients.append(connect()) or clients[-1], "n0 has the second VIP")
    client = clients[-1]
    client.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    server = stack.enter_context(listener.accept()[0])
    server.settimeout(PATIENCE_SECONDS)
    assert_both_ways(client, server)
    return client, server


def assert_both_ways(client: socket.socket, server: socket.socket) -> None:
    for sender, receiver in ((client, server), (server, client)):
        sender.sendall(b"ping")
        assert receiver.recv(4) == b"ping"


@pytest.mark.kernel(timeout=4 * HOUR_SECONDS)
def test_three_quiet_hours_break_nothing_and_leave_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("LD_PRELOAD", raising=False)  # It gives a daemon its memory in advance, which would hide a small leak.
    key = tmp_path / "cluster.key"
    key.touch(0o600)
    key.write_bytes(base64.b64encode(os.urandom(32)))
    # These undo what DaemonCluster sets apart from the defaults.
    settings = {"cluster.insecure": "false", "cluster.key_file": str(key), "node.realtime": "true"}
    with DaemonCluster(SIZE, tmp_path, settings=settings) as cluster, ExitStack() as stack:
        nodes = range(SIZE)
        for node in nodes:
            stack.enter_context(Backend(cluster, node).listener)
            cluster.say(node, document(cluster, node))
        cluster.start(nodes)
        all_have_everybody(cluster)
        client, server = idle_connection(cluster, stack)
        end = time.perf_counter() + 3 * HOUR_SECONDS

        time.sleep(SETTLING_SECONDS)
        before = [usage_of(cluster, node) for node in nodes]
        logs = [cluster.log(node) for node in nodes]
        time.sleep(end - time.perf_counter())
        after = [usage_of(cluster, node) for node in nodes]

        assert_both_ways(client, server)
        for node, (first, last) in enumerate(zip(before, after, strict=True)):
            print(f"n{node}: {first}\n    {last}")  # noqa: T201 - for whoever runs it with -s
            assert cluster.log(node) == logs[node], "nothing has happened, so there is nothing to log"
            assert {get(cluster, node) for _ in nodes} == {"n0", "n1", "n2"}, f"through {VIP}"
            assert last.descriptors == first.descriptors
            assert last.threads == first.threads
            assert last.memory_bytes - first.memory_bytes <= MEMORY_GROWTH_MAX_BYTES
            assert last.state_files == first.state_files
            assert last.state_bytes - first.state_bytes <= STATE_GROWTH_MAX_BYTES
