"""A real Redis primary loses its power, a real Sentinel promotes the replica, and the old primary's host boots again.

Redis then claims to be the primary for some ten seconds, until Sentinel demotes it. That discards every write which it has
accepted meanwhile. Its node still has a passed check from before the power cut, and the other hosts must not act on it.
"""

import contextlib
import itertools
import socket
import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.tools import tool
from tests.support.waiting import PATIENCE_SECONDS, until

pytestmark = pytest.mark.kernel(timeout=600)

NODES = OLD, NEW, APP = range(3)
VIP = "11.0.0.1"
REDIS_PORT, SENTINEL_PORT = 6379, 26379
PASSWORD = "example-password"  # noqa: S105 - for servers in the namespaces of this test

# The check is that of docs/how-to/migrate-from-haproxy.md. As with HAProxy, `rise` must outlast the old primary's claim.
VIPS = rf"""
[[vip]]
listen = "tcp://{VIP}:{REDIS_PORT}"
when_all_fail = "refuse"
cut_connections = true
backend = ["{{old}}", "{{new}}"]
[vip.check]
kind = "tcp"
send = "AUTH {PASSWORD}\r\nINFO replication\r\nQUIT\r\n"
expect = "role:master"
interval = "1s"
timeout = "3s"
rise = 22
"""
SERVER = f"""
masterauth {PASSWORD}
repl-diskless-sync-delay 0
"""
SENTINEL = f"""
sentinel monitor orders {{old}} {REDIS_PORT} 1
sentinel auth-pass orders {PASSWORD}
sentinel down-after-milliseconds orders 5000
"""


class RedisError(Exception):
    """Redis has answered with an error, or has closed the connection."""


def ask(cluster: DaemonCluster, node: int, command: str, address: str = "127.0.0.1", port: int = REDIS_PORT) -> str:
    """Send an inline command on a new connection from a node's host, and return the reply, which must not be an array.

    In RESP, a reply's first byte is its type: ``-`` for an error, and ``$`` for the length of a string that follows the line.
    """
    with cluster.namespaces.inside(node):
        connection = socket.create_connection((address, port), timeout=10)
    with connection, connection.makefile("rb") as replies:
        for line in (f"AUTH {PASSWORD}", command):
            connection.sendall(f"{line}\r\n".encode())
            reply = replies.readline().decode().strip()
            if not reply or reply.startswith("-"):
                raise RedisError(f"{line}: {reply}")
        if reply.startswith("$"):
            return replies.read(int(reply[1:])).decode()
        return reply[1:]


def says(cluster: DaemonCluster, node: int, words: str, port: int = REDIS_PORT) -> bool:
    """Whether the server on a node's host runs, and has these words in its INFO."""
    with contextlib.suppress(OSError, RedisError):
        return words in ask(cluster, node, "INFO", port=port)
    return False


def start_server(cluster: DaemonCluster, node: int, settings: str, *flags: str) -> subprocess.Popen[bytes]:
    directory = cluster.directory(node) / "redis"
    directory.mkdir(exist_ok=True)
    config = directory / "redis.conf"
    config.write_text(f"dir {directory}\nrequirepass {PASSWORD}\n{settings}")
    return cluster.namespaces.start(node, [tool("redis-server"), str(config), *flags])


def start_sentinel(cluster: DaemonCluster) -> None:
    start_server(cluster, APP, SENTINEL.format(old=cluster.address(OLD)), "--sentinel")
    until(lambda: says(cluster, APP, "slaves=1", SENTINEL_PORT), "Sentinel knows the replica")
    # By default, Sentinel does nothing for 30 s after a busy machine has stalled it for 2 s.
    ask(cluster, APP, "SENTINEL DEBUG tilt-trigger 600000", port=SENTINEL_PORT)


@contextlib.contextmanager
def application(cluster: DaemonCluster) -> Iterator[list[int]]:
    """Write one number after another through the VIP, each on a new connection. The list has the acknowledged ones."""
    acknowledged: list[int] = []
    is_over = threading.Event()

    def write() -> None:
        numbers = itertools.count()
        while not is_over.wait(0.05):
            number = next(numbers)
            with contextlib.suppress(OSError, RedisError):  # there is no primary during the failover
                ask(cluster, APP, f"APPEND orders {number},", VIP)
                acknowledged.append(number)

    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(write)
        try:
            yield acknowledged
        finally:
            is_over.set()
            writing.result()


def wait_for_writes(acknowledged: list[int]) -> None:
    enough = len(acknowledged) + 20
    until(lambda: len(acknowledged) >= enough, "the application's writes are acknowledged", 2 * PATIENCE_SECONDS)


def is_member(cluster: DaemonCluster, node: int, *, seen_by: int) -> bool:
    members = cluster.ask(seen_by, "/v1/members")["members"]
    return any(member["name"] == f"n{node}" and member["status"] == "alive" for member in members)


def cut_power(cluster: DaemonCluster, server: subprocess.Popen[bytes]) -> None:
    cluster.panic([OLD])
    server.kill()
    server.wait(PATIENCE_SECONDS)
    cluster.wait_ended(OLD)
    subprocess.run(cluster.namespaces.command_inside(OLD, ["ipvsadm", "--clear"]), check=True, timeout=PATIENCE_SECONDS)


def boot(cluster: DaemonCluster) -> None:
    """The link comes up last. Otherwise Sentinel might demote Redis before a busy machine has started the daemon."""
    start_server(cluster, OLD, SERVER)
    until(lambda: says(cluster, OLD, "role:master"), "the old primary runs again")
    cluster.start([OLD])
    cluster.wait_until(lambda: cluster.ask(OLD, "/v1/status"), "its daemon runs again")
    cluster.namespaces.bring_up([OLD])


def test_no_write_is_lost_when_the_old_primary_boots_again(tmp_path: Path) -> None:
    with DaemonCluster(len(NODES), tmp_path) as cluster, application(cluster) as acknowledged:
        old_server = start_server(cluster, OLD, SERVER)
        start_server(cluster, NEW, f"{SERVER}replicaof {cluster.address(OLD)} {REDIS_PORT}\n")
        for node in (OLD, NEW):
            cluster.say(node, VIPS.format(old=cluster.address(OLD), new=cluster.address(NEW)))
        cluster.start(NODES)
        until(lambda: says(cluster, NEW, "master_link_status:up"), "the replica follows the primary")
        start_sentinel(cluster)
        wait_for_writes(acknowledged)

        cut_power(cluster, old_server)
        until(lambda: says(cluster, NEW, "role:master"), "Sentinel promotes the replica")
        # Redis replicates asynchronously, so the power cut itself may lose writes.
        before_failover = len(acknowledged)
        wait_for_writes(acknowledged)
        cluster.wait_until(lambda: not is_member(cluster, OLD, seen_by=APP), "the old primary's node is missed")

        boot(cluster)
        for node in (NEW, APP):
            cluster.wait_until(lambda node=node: is_member(cluster, OLD, seen_by=node), f"n{node} sees it return")
        wait_for_writes(acknowledged)
        assert says(cluster, OLD, "role:master"), "Sentinel demoted the old primary so early that no write was in danger"
        until(lambda: says(cluster, OLD, "role:slave"), "Sentinel demotes the old primary")
        wait_for_writes(acknowledged)

        expected = acknowledged[before_failover:]
        stored = set(ask(cluster, NEW, "GET orders").split(","))
        lost = [number for number in expected if str(number) not in stored]
        assert not lost, f"{len(lost)} of {len(expected)} acknowledged writes are not in the new primary"
