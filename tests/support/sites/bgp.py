"""Three nodes that are set up as the page on BGP says, each with a link of its own to a router.

The cluster's LAN is their private network, which has one server. The client is behind the router.
"""

import contextlib
import re
import socket
import subprocess
import sys
import textwrap
import threading
import time
from collections.abc import Callable, Collection, Iterator
from pathlib import Path

from pyminuteman.addresses import format_endpoint
from tests.conftest import ROOT
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.documents import blocks
from tests.support.tools import tool

PAGE = ROOT / "docs/how-to/rented-servers.md"
ADDRESSES = "192.0.2.100", "2001:db8:100::1"
NODES = 0, 1, 2
SERVER, ROUTER, CLIENT, SIZE = 3, 4, 5, 6
PORT = 8080

_PEER = "protocol bgp {{ local as 65000; neighbor {} as 65001; connect delay time 1; {} {{ import all; export none; }}; }}\n"
_ROUTER = """router id 10.1.9.254;
protocol device {}
protocol kernel { merge paths on; ipv4 { export all; }; }
protocol kernel { merge paths on; ipv6 { export all; }; }
"""


def recipe(section: str, node: int) -> str:
    """The page's configuration, with the addresses of a node's own link to the router."""
    (lines,) = (lines for title, _, _, lines in blocks(PAGE) if title == section)
    return "\n".join([*lines, ""]).replace("10.1.1.", f"10.1.{node + 1}.").replace("db8:1::", f"db8:{node + 1}::")


