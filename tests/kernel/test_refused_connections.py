"""A connection that is refused counts as failed, whoever refuses it. One that its client resets does not."""

import socket
import struct
import subprocess
from contextlib import suppress

import pytest

from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.listeners import end_listener
from tests.support.sites.three_daemons import Backend
from tests.support.tools import tool

pytestmark = pytest.mark.kernel
HOST, OUTSIDE = 0, 1
READINGS_SECONDS = 120
"""The list of connections is read every 20 s."""


def vips(cluster):
    return {vip["addresses"][0]: vip for vip in cluster.ask(HOST, "/v1/backends")["vips"]}


def start(cluster, address):
    cluster.start([HOST])
    command = cluster.namespaces.command_inside(HOST, [tool("ip"), "address"])
    cluster.wait_until(lambda: f" {address}/" in subprocess.check_output(command, text=True), "the host has the address")


def connect(cluster, node, address, times):
    """Return how many connections were refused. The others are ended with a reset."""
    refused = 0
    for _ in range(times):
        with cluster.namespaces.inside(node):
            try:
                connection = socket.create_connection((address, 80), 20)
            except ConnectionRefusedError:
                refused += 1
                continue
        with connection, suppress(OSError):
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    return refused


@pytest.mark.parametrize("engine", ["auto", "iptables"])
def test_the_refusals_of_ipvs_are_counted_once_each(tmp_path, engine):
    settings = {"host.masquerade": engine, "ipvs.managed": "11.0.0.0/8,fd01::/16"}
    with DaemonCluster(2, tmp_path, settings=settings, ipv6=True) as cluster:
        cluster.say(HOST, "".join(f'[[vip]]\nlisten = "tcp://{host}:80"\nbackend = []\n' for host in ("11.0.0.1", "[fd01::1]")))
        start(cluster, "fd01::1")
        cluster.wait_until(
            lambda: connect(cluster, HOST, "fd01::1", 1) and vips(cluster)["fd01::1"]["refused"], "a first count"
        )
        status = cluster.ask(HOST, "/v1/status")
        assert [(finding["state"], finding["vip"]) for finding in status["summary"]["findings"] if finding["vip"]] == [
            ("out", "tcp://[fd01::1]:80"),
            ("empty", "tcp://11.0.0.1:80"),
        ]
        assert connect(cluster, HOST, "11.0.0.1", 5) == 5
        cluster.wait_until(lambda: vips(cluster)["11.0.0.1"]["refused"] == 5, "five refusals")
        before = vips(cluster)["fd01::1"]["refused"]
        assert connect(cluster, HOST, "fd01::1", 3) + connect(cluster, HOST, "11.0.0.1", 1) == 4
        cluster.wait_until(lambda: vips(cluster)["11.0.0.1"]["refused"] == 6, "the last refusal")
        assert vips(cluster)["fd01::1"]["refused"] == before + 3


def test_a_backend_that_refuses_counts_and_a_client_that_gives_up_does_not(tmp_path):
    def outcomes():
        return vips(cluster)["11.0.0.1"]["backends"][0]["outcomes"] or {"reset": 0, "failed": 0}

    with DaemonCluster(2, tmp_path) as cluster:
        server = Backend(cluster, OUTSIDE)
        cluster.say(HOST, f'[[vip]]\nlisten = "tcp://11.0.0.1:80"\nbackend = "{cluster.address(OUTSIDE)}:8001"\n')
        start(cluster, "11.0.0.1")
        cluster.wait_until(
            lambda: not connect(cluster, HOST, "11.0.0.1", 1) and outcomes()["reset"], "a reset is counted", READINGS_SECONDS
        )
        assert outcomes()["failed"] == 0
        end_listener(server.listener)
        cluster.wait_until(
            lambda: connect(cluster, HOST, "11.0.0.1", 1) and outcomes()["failed"] > 3, "failures are counted", READINGS_SECONDS
        )
