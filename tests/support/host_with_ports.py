"""A balancing host that offers its VIPs at ports of its own addresses."""

import contextlib
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator

from tests.support.balanced_host import HOST, OUTSIDE, BalancedHost
from tests.support.lan import place
from tests.support.waiting import PATIENCE_SECONDS, until


class HostWithPorts(BalancedHost):
    def write(self, ports: dict[str, str]) -> None:
        path = self.cluster.directory(HOST) / "config.toml"
        rows = "".join(f'"{at}" = "{vip}"\n' for at, vip in ports.items())
        path.write_text(path.read_text().partition("[host.ports]")[0] + f"[host.ports]\n{rows}")

    def reload(self, ports: dict[str, str]) -> None:
        self.write(ports)
        self.cluster.post(HOST, "/v1/reload")

    def open(self, vip: str, version: int = 4) -> tuple[str, int]:
        """Replace all ports by a new one, and wait until the packet filter has it."""
        at = self.address(HOST, version), self.new_port()
        self.reload({place(*at): vip})
        self.wait(lambda: self.is_listed(at))
        return at

    def is_listed(self, at: tuple[str, int]) -> bool:
        if os.access("/usr/sbin/nft", os.X_OK):
            return f" . {at[1]}" in self.run(HOST, "nft", "list", "table", "inet", "minuteman")
        return f" {at[1]} " in self.run(HOST, "ip6tables-save" if ":" in at[0] else "iptables-save")

    def retries(self, at: tuple[str, int]) -> bool:
        """Whether the rules of the second chance have the port."""
        if os.access("/usr/sbin/nft", os.X_OK):
            parts = self.run(HOST, "nft", "list", "ruleset").split("\ntable ")
        else:
            parts = self.run(HOST, "ip6tables-save" if ":" in at[0] else "iptables-save").splitlines()
        return any("retry" in part.lower() and f" {at[1]}" in part for part in parts)

    def wait(self, condition: Callable[[], object]) -> None:
        until(condition, lambda: self.cluster.log(HOST)[-3000:])

    def wait_gone(self, at: tuple[str, int]) -> None:
        with self.cluster.table(HOST) as table:
            self.wait(lambda: at not in {(service.key.address, service.key.port) for service in table.snapshot()})
        self.wait(lambda: not self.is_listed(at))

    def connect(self, at: tuple[str, int], node: int = OUTSIDE) -> socket.socket:
        client = self._stack.enter_context(self.socket(node, 6 if ":" in at[0] else 4))
        client.connect(at)
        return client

    def answers(self, at: tuple[str, int], node: int = OUTSIDE) -> set[str]:
        names = set()
        for _ in range(4):
            try:
                with self.connect(at, node) as client:
                    names.add(talk(client))
            except OSError as error:
                names.add(type(error).__name__)
        return names

    def problems(self) -> str:
        return str(self.cluster.ask(HOST, "/v1/status")["problems"])

    def minuteman(self, *words: str) -> subprocess.CompletedProcess[str]:
        command = self.cluster.namespaces.command_inside(HOST, [sys.executable, "-m", "pyminuteman", *words])
        environment = os.environ | {"MINUTEMAN_SOCKET": str(self.cluster.socket(HOST))}
        return subprocess.run(command, capture_output=True, text=True, check=False, timeout=PATIENCE_SECONDS, env=environment)

    def start(self) -> None:
        self.cluster.start([HOST])
        self.cluster.wait_until(lambda: self.cluster.ask(HOST, "/v1/backends")["vips"], "it has its VIPs", PATIENCE_SECONDS)

    @contextlib.contextmanager
    def stopped(self, number: int = signal.SIGTERM) -> Iterator[None]:
        self.cluster.signal(HOST, number)
        self.cluster.wait_ended(HOST, PATIENCE_SECONDS)
        try:
            yield
        finally:
            self.start()


def talk(client: socket.socket) -> str:
    client.sendall(b"who")
    return client.recv(99).decode()
