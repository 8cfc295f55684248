"""A real registry drops three of an app's four servers. That removal is held back, and no client fails when they stop."""

import json
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path

import pytest

from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.consul_server import running_consul
from tests.support.listeners import end_listener
from tests.support.packet_filters import require_nftables
from tests.support.servers.etcd_server import EtcdCluster
from tests.support.sites.three_daemons import minuteman
from tests.support.tools import tool
from tests.support.waiting import PATIENCE_SECONDS

pytestmark = pytest.mark.kernel(timeout=300)

READER, FOLLOWER, SERVERS = range(3)
VIP = "11.0.0.1"
PORTS = (8000, 8001, 8002, 8003)
SOURCE = """
[[source]]
name = "registry"
place = "{place}"
[[policy.rule]]
source = "registry"
vip_networks = ["11.0.0.0/8"]
backend_networks = ["{address}/32"]
"""

Registry = Iterator[tuple[str, Callable[[tuple[int, ...]], object]]]
"""Gives the source's place, and a function that sets the ports which the registry lists."""


def described(address: str, ports: tuple[int, ...]) -> dict:
    return {"listen": f"tcp://{VIP}:80", "scheduler": "rr", "backend": [{"address": address, "port": port} for port in ports]}


@contextmanager
def url(folder: Path, address: str) -> Registry:
    def put(ports: tuple[int, ...]) -> None:
        (folder / "next").write_text(json.dumps({"vip": [described(address, ports)]}))
        (folder / "next").replace(folder / "vips.json")

    with subprocess.Popen([sys.executable, "-m", "http.server", "-b", "127.0.0.1", "-d", folder, "8888"]) as server:
        try:
            yield "http://127.0.0.1:8888/vips.json#interval=1", put
        finally:
            server.kill()


@contextmanager
def etcd(folder: Path, address: str) -> Registry:
    with EtcdCluster(folder) as cluster:

        def put(ports: tuple[int, ...]) -> None:
            command = [
                tool("etcdctl"),
                "--endpoints",
                cluster.urls[0],
                "put",
                "/vips/web",
                json.dumps(described(address, ports)),
            ]
            subprocess.run(command, env={"ETCDCTL_API": "3"}, check=True, timeout=PATIENCE_SECONDS)

        yield f"etcd:{cluster.urls[0]}/vips", put


@contextmanager
def consul(folder: Path, address: str) -> Registry:
    with running_consul(folder) as server:

        def put(ports: tuple[int, ...]) -> None:
            tags = [f"minuteman.vip=tcp://{VIP}:80", "minuteman.scheduler=rr"]
            # In one transaction, because the first steps of a gradual loss would not be held back.
            steps: list[dict] = [{"Node": {"Verb": "set", "Node": {"Node": "servers", "Address": address}}}]
            for port in PORTS:
                service = {"ID": str(port), "Service": "web", "Address": address, "Port": port, "Tags": tags}
                steps.append({"Service": {"Verb": "set" if port in ports else "delete", "Node": "servers", "Service": service}})
            server.ask("PUT", "txn", steps)

        yield f"consul:{server.url}", put


def serve(cluster: DaemonCluster, port: int) -> socket.socket:
    """Start a server that sends its port."""
    with cluster.namespaces.inside(SERVERS):
        listener = socket.create_server(("", port))

    def answer() -> None:
        with suppress(OSError):  # it was ended
            while True:
                with listener.accept()[0] as connection:
                    connection.sendall(b"%d" % port)

    threading.Thread(target=answer, daemon=True).start()
    return listener


def reached(cluster: DaemonCluster, node: int) -> set[int]:
    """The ports that twelve connections reach. One that fails raises its error."""
    ports = set()
    for _ in range(12):
        with cluster.namespaces.inside(node), socket.create_connection((VIP, 80), timeout=PATIENCE_SECONDS) as connection:
            ports.add(int(connection.recv(16)))
    return ports


def has_second_chance(cluster: DaemonCluster, node: int) -> bool:
    command = cluster.namespaces.command_inside(node, [tool("nft"), "list", "ruleset"])
    return "queue" in subprocess.run(command, capture_output=True, text=True, check=True, timeout=PATIENCE_SECONDS).stdout


def count_in_backends(cluster: DaemonCluster, node: int, words: str) -> int:
    return json.dumps(cluster.ask(node, "/v1/backends")).count(words)


@pytest.mark.parametrize("registry", [url, etcd, consul])
def test_held_backends_serve_while_they_work_and_are_passed_over_when_they_stop(tmp_path: Path, registry) -> None:
    require_nftables()
    (tmp_path / "registry").mkdir()
    with DaemonCluster(3, tmp_path) as cluster, ExitStack() as stack:
        listeners = {port: serve(cluster, port) for port in PORTS}
        stack.callback(lambda: [end_listener(listener) for listener in listeners.values()])
        stack.enter_context(cluster.namespaces.inside(READER))
        place, put = stack.enter_context(registry(tmp_path / "registry", cluster.address(SERVERS)))
        put(PORTS)
        for node in READER, FOLLOWER:
            source = SOURCE.format(place=place, address=cluster.address(SERVERS))
            with (cluster.directory(node) / "config.toml").open("a") as config:
                config.write(source if node == READER else source[source.index("[[policy") :])
        cluster.start([READER, FOLLOWER])
        for node in READER, FOLLOWER:
            cluster.wait_until(lambda node=node: count_in_backends(cluster, node, '"state": "in"') == 5, "the VIP works")
            cluster.wait_until(partial(has_second_chance, cluster, node), "the packet filter has followed")

        put(PORTS[:1])
        for node in READER, FOLLOWER:
            is_held = partial(count_in_backends, cluster, node, "its removal is held back")
            cluster.wait_until(lambda is_held=is_held: is_held() == 3, "the removal is held back")
            assert reached(cluster, node) == set(PORTS)

        for port in PORTS[1:]:
            end_listener(listeners.pop(port))
        for node in READER, FOLLOWER:
            assert reached(cluster, node) == {PORTS[0]}
            assert minuteman(cluster, node, "backends", "--out").count("its removal is held back") == 3

        cluster.signal(FOLLOWER, signal.SIGTERM)
        cluster.wait_ended(FOLLOWER)
        cluster.start([FOLLOWER])
        cluster.wait_until(lambda: count_in_backends(cluster, FOLLOWER, "its removal is held back") == 3, "the hold goes on")
        listeners[PORTS[1]] = serve(cluster, PORTS[1])
        cluster.wait_until(lambda: reached(cluster, FOLLOWER) == set(PORTS[:2]), "the server that has returned is used")

        minuteman(cluster, READER, "confirm", "--yes")
        for node in READER, FOLLOWER:
            cluster.wait_until(lambda node=node: not count_in_backends(cluster, node, "held back"), "the removal is applied")
            assert reached(cluster, node) == {PORTS[0]}
