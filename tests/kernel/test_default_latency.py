"""The metric of latencies has values with the default check, which completes no connection."""

import socket

import pytest

from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.listeners import end_listener
from tests.support.sites.three_daemons import Backend, announced, document, get

pytestmark = pytest.mark.kernel


def metrics(cluster) -> bytes:
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(60)
        connection.connect(str(cluster.socket(0)))
        connection.sendall(b"GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n")
        return b"".join(iter(lambda: connection.recv(65536), b""))


def test_latencies_are_measured_with_default_settings(tmp_path) -> None:
    with DaemonCluster(2, tmp_path) as cluster:
        server = Backend(cluster, 1)
        try:
            cluster.say(0, document(cluster, 1))
            cluster.start([0])
            cluster.wait_until(lambda: announced(cluster, 0), "the VIP works")
            sample = b"\nminuteman_connection_latency_seconds_count{"
            cluster.wait_until(lambda: get(cluster, 0) and sample in metrics(cluster), "a latency is counted", 120)
        finally:
            end_listener(server.listener)
