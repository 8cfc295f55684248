"""A site whose backends pass the default check and can still fail their clients."""

import contextlib
import re
import signal
import socket
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

from pyminuteman.ipvs import Destination
from tests.support.balanced_host import CONTAINER, FAMILIES, HOST, VIPS, BalancedHost, Server
from tests.support.waiting import until

ROUND_ROBIN = 'scheduler = "rr"'


class MoodyServer(Server):
    """It can close each connection at once, or freeze. It also closes without an answer if a request has its name."""

    def __init__(self, listener: socket.socket, name: str) -> None:
        self.closes = False
        self.awake = threading.Event()
        self.awake.set()
        super().__init__(listener, name)

    def _answer(self, connection: socket.socket) -> None:
        with connection, contextlib.suppress(OSError):
            if self.closes:
                connection.shutdown(socket.SHUT_WR)
                connection.recv(99)  # an unread request would cause a reset, after which IPVS soon stops counting it
                return
            self.awake.wait()
            while (request := connection.recv(99)) and self.name.encode() not in request:
                connection.sendall(self.name.encode())


class Site(BalancedHost):
    engine = ""
    listings: tuple[str, ...] = ()
    """The commands that list the packet filter's rules."""

    def vip(self, version: int, nodes: tuple[int, ...], more: str = "") -> tuple[int, list[MoodyServer]]:
        """A new TCP VIP that has all its backends in use, and their servers."""
        port, servers = self.new_port(), []
        for node in nodes:
            with self.cluster.namespaces.inside(node):
                listener = socket.create_server((self.address(node, version), port), family=FAMILIES[version])
            servers.append(MoodyServer(listener, f"n{node}"))
            self.close_later(servers[-1].close)
        self.claim(version, port, nodes, more)
        until(lambda: len(self.in_use(port)) == len(nodes), self.log)
        until(lambda: set(self.who(version, port, (CONTAINER, HOST))) <= {server.name for server in servers}, self.log)
        return port, servers

    def close_later(self, close: Callable[[], None]) -> None:
        self._stack.callback(close)

    def log(self) -> str:
        return self.cluster.log(HOST)[-3000:]

    def is_sampled(self, port: int) -> bool:
        rules = "".join(self.run(HOST, *command.split()) for command in self.listings)
        return re.search(rf"(--ctorigdstport| \.) {port}\b", rules) is not None

    def rows(self, port: int) -> list[Destination]:
        with self.cluster.table(HOST) as table:
            return [row for service, rows in table.snapshot().items() if service.key.port == port for row in rows]

    def in_use(self, port: int) -> set[str]:
        """The addresses of the backends that the kernel uses without a limit."""
        return {row.address for row in self.rows(port) if row.weight and not row.upper_threshold}

    def reasons(self, port: int) -> list[str]:
        """Why backends of this VIP are left out."""
        rows = [row for vip in self.cluster.ask(HOST, "/v1/backends")["vips"] for row in vip["backends"]]
        return [row["reason"] for row in rows if row["port"] == port and row["cause"]]

    def events(self, port: int) -> list[str]:
        events = self.cluster.ask(HOST, "/v1/events?format=json&since=0")["events"]
        return [event["text"] for event in events if f":{port}" in event["text"]]

    def request(self, client: int, version: int, port: int, text: bytes = b"who") -> socket.socket:
        connection = self.socket(client, version)
        connection.connect((VIPS[version], port))
        connection.sendall(text)
        return connection

    def answers(self, client: int, version: int, port: int, count: int = 6, text: bytes = b"who") -> list[str]:
        """Who answers so many requests, one after the other. The name is empty if the server closes instead."""
        names = []
        for _ in range(count):
            with self.request(client, version, port, text) as connection:
                names.append(connection.recv(99).decode())
        return names

    def wait_until_passed_over(self, node: int, version: int, port: int, traffic: Callable[[], object]) -> None:
        def is_passed_over() -> bool:
            traffic()
            return self.address(node, version) not in self.in_use(port)

        until(is_passed_over, lambda: f"n{node} is passed over\n{self.log()}")

    @contextlib.contextmanager
    def frozen_daemon(self) -> Iterator[None]:
        self.cluster.signal(HOST, signal.SIGSTOP)
        try:
            until(lambda: "T (stopped)" in Path(f"/proc/{self.cluster.pid(HOST)}/status").read_text())
            yield
        finally:
            self.cluster.signal(HOST, signal.SIGCONT)


class Collector(threading.Thread):
    """Keeps the datagrams that it gets, and answers them if it is told to."""

    def __init__(self, site: Site, node: int, version: int, port: int, *, answers: bool, address: str = "") -> None:
        super().__init__(daemon=True)
        self.received: set[bytes] = set()
        self.last_sender = ""
        self.checks = 0
        self._answers, self._ends = answers, False
        self._socket = site.socket(node, version, socket.SOCK_DGRAM)
        self._socket.bind((address or site.address(node, version), port))
        self._socket.settimeout(0.2)
        self.start()

    def run(self) -> None:
        with self._socket:
            while not self._ends:
                with contextlib.suppress(TimeoutError):
                    datagram, sender = self._socket.recvfrom(99)
                    if not datagram:
                        self.checks += 1
                        continue
                    self.last_sender = sender[0]
                    self.received.add(datagram)
                    if self._answers:
                        self._socket.sendto(datagram, sender)

    def close(self) -> None:
        self._ends = True
        self.join()
