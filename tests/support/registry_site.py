"""Two hosts with daemons, servers and clients, and a third for a registry. Use it in tests with the mark ``kernel``."""

import socket
import threading
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.patience import PATIENT_DAEMONS
from tests.support.waiting import PATIENCE_SECONDS

REGISTRY, HOSTS = 0, (1, 2)
VIP, PORT, SERVER_PORT = "11.0.0.1", 80, 31001
SERVERS = {host: f"web.{host}" for host in HOSTS}
"""What each host's server answers."""
_IN_A_ROW = 10
_SOURCE = """
[[source]]
name = "registry"
place = "{place}"
[[policy.rule]]
source = "registry"
vip_networks = ["11.0.0.0/8"]
backend_networks = ["10.61.0.0/16"]
"""


class Site:
    """Its clients open one connection after another. ``outcomes`` has, by host, each server's answer or the error."""

    def __init__(self, cluster: DaemonCluster, stack: ExitStack) -> None:
        self.cluster, self.namespaces, self.address = cluster, cluster.namespaces, cluster.address
        self.outcomes: dict[int, list[str]] = {host: [] for host in HOSTS}
        self._stack = stack
        self._pool = stack.enter_context(ThreadPoolExecutor(2 * len(HOSTS)))
        self._is_over = threading.Event()
        stack.callback(self._is_over.set)

    def start_servers(self) -> None:
        for host in HOSTS:
            with self.namespaces.inside(host):
                listener = self._stack.enter_context(socket.create_server((self.address(host), SERVER_PORT)))
            self._stack.callback(listener.shutdown, socket.SHUT_RDWR)
            self._pool.submit(_serve, listener, SERVERS[host])

    def start_daemons(self, places: Mapping[int, str]) -> None:
        """Start them with these sources, and then the clients."""
        for host in HOSTS:
            with (self.cluster.directory(host) / "config.toml").open("a") as config:
                config.write(_SOURCE.format(place=places[host]))
        self.cluster.start(HOSTS)
        for host in HOSTS:
            self.wait_until(lambda host=host: self._reaches_all(host), f"n{host} reaches both servers")
        for host in HOSTS:
            self._pool.submit(self._keep_connecting, host)

    def wait_until(self, condition: Callable[[], object], what: str) -> None:
        self.cluster.wait_until(condition, what, 2 * PATIENCE_SECONDS)

    def wait_for_sources(self, *hosts: int, is_failing: bool) -> None:
        """Wait until these daemons have noticed that their registry is away, or back."""
        for host in hosts:
            self.wait_until(lambda host=host: self._is_failing(host) == is_failing, f"n{host}'s source fails: {is_failing}")
        self.expect_no_failure()

    def has_failed(self) -> bool:
        return any(set(outcomes) - set(SERVERS.values()) for outcomes in self.outcomes.values())

    def expect_no_failure(self) -> None:
        """Wait for some more connections, and check all so far."""
        enough = {host: len(self.outcomes[host]) + _IN_A_ROW for host in HOSTS}
        self.wait_until(lambda: all(len(self.outcomes[host]) >= enough[host] for host in HOSTS), "more connections")
        for host, outcomes in self.outcomes.items():
            failures = [outcome for outcome in outcomes if outcome not in SERVERS.values()]
            assert not failures, f"n{host}: {len(failures)} of {len(outcomes)} connections failed\n{self.cluster.log(host)}"

    def expect_both_servers(self) -> None:
        for host, outcomes in self.outcomes.items():
            begin = len(outcomes)
            self.wait_until(lambda: set(outcomes[begin:]) >= set(SERVERS.values()), f"n{host} uses both servers")  # noqa: B023 - called at once
        self.expect_no_failure()

    def _is_failing(self, host: int) -> bool:
        (source,) = (source for source in self.cluster.ask(host, "/v1/status")["sources"] if source["name"] == "registry")
        return source["state"] == "failing"

    def _reaches_all(self, host: int) -> bool:
        with self.cluster.table(host) as table:
            if sum(bool(row.weight) for _, rows in table.snapshot().items() for row in rows) < len(HOSTS):
                return False
        return {self._connect(host) for _ in range(_IN_A_ROW)} == set(SERVERS.values())

    def _keep_connecting(self, host: int) -> None:
        while not self._is_over.wait(0.05):
            self.outcomes[host].append(self._connect(host))

    def _connect(self, host: int) -> str:
        try:
            with self.namespaces.inside(host), socket.create_connection((VIP, PORT), PATIENCE_SECONDS) as connection:
                return connection.recv(100).decode()
        except OSError as error:
            return repr(error)


def _serve(listener: socket.socket, name: str) -> None:
    with suppress(OSError):  # accept() fails at the end
        while True:
            connection, _ = listener.accept()
            with connection, suppress(OSError):  # a health check does not wait for the answer
                connection.sendall(name.encode())


@contextmanager
def open_site(directory: Path) -> Iterator[Site]:
    with DaemonCluster(1 + len(HOSTS), directory, settings=PATIENT_DAEMONS) as cluster, ExitStack() as stack:
        yield Site(cluster, stack)
