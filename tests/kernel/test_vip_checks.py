"""A VIP's own check, and the settings that choose among its backends, as clients see them.

Three daemons have default settings.
"""

import contextlib
import signal
import socket
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator

import pytest

from pyminuteman.controller.backends.checks.long_failures import LONG_SECONDS
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.listeners import end_listener
from tests.support.waiting import PATIENCE_SECONDS, until

pytestmark = pytest.mark.kernel

ZONES = ("east", "east", "west")
NODES = range(len(ZONES))
TIMES = 'interval = "300ms", timeout = "10s"'
"""A failure is noticed soon, and a busy machine causes none."""
CHECK = f'check = {{ kind = "http", path = "/health", {TIMES} }}'


class Server:
    """Answers with its name, by HTTP or by UDP. While it is not well, it fails its check and still serves clients."""

    def __init__(self, cluster: DaemonCluster, node: int, name: str, kind: socket.SocketKind) -> None:
        self.name, self.is_well = name, True
        self.failure, self.checks = 503, 0
        with cluster.namespaces.inside(node):
            self.socket = socket.socket(type=kind)
        self.socket.bind((cluster.address(node), 0))
        self.address, self.port = self.socket.getsockname()
        if kind == socket.SOCK_STREAM:
            self.socket.listen(128)
        threading.Thread(target=self._serve, daemon=True).start()

    def row(self, more: str = "") -> str:
        """Its table in a file of VIPs."""
        return f'[[vip.backend]]\naddress = "{self.address}"\nport = {self.port}\n{more}\n'

    def _serve(self) -> None:
        with contextlib.suppress(OSError):  # it was ended
            while self.socket.type == socket.SOCK_STREAM:
                threading.Thread(target=self._answer, args=self.socket.accept()[:1], daemon=True).start()
            while (received := self.socket.recvfrom(4096))[1]:
                health = "pong" if self.is_well else "busy"
                self.socket.sendto((health if received[0] == b"ping" else self.name).encode(), received[1])

    def _answer(self, connection: socket.socket) -> None:
        with connection, contextlib.suppress(OSError):  # a check may reset its connection
            is_check = b"/health" in connection.recv(4096)
            status = self.failure if is_check and not self.is_well else 200
            self.checks += is_check
            connection.sendall(f"HTTP/1.0 {status} -\r\n\r\n{self.name}".encode())


Serve = Callable[..., Server]


class Site:
    """The cluster, and its VIPs. Each test adds its own, since a node holds back the removal of many backends."""

    def __init__(self, cluster: DaemonCluster) -> None:
        self.cluster = cluster
        self._vips: dict[str, str] = {}

    def describe(self, vip: str, *lines: str) -> None:
        """Only the file of node 0 has VIPs. The other nodes learn of them, and of the verdicts, through the cluster."""
        self._vips[vip] = "\n".join([f'[[vip]]\nlisten = "{vip}"', *lines, ""])
        self.cluster.say(0, "".join(self._vips.values()))

    def ask(self, node: int, vip: str) -> str:
        """Who answers a new connection from a node, or the name of the error."""
        protocol, address, port = vip.replace("//", "").split(":")
        with self.cluster.namespaces.inside(node):
            client = socket.socket(type=socket.SOCK_STREAM if protocol == "tcp" else socket.SOCK_DGRAM)
        with client:
            client.settimeout(PATIENCE_SECONDS / 2 if protocol == "tcp" else 1.0)  # nobody repeats a lost datagram
            try:
                client.connect((address, int(port)))
                client.send(b"GET / HTTP/1.0\r\n\r\n")
                return client.recv(4096).decode().rpartition("\n")[2]
            except OSError as error:
                return type(error).__name__

    def shares(self, node: int, vip: str, count: int = 12) -> Counter[str]:
        return Counter(self.ask(node, vip) for _ in range(count))

    def expect(self, vip: str, *answers: str) -> None:
        """Wait until the clients of each node are answered by exactly these servers. One text stands for all nodes."""
        for node, names in zip(NODES, answers * len(NODES), strict=False):
            until(
                lambda node=node, names=names: self.shares(node, vip).keys() == set(names.split()),  # type: ignore[misc]
                lambda node=node, names=names: f"n{node} reaches {names}, and not {self.shares(node, vip)}",  # type: ignore[misc]
            )

    def check(self, node: int, *words: str) -> tuple[int, str]:
        """The exit code and the output of `minuteman vips check`."""
        command = [sys.executable, "-m", "pyminuteman", "vips", "check", *words, "--socket", str(self.cluster.socket(node))]
        done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)
        return done.returncode, done.stdout + done.stderr

    def restart(self, node: int) -> None:
        """Restart a daemon, and wait until it has taken up its work."""
        cluster = self.cluster
        cluster.signal(node, signal.SIGTERM)
        cluster.wait_ended(node)
        cluster.start([node])
        cluster.wait_until(lambda: cluster.ask(node, "/v1/status"), f"n{node} answers")


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with DaemonCluster(len(ZONES), tmp_path_factory.mktemp("checks")) as cluster:
        for node, zone in enumerate(ZONES):
            config = cluster.directory(node) / "config.toml"
            config.write_text(config.read_text().replace("[node]\n", f'[node]\ntags = {{ zone = "{zone}" }}\n'))
        cluster.start(NODES)
        for node in NODES:
            cluster.wait_until(lambda node=node: cluster.ask(node, "/v1/status"), f"n{node} answers", 120)  # type: ignore[misc]
        yield Site(cluster)


