"""Each of three hosts reboots in turn, while clients on the others use a VIP that only the first one defines."""

import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.listeners import end_listener
from tests.support.sites.three_daemons import SIZE, VIP, Backend, all_have_everybody, announced, get, key, rows
from tests.support.waiting import until

pytestmark = pytest.mark.kernel(timeout=600)


@contextmanager
def load(cluster, clients):
    """Count who answers. A request that fails is raised at the end."""
    answers, stop = Counter(), threading.Event()

    def ask():
        while not stop.wait(0.05):
            answers.update(get(cluster, client) for client in clients)

    with ThreadPoolExecutor(1) as pool:
        asking = pool.submit(ask)
        try:
            yield answers
        finally:
            stop.set()
            asking.result()


def problems(cluster, node):
    return {problem["kind"] for problem in cluster.ask(node, "/v1/status")["problems"]}


def reboot(cluster, node, servers):
    others = sorted(set(range(SIZE)) - {node})
    cluster.wait_until(lambda: all(announced(cluster, other) for other in others), "their hosts have the address")
    with load(cluster, others) as answers:
        cluster.wait_until(lambda: answers[f"n{node}"], "its backend serves")
        cluster.signal(node, signal.SIGPWR)  # as the shipped unit does
        assert cluster.wait_ended(node) == 0
        cluster.wait_until(lambda: not any(rows(cluster, other).get(key(cluster, node)) for other in others), "it is out")
        begun = answers.total()
        cluster.wait_until(lambda: answers.total() > begun + 2, "the request that it may have accepted is answered")
        end_listener(servers.pop(node).listener)
        cluster.namespaces.take_down([node])
        subprocess.run(cluster.namespaces.command_inside(node, ["ipvsadm", "--clear"]), check=True, timeout=60)
        expected = {"member", "orphaned"} if node == 0 else {"member"}
        cluster.wait_until(lambda: all(expected <= problems(cluster, other) for other in others), f"they report {expected}")
        cluster.wait_until(lambda: all("check" not in problems(cluster, other) for other in others), "they stand in")
        cluster.revive([node])
        cluster.wait_until(lambda: rows(cluster, node), "it has its table again")
        time.sleep(1)  # servers often start after the daemon
        servers[node] = Backend(cluster, node)
        all_have_everybody(cluster)


def test_no_request_is_lost_and_only_leaving_removes_the_vip(tmp_path) -> None:
    # The lease is short, so that the first host is away for longer than that.
    with DaemonCluster(SIZE, tmp_path, settings={"store.lease_seconds": "8"}) as cluster:
        servers = {node: Backend(cluster, node) for node in range(SIZE)}
        listed = ", ".join(f'{{ address = "{cluster.address(node)}", port = {8000 + node} }}' for node in servers)
        cluster.say(0, f'[[vip]]\nlisten = "tcp://{VIP}:80"\ncheck = "http:/"\nbackend = [{listed}]\n')
        try:
            cluster.start(range(SIZE))
            all_have_everybody(cluster)
            for node in range(SIZE):
                reboot(cluster, node, servers)
            command = [sys.executable, "-m", "pyminuteman", "leave", "--socket", str(cluster.socket(0))]
            left = subprocess.run(command, capture_output=True, text=True, check=True, timeout=120)
            assert left.stderr.startswith(f"tcp://{VIP}:80 will be removed, because only n0 defines it\n")
            until(lambda: not any(rows(cluster, 1).values()), "the VIP is gone")
        finally:
            for server in servers.values():
                end_listener(server.listener)
