"""Tasks on two real Mesos agents share a VIP by their labels, and one agent's host dies under traffic."""

import contextlib
import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.mesos.real import real_cluster, require_mesos
from tests.support.mesos.tasks import AGENTS, FIRST, HOSTS, MASTER, SECOND, Task
from tests.support.waiting import until

pytestmark = pytest.mark.kernel(timeout=600)

VIP, PORT = "11.0.0.1", 5000
SURVIVOR = Task("web.1", FIRST, (31001,), f"{VIP}:{PORT}")
VICTIM = Task("web.2", SECOND, (31002,), f"{VIP}:{PORT}")
CLIENTS = MASTER, FIRST
"""One client's host has a task, and the other's has no Mesos source."""
CLIENT_TIMEOUT_SECONDS = 10

SOURCE = """
[[source]]
name = "mesos"
place = "mesos:{url}"
"""
POLICY = f"""
[[policy.rule]]
source = "mesos"
vip_networks = ["{VIP}/32"]
"""


@dataclass(frozen=True)
class Attempt:
    outcome: str
    """The id of the task that has answered, or the error."""
    was_accepted_before_death: bool


def attempt(cluster: DaemonCluster, host: int, is_dead: threading.Event) -> Attempt:
    was_accepted_before_death = False
    try:
        with cluster.namespaces.inside(host):
            connection = socket.create_connection((VIP, PORT), CLIENT_TIMEOUT_SECONDS)
        with connection:
            was_accepted_before_death = not is_dead.is_set()
            outcome = connection.recv(100).decode()
    except OSError as error:
        outcome = repr(error)
    return Attempt(outcome, was_accepted_before_death)


@contextlib.contextmanager
def traffic(cluster: DaemonCluster, is_dead: threading.Event) -> Iterator[dict[int, list[Attempt]]]:
    """Open one connection after another, in two threads on each client's host. Yields the attempts by host."""
    attempts: dict[int, list[Attempt]] = {host: [] for host in CLIENTS}
    is_over = threading.Event()

    def connect(host: int) -> None:
        while not is_over.wait(0.05):
            attempts[host].append(attempt(cluster, host, is_dead))

    with ThreadPoolExecutor(2 * len(CLIENTS)) as pool:
        clients = [pool.submit(connect, host) for host in 2 * CLIENTS]
        try:
            yield attempts
        finally:
            is_over.set()
            for client in clients:
                client.result()


def wait_for_more(attempts: dict[int, list[Attempt]]) -> None:
    enough = {host: len(attempts[host]) + 40 for host in CLIENTS}
    until(lambda: all(len(attempts[host]) >= enough[host] for host in CLIENTS), "each client has made more connections")


def reaches_both_tasks(cluster: DaemonCluster, host: int) -> bool:
    return {attempt(cluster, host, threading.Event()).outcome for _ in range(10)} == {SURVIVOR.id, VICTIM.id}


def is_member(cluster: DaemonCluster, node: int, *, seen_by: int) -> bool:
    members = cluster.ask(seen_by, "/v1/members")["members"]
    return any(member["name"] == f"n{node}" and member["status"] == "alive" for member in members)


def test_no_new_connection_fails_when_an_agents_host_dies(tmp_path: Path) -> None:
    require_mesos()
    with DaemonCluster(len(HOSTS), tmp_path) as cluster, real_cluster(cluster.namespaces, tmp_path) as mesos:
        for host in HOSTS:
            with (cluster.directory(host) / "config.toml").open("a") as config:
                config.write(POLICY)
                if host in AGENTS:
                    config.write(SOURCE.format(url=mesos.url(host)))
        mesos.launch(SURVIVOR, VICTIM)
        cluster.start(HOSTS)
        for host in CLIENTS:
            cluster.wait_until(lambda host=host: reaches_both_tasks(cluster, host), f"n{host} reaches both tasks")

        is_dead = threading.Event()
        with traffic(cluster, is_dead) as attempts:
            wait_for_more(attempts)
            cluster.panic([SECOND])
            is_dead.set()
            mesos.power_off(SECOND)
            for host in CLIENTS:
                cluster.wait_until(lambda host=host: not is_member(cluster, SECOND, seen_by=host), f"n{host} misses the host")
            mesos.wait_until_unreachable(VICTIM)
            wait_for_more(attempts)

    for host in CLIENTS:
        assert VICTIM.id in {attempt.outcome for attempt in attempts[host]}, "the host had no traffic when it died"
        unanswered = [attempt for attempt in attempts[host] if attempt.outcome not in {SURVIVOR.id, VICTIM.id}]
        # No balancer can save a connection that the dying host had already accepted. Each thread can have one of those.
        assert all(attempt.was_accepted_before_death for attempt in unanswered), f"n{host}: {unanswered}"
        assert len(unanswered) <= 2, f"n{host}: {unanswered}"