class BGPSite:
    def __init__(self, cluster: DaemonCluster) -> None:
        self.cluster, self._namespaces = cluster, cluster.namespaces
        self._namespaces.take_down([ROUTER, CLIENT])
        settings = textwrap.dedent(re.findall(r"(?ms)```toml\n( *\[ipvs\].*?)^ *```", PAGE.read_text())[0])
        for node in (*NODES, CLIENT):
            self._plug(node)
        for node in NODES:
            self.edit(node, '[ipvs]\nmanaged = ["11.0.0.0/8"]\n', settings)
        for node in (*NODES, ROUTER):
            self.forward(node, is_on=True)
        for family in "ipv4", "ipv6":  # by addresses and ports. Policy 1 would take the hash that the client's socket has
            self._set(ROUTER, f"{family}/fib_multipath_hash_fields", 0x37)
            self._set(ROUTER, f"{family}/fib_multipath_hash_policy", 3)
        self.status = 200
        self.start_server()

    # The network

    def _plug(self, node: int) -> None:
        link, device = node + 1, f"to{node}"
        self.ip(ROUTER, f"link add {device} up type veth peer name public netns {self._namespaces.namespace(node)}")
        self.ip(
            ROUTER, f"address add 10.1.{link}.254/24 dev {device}", f"address add 2001:db8:{link}::fe/64 dev {device} nodad"
        )
        self.ip(
            node,
            "link set public up",
            f"address add 10.1.{link}.1/24 dev public",
            f"address add 2001:db8:{link}::1/64 dev public nodad",
            f"route add default via 10.1.{link}.254",
            f"route add default via 2001:db8:{link}::fe",
        )

    def ip(self, node: int, *lines: str, family: str = "") -> str:
        command = ["ip", *family.split(), "-n", self._namespaces.namespace(node), "-batch", "-"]
        return subprocess.run(command, input="\n".join(lines), text=True, stdout=subprocess.PIPE, check=True).stdout

    def _set(self, node: int, name: str, value: int) -> None:
        with self._namespaces.inside(node):
            Path("/proc/sys/net", name).write_text(str(value))

    def forward(self, node: int, *, is_on: bool) -> None:
        self._set(node, "ipv4/ip_forward", int(is_on))
        self._set(node, "ipv6/conf/all/forwarding", int(is_on))

    # Routing daemons

    def start_routing(self) -> None:
        peers = ""
        for node in NODES:
            self.start_speaker(node)
            peers += _PEER.format(f"10.1.{node + 1}.1", "ipv4") + _PEER.format(f"2001:db8:{node + 1}::1", "ipv6")
        self._start_bird(ROUTER, _ROUTER + peers)

    def start_speaker(self, node: int) -> None:
        self._start_bird(node, recipe("BIRD", node))

    def _start_bird(self, node: int, text: str) -> None:
        directory = self.cluster.directory(node)
        (directory / "bird.conf").write_text(text)
        self._namespaces.start(node, [tool("bird", "bird2"), "-f", "-c", "bird.conf", "-s", "bird.ctl"], cwd=directory)

    def announcers(self, address: str) -> set[int]:
        """The nodes to which the router's kernel sends the clients of an address."""
        shown = self.ip(ROUTER, f"route show {address}", family="-6" if ":" in address else "-4")
        return set(map(int, re.findall(r"dev to(\d)", shown)))

    def wait_announced(self, nodes: Collection[int]) -> None:
        self.wait(lambda: all(self.announcers(address) == set(nodes) for address in ADDRESSES))

    def stays_announced(self, *, seconds: float) -> None:
        end = time.perf_counter() + seconds
        while time.perf_counter() < end:
            assert [self.announcers(address) for address in ADDRESSES] == [set(NODES)] * len(ADDRESSES)
            time.sleep(0.1)

    def routes(self, node: int) -> set[str]:
        return set(re.findall(r"(?m)^(\S+) dev lo table 77 ", self.ip(node, "route show table all")))

    @contextlib.contextmanager
    def watching_routes(self, node: int) -> Iterator[list[str]]:
        """After the block, the list has every change of table 77."""
        changes: list[str] = []
        monitor = self._namespaces.start(node, ["ip", "monitor", "route"], stdout=subprocess.PIPE, text=True)
        try:
            yield changes
        finally:
            monitor.terminate()
            changes += [line for line in monitor.communicate()[0].splitlines() if "table 77" in line]

    # The daemons

    def edit(self, node: int, old: str, new: str) -> None:
        path = self.cluster.directory(node) / "config.toml"
        assert old in path.read_text()
        path.write_text(path.read_text().replace(old, new))

    def define(self, more: str = "", nodes: Collection[int] = NODES) -> None:
        servers = str(self._namespaces.address(SERVER)), str(self._namespaces.address6(SERVER))
        vips = [
            f'[[vip]]\nlisten = "tcp://{format_endpoint(address, 80)}"\nbackend = ["{format_endpoint(server, PORT)}"]\n{more}\n'
            for address, server in zip(ADDRESSES, servers, strict=True)
        ]
        for node in NODES:
            self.cluster.say(node, "".join(vips) if node in nodes else "# none")

    def stop(self, node: int, number: int) -> None:
        self.cluster.signal(node, number)
        self.cluster.wait_ended(node)

    def minuteman(self, node: int, *words: str) -> None:
        assert self._namespaces.start(node, [sys.executable, "-m", "pyminuteman", *words]).wait(90) == 0

    def states(self, node: int) -> set[str]:
        return {row["state"] for row in self.cluster.ask(node, "/v1/status")["export"]}

    def fails_open(self, node: int) -> bool:
        problems = self.cluster.ask(node, "/v1/status")["problems"]
        return sum(problem["kind"] == "failed_open" for problem in problems) == len(ADDRESSES)

    def wait(self, condition: Callable[[], object]) -> None:
        try:
            self.cluster.wait_until(condition, "the site gets there", 40)
        except TimeoutError as error:
            error.add_note(f"announced by {[self.announcers(address) for address in ADDRESSES]}")
            for node in NODES:
                error.add_note(f"n{node} has the routes {self.routes(node)}\n{self.cluster.log(node)[-1500:]}")
            raise

    # Traffic

    def start_server(self) -> None:
        """It answers with :attr:`status`, and the address of the node through which the connection has come."""
        with self._namespaces.inside(SERVER):
            self._server = server = socket.create_server(("::", PORT), family=socket.AF_INET6, dualstack_ipv6=True)

        def serve() -> None:
            while server.fileno() >= 0:
                with contextlib.suppress(OSError):
                    connection, peer = server.accept()
                    with connection:
                        connection.send(f"HTTP/1.0 {self.status} X\r\n\r\n{peer[0]}".encode())

        threading.Thread(target=serve, daemon=True).start()

    def stop_server(self) -> None:
        with contextlib.suppress(OSError):
            self._server.shutdown(socket.SHUT_RDWR)
        self._server.close()

    def nodes_that_serve(self, address: str) -> set[int]:
        """Make so many connections that each node gets some."""
        nodes = set()
        with self._namespaces.inside(CLIENT):
            for _ in range(40):
                with socket.create_connection((address, 80), 10) as connection:
                    nodes.add(int(connection.recv(99)[-1:]) - 1)
        return nodes
