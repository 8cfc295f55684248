"""Two nodes with a floating address, whose VIPs have their servers on the standby."""

import json
import socket
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.support.lan import CLIENTS, Lan, place

DEFAULT, KEEP, PLAIN, CONTAINER = 80, 81, 82, 83
SERVER_PORT = 8090


class TwoNodes:
    """A holder, and a second node that has the servers."""

    def __init__(self, lan: Lan) -> None:
        self.lan = lan
        self.holder, self.other = 0, 1
        self.server = lan.address(self.other)
        self.family = socket.AF_INET6 if lan.ipv6 else socket.AF_INET
        self.ip = "ip -6" if lan.ipv6 else "ip"
        own, plain = place(self.server, SERVER_PORT), place(lan.backends[0], 8080)
        self.vips = self.vip(DEFAULT, [own]) + self.vip(DEFAULT, [own], protocol="udp") + self.vip(PLAIN, [plain])
        self.vips += self.vip(KEEP, [own, plain]) + 'client_address = "keep"\n'
        lan.say(self.vips)
        for node in lan.nodes:
            lan.configure(node, f'host.floating = ["{lan.floating}"]')
        lan.cluster.start([self.holder])
        lan.until(lambda: lan.answerers() == {self.holder}, "the first node holds the address")
        lan.cluster.start([self.other])

    def vip(self, port: int, backends: list[str], protocol: str = "tcp") -> str:
        return f'[[vip]]\nlisten = "{protocol}://{place(self.lan.floating, port)}"\nbackend = {json.dumps(backends)}\n'

    def seen(self, client: str | int, port: int = DEFAULT) -> list[str]:
        return self.lan.greeting(client, port=port, seconds=2)[1:]

    def wait_until_ready(self) -> None:
        """A daemon that has just been started may not run yet, although its host works."""
        lan = self.lan
        lan.until(lambda: all(lan.cluster.ask(node, "/v1/backends")["vips"] for node in lan.nodes), "both daemons run")
        self.wait_until_kept()

    def wait_until_kept(self, ports: tuple[int, ...] = (DEFAULT, KEEP)) -> None:
        for port in ports:
            self.lan.until(
                lambda port=port: self.seen("far", port) == [self.lan.address("far")], f"port {port} keeps addresses"
            )

    def wait_until_masqueraded(self) -> None:
        self.lan.until(lambda: self.seen("far") == [self.lan.address(self.holder)], "the default masquerades")
        self.lan.until(lambda: self.rows(KEEP)[self.server]["cause"] == "masqueraded", "keep leaves the server out")
        assert self.seen("far", KEEP) == []

    def rows(self, port: int) -> dict[str, dict]:
        vips = self.lan.cluster.ask(self.holder, "/v1/backends")["vips"]
        return {
            row["address"]: row for vip in vips if (vip["protocol"], vip["port"]) == ("tcp", port) for row in vip["backends"]
        }

    @contextmanager
    def open_connections(self) -> Iterator[list[socket.socket]]:
        """They must survive the block."""
        with ExitStack() as stack:
            ends = [stack.enter_context(self.lan.connect(client, port=port)) for client in CLIENTS for port in (DEFAULT, KEEP)]
            assert all(end.recv(100) for end in ends)
            yield ends
            assert_echo(ends)

    def command(self, node: int, words: str) -> str:
        return self.lan.run(node, f"{sys.executable} -m pyminuteman {words}")


def assert_echo(ends: list[socket.socket]) -> None:
    for end in ends:
        end.sendall(b"?")
        assert end.recv(1) == b"?"


@contextmanager
def two_nodes(directory: Path, *, ipv6: bool) -> Iterator[TwoNodes]:
    with Lan(directory, 2, ipv6=ipv6) as lan, lan.serving([1], SERVER_PORT):
        for node in lan.nodes:
            lan.sysctl(node, "ipv4/conf/all/rp_filter", 1)
        # So the address never moves to the servers' host, which does not need to forward for them.
        lan.sysctl(1, "ipv6/conf/all/forwarding" if ipv6 else "ipv4/ip_forward", 0)
        yield TwoNodes(lan)
