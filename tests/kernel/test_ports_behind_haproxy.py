"""The recipe of docs/how-to/host-port.md: two hosts behind a real HAProxy are drained and rebooted in turn."""

import contextlib
import re
import signal
import socket
import subprocess
import sys
import textwrap
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from socketserver import TCPServer, ThreadingMixIn

import pytest

from pyminuteman.host.sysctls import write_sysctl
from pyminuteman.ipvs import IPVSTable, Scope
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.tools import tool
from tests.support.waiting import PATIENCE_SECONDS

pytestmark = pytest.mark.kernel(timeout=600)

HOSTS, SERVER, BALANCER = (0, 1), 2, 3
VIP = "tcp://11.0.0.1:80"
CHUNK, CHUNKS = b"x" * 10_000, 24
PAGE = Path(__file__).parents[2] / "docs/how-to/host-port.md"
HAPROXY = """
global
    maxconn 200
listen web
    bind 127.0.0.1:8000
    balance roundrobin
    option redispatch 1
    timeout connect 5s
    timeout client 1m
    timeout server 1m
    server one {0}:80 check
    server two {1}:80 check
"""


class Server(ThreadingMixIn, HTTPServer):
    server_bind = TCPServer.server_bind  # without a lookup of its name
    daemon_threads = True


class Handler(BaseHTTPRequestHandler):
    """Answers with the host that the request has passed, and the size of its body."""

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.wfile.write(f"HTTP/1.0 200 OK\r\n\r\n{self.client_address[0]} {len(body)}".encode())


def keep_posting(cluster: DaemonCluster, chunks: int, passed: list[str], end: threading.Event) -> None:
    """Send requests until the first one fails. An upload takes 12 s, which is longer than half-open checks hold a drain."""

    def body() -> Iterator[bytes]:
        for _ in range(chunks):
            end.wait(0.5)
            yield CHUNK

    with cluster.namespaces.inside(BALANCER):
        while not end.wait(0.1):
            with contextlib.closing(HTTPConnection("127.0.0.1", 8000, timeout=30)) as connection:
                connection.request("POST", "/", body(), {"Content-Length": str(chunks * len(CHUNK))})
                answer = connection.getresponse().read().decode()
            host, _, size = answer.partition(" ")
            assert (host in map(cluster.address, HOSTS), size) == (True, str(chunks * len(CHUNK))), repr(answer)
            passed.append(host)


def accepts(cluster: DaemonCluster, address: str, port: int) -> bool:
    with cluster.namespaces.inside(BALANCER), socket.socket() as client:
        client.settimeout(2)
        return client.connect_ex((address, port)) == 0


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[DaemonCluster]:
    haproxy = tool("haproxy")
    recipe = textwrap.dedent(re.findall(r"```toml\n(.*?)```", PAGE.read_text(), re.DOTALL)[0])
    with DaemonCluster(4, tmp_path) as made, contextlib.ExitStack() as stack:
        with made.namespaces.inside(SERVER):
            server = stack.enter_context(Server((made.address(SERVER), 8080), Handler))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        stack.callback(server.shutdown)
        for host in HOSTS:
            config = made.directory(host) / "config.toml"
            config.write_text(config.read_text() + recipe.replace("tcp://web@docker:80", VIP))
            made.say(host, f'[[vip]]\nlisten = "{VIP}"\nbackend = ["{made.address(SERVER)}:8080"]\n')
            with made.namespaces.inside(host):
                write_sysctl("net.ipv4.ip_forward", "1")
        made.start(HOSTS)
        made.wait_until(lambda: all(accepts(made, made.address(host), 80) for host in HOSTS), "ports open", PATIENCE_SECONDS)
        (tmp_path / "haproxy.cfg").write_text(HAPROXY.format(*map(made.address, HOSTS)))
        made.namespaces.start(BALANCER, [haproxy, "-db", "-f", str(tmp_path / "haproxy.cfg")])
        made.wait_until(lambda: accepts(made, "127.0.0.1", 8000), "HAProxy listens")
        yield made


def reboot(cluster: DaemonCluster, host: int) -> None:
    cluster.signal(host, signal.SIGPWR)
    cluster.wait_ended(host)
    cluster.namespaces.take_down([host])
    with IPVSTable(scope=Scope.everything(), netns=cluster.netns(host)) as table:
        table.flush()
        cluster.revive([host])
        cluster.wait_until(lambda: len(list(table)) == 2, "it has its VIP and its port again", PATIENCE_SECONDS)


def drain_and_reboot(cluster: DaemonCluster, host: int, passed: list[str]) -> None:
    other, address = 1 - host, cluster.address(host)

    def has_half_open_checks() -> bool:
        with cluster.table(host) as table:
            return any(connection.state == "SYN_RECV" for connection in table.connections())

    cluster.wait_until(has_half_open_checks, "HAProxy checks it")
    # The kernel keeps those checks for 60 s, so this wait would run out if they counted.
    words = ["drain", "node", f"n{host}", "--yes", "--wait", "45s", "--socket", str(cluster.socket(other))]
    subprocess.run([sys.executable, "-m", "pyminuteman", *words], check=True, timeout=2 * PATIENCE_SECONDS)
    reboot(cluster, host)
    assert not accepts(cluster, address, 80), "it is still drained"
    passed.clear()
    cluster.post(other, "/v1/undrain", {"node": f"n{host}"})
    cluster.wait_until(lambda: address in passed, "HAProxy uses it again")


def test_no_request_or_upload_fails_while_both_hosts_are_rebooted_in_turn(cluster: DaemonCluster) -> None:
    requests: list[str] = []
    uploads: list[str] = []
    end = threading.Event()
    with ThreadPoolExecutor(9) as pool:
        clients = [pool.submit(keep_posting, cluster, 0, requests, end)]
        try:
            for host in HOSTS:
                clients += [pool.submit(keep_posting, cluster, CHUNKS, uploads, end) for _ in range(4)]
                uploads.clear()
                drain_and_reboot(cluster, host, requests)
                assert cluster.address(host) in uploads
        finally:
            end.set()
            for client in clients:
                client.result()
