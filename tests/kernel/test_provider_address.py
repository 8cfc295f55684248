"""The example that moves a provider's floating address, against a mock of a provider on each node's loopback."""

import socket
import sys
import threading
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from tests.conftest import ROOT
from tests.support.balanced_host import Server
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.cluster.owned_namespaces import run_lines
from tests.support.patience import PATIENT_DAEMONS

pytestmark = pytest.mark.kernel(timeout=300)

NODES, SERVER, ADDRESS = (0, 1, 2), 3, "11.0.0.1"
DETECTION = dict.fromkeys(PATIENT_DAEMONS, "2.0")
"""A busy machine must not make a node seem dead, but the test waits for one death."""
COMMAND = """#!/bin/bash
exec 3<>/dev/tcp/127.0.0.1/8000 && printf 'GET /%s/%s HTTP/1.0\r\n\r\n' "$1" "$2" >&3 && tail -n 1 <&3
"""


class Provider(BaseHTTPRequestHandler):
    def do_GET(self):
        _, verb, name = self.path.split("/")
        if verb == "set":
            self.server.moves.append(name)
        self.send_response(200)
        self.end_headers()
        self.wfile.write("".join(self.server.moves[-1:]).encode() + b"\n")

    def log_message(self, *_):
        pass


def test_the_address_leaves_a_node_that_reaches_no_backend_is_drained_or_dies(tmp_path):
    def outages(node):
        return [vip["outage"] for vip in cluster.ask(node, "/v1/backends")["vips"]]

    def moves_to(name):
        cluster.wait_until(lambda: moves[-1:] == [name], f"the address goes to {name}")

    command, moves = tmp_path / "provider", []
    command.write_text(COMMAND)
    command.chmod(0o755)
    with ExitStack() as stack:
        cluster = stack.enter_context(DaemonCluster(SERVER + 1, tmp_path, settings=DETECTION))
        with cluster.namespaces.inside(SERVER):
            stack.callback(Server(socket.create_server(("", 80)), "web").close)
        # The server answers no HTTP, so this check is wrong on every node. That must not move the address.
        check = '{ kind = "http", interval = "0.5s", timeout = "0.5s" }'
        vip = f'[[vip]]\nlisten = "tcp://{ADDRESS}:80"\nbackend = ["{cluster.address(SERVER)}:80"]\ncheck = {check}\n'
        for node in NODES:
            cluster.say(node, vip)
        cluster.start(NODES)
        for node in NODES:
            cluster.wait_until(lambda node=node: cluster.ask(node, "/v1/status")["members"]["alive"] == 3, "all are members")
            cluster.wait_until(lambda node=node: outages(node) == ["failed_open"], "the check fails")
        for node in NODES:
            with cluster.namespaces.inside(node):
                mock = stack.enter_context(HTTPServer(("127.0.0.1", 8000), Provider))
            mock.moves = moves
            threading.Thread(target=mock.serve_forever, daemon=True).start()
            stack.callback(mock.shutdown)
            words = [sys.executable, str(ROOT / "examples/expose/provider/floating_by_api.py"), ADDRESS, str(command)]
            mover = cluster.namespaces.start(node, [*words, "--socket", str(cluster.socket(node))])
            stack.callback(mover.wait)
            stack.callback(mover.terminate)
            moves_to("n0")

        run_lines([f"route add blackhole {cluster.address(0)}"], namespace=cluster.namespaces.namespace(SERVER))
        moves_to("n1")
        run_lines([f"route delete {cluster.address(0)}"], namespace=cluster.namespaces.namespace(SERVER))
        cluster.post(2, "/v1/drain", {"node": "n0"})
        cluster.post(2, "/v1/drain", {"node": "n1"})
        moves_to("n2")
        cluster.post(2, "/v1/undrain", {"node": "n1"})
        cluster.wait_until(lambda: not cluster.ask(1, "/v1/members")["members"][0]["drained"], "n1 is back in service")
        cluster.panic([2])
        moves_to("n1")
    assert moves == ["n0", "n1", "n2", "n1"]