@pytest.fixture
def serve(site: Site) -> Iterator[Serve]:
    with contextlib.ExitStack() as stack:

        def start(node: int, name: str, kind: socket.SocketKind = socket.SOCK_STREAM) -> Server:
            server = Server(site.cluster, node, name, kind)
            stack.callback(end_listener, server.socket)
            return server

        yield start
    for node in NODES:
        sys.stderr.write(f"--- n{node}\n{site.cluster.log(node)[-3000:]}")


def test_a_restart_neither_uses_a_replica_nor_refuses_the_clients_of_the_primary(site: Site, serve: Serve) -> None:
    primary, replica = serve(1, "primary"), serve(2, "replica")
    replica.is_well = False
    # The replica has weight 0 behind the first, and is not in the kernel's table behind the second.
    vips = {"tcp://11.0.6.1:80": "false", "tcp://11.0.6.2:80": "true"}
    for vip, cut in vips.items():
        site.describe(
            vip, CHECK, 'scheduler = "rr"', 'when_all_fail = "refuse"', f"cut_connections = {cut}", primary.row(), replica.row()
        )
    for vip in vips:
        site.expect(vip, "primary")
    answers: Counter[tuple[int, str, str]] = Counter()
    is_over = threading.Event()

    def load() -> None:
        while not is_over.wait(0.05):
            answers.update((node, vip, site.ask(node, vip)) for node in (0, 2) for vip in vips)

    client = threading.Thread(target=load)
    client.start()
    try:
        for node in (0, 2):  # the one that checks, and one that only hears of the verdicts
            site.restart(node)
            # A new VIP works only when the daemon has joined and written its table again.
            site.describe(witness := f"tcp://11.0.6.{10 + node}:80", CHECK, 'when_all_fail = "refuse"', primary.row())
            site.expect(witness, "primary")
    finally:
        is_over.set()
        client.join()
    assert answers.keys() == {(node, vip, "primary") for node in (0, 2) for vip in vips}, answers

    # The restarted nodes follow the check, and do not just keep what they had.
    primary.is_well, replica.is_well = False, True
    for vip in vips:
        site.expect(vip, "replica")


def test_a_backup_takes_over_and_gives_way(site: Site, serve: Serve) -> None:
    vip, first, second, spare = "tcp://11.0.1.1:80", serve(0, "first"), serve(1, "second"), serve(2, "spare")
    site.describe(vip, CHECK, 'scheduler = "rr"', first.row(), second.row(), spare.row("backup = true"))
    site.expect(vip, "first second")
    first.is_well = False
    site.expect(vip, "second")
    second.is_well = False
    site.expect(vip, "spare")
    first.is_well = True
    site.expect(vip, "first")


def test_connections_stay_near_and_spill_over(site: Site, serve: Serve) -> None:
    by_host, by_zone = "tcp://11.0.2.1:80", "tcp://11.0.2.2:80"
    servers = [serve(node, name) for node, name in enumerate("abc")]
    for vip, prefer in ((by_host, "host"), (by_zone, "zone")):
        site.describe(vip, CHECK, 'scheduler = "rr"', f'prefer = "{prefer}"', *(server.row() for server in servers))
    site.expect(by_host, "a", "b", "c")
    site.expect(by_zone, "a b", "a b", "c")
    servers[0].is_well = False
    site.expect(by_host, "b c", "b", "c")
    site.expect(by_zone, "b", "b", "c")  # half of the zone is enough
    servers[1].is_well = False
    site.expect(by_zone, "c")
    servers[0].is_well = servers[1].is_well = True
    site.expect(by_host, "a", "b", "c")
    site.expect(by_zone, "a b", "a b", "c")


