"""Backends of which nobody can tell, on the kernel's own IPVS.

They are on a host without a daemon, and on one that died before a daemon began.
"""

import signal
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.listeners import end_listener
from tests.support.sites.three_daemons import VIP, Backend, announced, document, everybody, get, key, minuteman, rows

pytestmark = pytest.mark.kernel

SIZE = 3


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[DaemonCluster]:
    with DaemonCluster(SIZE, tmp_path) as made:
        try:
            yield made
        except BaseException:
            for node in range(SIZE):
                sys.stderr.write(f"--- n{node}\n{made.log(node)[-3000:]}")
            raise


def test_a_backend_without_a_daemon_is_checked_by_the_node_that_claims_it(cluster: DaemonCluster) -> None:
    until = cluster.wait_until
    backends = [Backend(cluster, node) for node in range(SIZE)]
    outside, never = key(cluster, 2), f"{cluster.address(2)}:9"
    more = "".join(f'[[vip.backend]]\naddress = "{cluster.address(2)}"\nport = {port}\n' for port in (8002, 9))
    cluster.say(0, document(cluster, 0) + more)
    cluster.say(1, document(cluster, 1))
    cluster.start([0, 1])
    both = {key(cluster, 0): 1, key(cluster, 1): 1}
    for node in (0, 1):
        until(lambda node=node: rows(cluster, node) == {**both, outside: 1, never: 0}, f"n{node} has all")  # type: ignore[misc]
    until(lambda: cluster.ask(0, "/v1/backends"), "it answers")
    end_listener(backends[2].listener)
    for node in (0, 1):
        until(lambda node=node: rows(cluster, node)[outside] == 0, f"n{node} sends it nobody")  # type: ignore[misc]
    backends[2] = Backend(cluster, 2)
    for node in (0, 1):
        until(lambda node=node: rows(cluster, node)[outside] == 1, f"n{node} has it back")  # type: ignore[misc]
    for backend in backends:
        backend.listener.close()


def test_a_node_that_died_before_the_daemon_started_stays_excluded(cluster: DaemonCluster) -> None:
    until = cluster.wait_until
    backends = [Backend(cluster, node) for node in range(SIZE)]
    for node in range(SIZE):
        cluster.say(node, document(cluster, node))
    cluster.start(range(SIZE))
    for node in range(SIZE):
        until(lambda node=node: rows(cluster, node) == everybody(cluster), f"n{node} has all backends")  # type: ignore[misc]
    cluster.panic([1])
    alive = {key(cluster, 0): 1, key(cluster, 2): 1}
    until(lambda: rows(cluster, 0) == rows(cluster, 2) == alive, "the dead are out")
    cluster.signal(0, signal.SIGTERM)
    assert cluster.wait_ended(0) == 0
    assert rows(cluster, 2) == alive, "a restart is no news"
    cluster.start([0])

    def stays_out(is_over: Callable[[], object]) -> object:
        assert rows(cluster, 0) == alive
        return is_over()

    until(lambda: stays_out(lambda: VIP in str(cluster.ask(0, "/v1/backends"))), "it answers")
    end = time.perf_counter() + 4
    until(lambda: stays_out(lambda: time.perf_counter() > end), "it has run for a while")
    for backend in backends:
        backend.listener.close()


def test_a_dead_claimants_vip_serves_clients_until_it_is_forgotten(tmp_path: Path) -> None:
    with DaemonCluster(SIZE, tmp_path, settings={"store.lease_seconds": "2"}) as cluster:
        backend = Backend(cluster, 1)
        cluster.say(2, document(cluster, 1))
        cluster.start(range(SIZE))
        cluster.wait_until(lambda: rows(cluster, 0) and rows(cluster, 1) and announced(cluster, 0), "both others have the VIP")
        cluster.panic([2])
        cluster.wait_until(lambda: "members forget n2" in str(cluster.ask(0, "/v1/status")["problems"]), "the lease has ended")
        assert get(cluster, 0) == "n1"
        cluster.wait_until(lambda: cluster.ask(1, "/v1/status")["members"]["down"], "n1 holds n2 to be down")
        minuteman(cluster, 1, "members", "forget", "n2", "--yes")
        cluster.wait_until(lambda: not any(rows(cluster, 0).values()), "it takes no connection on another node either")
        end_listener(backend.listener)
