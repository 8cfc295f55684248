"""Backends that a file gives by host name, with the system's resolver and a real kernel."""

import contextlib
import signal
import socket
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.kernel import ip, ipvsadm
from tests.support.listeners import end_listener
from tests.support.tools import tool
from tests.support.waiting import PATIENCE_SECONDS, until

pytestmark = pytest.mark.kernel

HOSTS = OWNER, CLIENT, OLD, NEW = range(4)
"""The first two run daemons, and only the owner has the file and a name server. The others are plain servers."""
VIP, PORT = "11.0.0.1", 8080
NAME, OWN_NAME = "app.shop.test", "web1"
LOOKUP_SECONDS = 35
"""A name is looked up at least every 30 s, and the result needs a moment to spread."""
REQUEST_SECONDS = 5

EXEC = "import os, sys; os.execvp(sys.argv[1], sys.argv[1:])"
WITH_OWN_FILES = f'hostname {OWN_NAME}; for file in "$0"/*; do mount --bind "$file" "/etc/${{file##*/}}"; done; exec "$@"'


@pytest.fixture
def etc(tmp_path: Path) -> Path:
    """The resolver's files on a Debian host that asks a name server on its loopback."""
    path = tmp_path / "etc"
    path.mkdir()
    (path / "hosts").write_text(f"127.0.0.1 localhost\n127.0.1.1 {OWN_NAME}\n")
    (path / "nsswitch.conf").write_text("hosts: files dns\n")
    (path / "resolv.conf").write_text("nameserver 127.0.0.1\n")
    return path


def python_with(etc: Path, *words: str) -> list[str]:
    """A command that runs Python with these files in /etc. No other process sees them."""
    return ["unshare", "--mount", "--uts", "sh", "-ec", WITH_OWN_FILES, str(etc), sys.executable, *words]


class NameServer:
    """unbound on the owner's loopback. It ends with the cluster at the latest."""

    def __init__(self, cluster: DaemonCluster, address: str) -> None:
        self._config, log = cluster.directory(OWNER) / "unbound.conf", cluster.directory(OWNER) / "unbound.log"
        self._configure(address)
        with log.open("w") as output:
            self._process = cluster.namespaces.start(OWNER, [tool("unbound"), "-d", "-c", str(self._config)], stderr=output)
        until(lambda: "start of service" in log.read_text(), log.read_text)

    def answer_with(self, address: str) -> None:
        self._configure(address)
        self._process.send_signal(signal.SIGHUP)

    def stop(self) -> None:
        self._process.kill()
        self._process.wait(PATIENCE_SECONDS)

    def _configure(self, address: str) -> None:
        self._config.write_text(
            f'server:\n interface: 127.0.0.1\n username: ""\n chroot: ""\n pidfile: ""\n directory: "{self._config.parent}"\n'
            ' use-syslog: no\n module-config: "iterator"\n local-zone: "." refuse\n local-zone: "shop.test." static\n'
            f' local-data: "{NAME}. A {address}"\n'
        )


@contextlib.contextmanager
def serving(cluster: DaemonCluster, host: int) -> Iterator[None]:
    """Run a server that answers each request with its address."""

    def answer(connection: socket.socket) -> None:
        with connection, contextlib.suppress(OSError):  # a health check resets its connection
            while connection.recv(100):
                connection.sendall(cluster.address(host).encode())

    def accept() -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=answer, args=(listener.accept()[0],), daemon=True).start()

    with cluster.namespaces.inside(host):
        listener = socket.create_server((cluster.address(host), PORT))
    threading.Thread(target=accept, daemon=True).start()
    try:
        yield
    finally:
        end_listener(listener)


@pytest.fixture
def cluster(tmp_path: Path, etc: Path) -> Iterator[DaemonCluster]:
    starter = ["-c", EXEC, *python_with(etc, "-m", "tests.support.cluster.warm_starter")]
    with DaemonCluster(len(HOSTS), tmp_path, starter=starter) as made, serving(made, OLD), serving(made, NEW):
        yield made
        for node in (OWNER, CLIENT):
            sys.stderr.write(f"--- n{node}\n{made.log(node)[-4000:]}")  # pytest shows it after a failure


def connect(cluster: DaemonCluster) -> socket.socket:
    with cluster.namespaces.inside(CLIENT):
        return socket.create_connection((VIP, 80), REQUEST_SECONDS)


def ask(connection: socket.socket) -> str:
    connection.sendall(b"?")
    return connection.recv(100).decode()


def request(cluster: DaemonCluster) -> str:
    """The address that answers on a new connection, or the error."""
    try:
        with connect(cluster) as connection:
            return ask(connection)
    except OSError as error:
        return repr(error)