def test_a_udp_backend_that_fails_its_check_is_taken_out(site: Site, serve: Serve) -> None:
    vip = "udp://11.0.3.1:53"
    good, busy, ended = (serve(node, name, socket.SOCK_DGRAM) for node, name in enumerate(("good", "busy", "ended")))
    check = 'check = { kind = "udp", send = "ping", expect = "pong", interval = "300ms" }'
    site.describe(vip, check, 'scheduler = "rr"', good.row(), busy.row(), ended.row())
    site.expect(vip, "good busy ended")
    busy.is_well = False
    site.expect(vip, "good ended")
    end_listener(ended.socket)
    busy.is_well = True
    site.expect(vip, "good busy")


def test_a_slow_start_gives_a_newcomer_a_small_share_of_short_connections(site: Site, serve: Serve) -> None:
    slow, plain, node = "tcp://11.0.4.1:80", "tcp://11.0.4.2:80", 1
    old, new = serve(0, "old"), serve(2, "new")
    # In a new VIP the first backend would start slowly too, so the setting comes later.
    site.describe(slow, old.row())
    site.expect(slow, "old")
    site.describe(slow, 'slow_start = "1h"', old.row())
    site.describe(plain, old.row())
    site.expect(plain, "old")
    for vip in (slow, plain):
        assert site.shares(node, vip, 60) == {"old": 60}
    site.describe(slow, 'slow_start = "1h"', old.row(), new.row())
    site.describe(plain, old.row(), new.row())
    for vip in (slow, plain):
        until(lambda vip=vip: site.ask(node, vip) == "new", f"the newcomer of {vip} answers")  # type: ignore[misc]
    assert 1 <= site.shares(node, slow, 44)["new"] <= 8, "its weight is a tenth of the other one, so 4 are due"
    assert site.shares(node, plain, 44)["new"] > 30, "wlc lets it catch up with the closed connections of the other"


def test_vips_check_fails_when_all_backends_do(site: Site, serve: Serve) -> None:
    vip, first, second = "tcp://11.0.5.1:80", serve(0, "first"), serve(1, "second")
    site.describe(vip, CHECK, 'scheduler = "rr"', first.row(), second.row())
    site.expect(vip, "first second")
    first.is_well = False
    site.expect(vip, "second")
    assert site.check(2, vip) == (0, f"{vip}: 1 working backend\n")
    assert site.check(2, vip, "--at-least", "2")[0] == 1
    second.is_well = False
    site.expect(vip, "first second")  # it fails open, so the kernel's table looks healthy
    assert site.check(2, vip) == (1, f"{vip}: 0 working backends\n")


def test_a_release_that_moves_its_health_page_gets_the_clients_of_the_last_one(site: Site, serve: Serve) -> None:
    vip, old, new = "tcp://11.0.6.1:80", serve(1, "old"), serve(2, "new")
    new.is_well, new.failure = False, 404
    site.describe(vip, 'check = "http:/health"', old.row(), new.row())
    site.expect(vip, "old")
    time.sleep(LONG_SECONDS + 5)
    site.describe(vip, 'check = "http:/health"', new.row())
    site.expect(vip, "new")


def test_a_plain_check_goes_on_while_the_daemon_that_defines_it_is_away(site: Site, serve: Serve) -> None:
    vip, active, standby = "tcp://11.0.7.1:80", serve(1, "active"), serve(2, "standby")
    standby.is_well = False
    site.describe(vip, 'check = "http:/health"', active.row(), standby.row())
    site.expect(vip, "active")
    site.cluster.signal(0, signal.SIGTERM)
    site.cluster.wait_ended(0)
    checks = active.checks
    until(lambda: active.checks > checks + 2, "a stand-in has seen the active server pass")
    active.is_well, standby.is_well = False, True
    for node in 1, 2:
        until(lambda node=node: site.shares(node, vip).keys() == {"standby"}, f"n{node} reaches the standby")
    site.cluster.start([0])
    site.expect(vip, "standby")