@contextlib.contextmanager
def traffic(cluster: DaemonCluster) -> Iterator[Counter[str]]:
    """Make requests until the block ends, and count their outcomes."""
    outcomes, ended = Counter[str](), threading.Event()

    def run() -> None:
        while not ended.wait(0.05):
            outcomes[request(cluster)] += 1

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    try:
        yield outcomes
    finally:
        ended.set()
        thread.join(PATIENCE_SECONDS)


def weights(cluster: DaemonCluster, node: int) -> dict[str, int]:
    with cluster.table(node) as table:
        snapshot = table.snapshot()
        return {str(row.address): row.weight for service in snapshot for row in snapshot.destinations(service.key)}


def is_name_reported(cluster: DaemonCluster) -> bool:
    return any(NAME in problem["text"] for problem in cluster.ask(OWNER, "/v1/status")["problems"])


def test_no_request_fails_when_a_name_moves_and_its_name_server_stops(cluster: DaemonCluster) -> None:
    old, new = cluster.address(OLD), cluster.address(NEW)
    name_server = NameServer(cluster, old)
    document = f'[[vip]]\nlisten = "tcp://{VIP}:80"\nbackend = ["{NAME}:{PORT}"]\n'
    cluster.say(OWNER, document)
    cluster.start([OWNER, CLIENT])
    cluster.wait_until(lambda: request(cluster) == old, "the other node serves the VIP")

    with traffic(cluster) as outcomes:
        with connect(cluster) as connection:
            assert ask(connection) == old
            name_server.answer_with(new)
            cluster.wait_until(lambda: weights(cluster, CLIENT) == {old: 0, new: 1}, "the old address drains", LOOKUP_SECONDS)
            cluster.wait_until(lambda: outcomes[new] >= 20, "new connections reach the new address")
            assert ask(connection) == old
        answered_by_old = outcomes[old]
        assert not is_name_reported(cluster)

        name_server.stop()
        cluster.wait_until(lambda: is_name_reported(cluster), "the status reports the failed lookup", LOOKUP_SECONDS)

        # The backend would also stay if the owner said nothing. The new weight proves that the owner has its address.
        cluster.signal(OWNER, signal.SIGTERM)
        assert cluster.wait_ended(OWNER) == 0
        cluster.say(OWNER, document.replace(f'"{NAME}:{PORT}"', f'{{ address = "{NAME}", port = {PORT}, weight = 3 }}'))
        cluster.start([OWNER])
        for node in (OWNER, CLIENT):
            until(lambda node=node: weights(cluster, node).get(new) == 3, f"n{node} has the new weight")
        cluster.wait_until(lambda: is_name_reported(cluster), "the restarted daemon reports the failed lookup")
        enough = outcomes[new] + 120  # these take longer than the 5 s after which a failed lookup is repeated
        until(lambda: outcomes[new] >= enough, lambda: str(outcomes))
        assert weights(cluster, OWNER)[new] == weights(cluster, CLIENT)[new] == 3

    assert outcomes.keys() == {old, new}, outcomes
    assert outcomes[old] == answered_by_old


def test_apply_finds_the_own_address_and_keeps_a_backend_whose_name_fails(tmp_path: Path, etc: Path) -> None:
    ip("link set lo up", "link add eth0 up type veth peer name eth1", "link set eth1 up")
    ip("address add 10.1.0.7/24 dev eth0", "route add default via 10.1.0.254")
    path = tmp_path / "vips.toml"
    path.write_text(f'[[vip]]\nlisten = "tcp://{VIP}:80"\nbackend = ["{OWN_NAME}", "{NAME}:{PORT}"]\n')
    table = f"-A -t {VIP}:80 -s wlc\n-a -t {VIP}:80 -r 10.1.0.7:80 -m -w 1\n-a -t {VIP}:80 -r 10.1.0.8:{PORT} -m -w 1\n"

    def apply() -> subprocess.CompletedProcess[str]:
        command = python_with(etc, "-m", "pyminuteman", "vips", "apply", "--yes", f"--source=file:{path}")
        return subprocess.run(command, capture_output=True, text=True, check=False, timeout=PATIENCE_SECONDS)

    without_name = (etc / "hosts").read_text()
    (etc / "hosts").write_text(f"{without_name}10.1.0.8 {NAME}\n")
    done = apply()
    assert (done.returncode, ipvsadm("-Sn")) == (0, table), done.stderr

    (etc / "hosts").write_text(without_name)
    done = apply()
    assert ipvsadm("-Sn") == table, done.stderr
    assert NAME in done.stderr

    path.write_text(path.read_text().replace(f'"{OWN_NAME}", ', ""))
    done = apply()
    assert ipvsadm("-Sn") == f"-A -t {VIP}:80 -s wlc\n-a -t {VIP}:80 -r 10.1.0.8:{PORT} -m -w 1\n", done.stderr
