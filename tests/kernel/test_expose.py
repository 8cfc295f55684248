"""The examples that expose VIPs outside: HAProxy and keepalived themselves, on their example files, and an outside client.

Servers and the client are threads of this process: a socket stays in the namespace that it was opened in.
"""

import contextlib
import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from pyminuteman.ipvs import IPVSTable, Scope
from tests.support.cluster import owned_namespaces
from tests.support.cluster.owned_namespaces import run_command, run_lines, thread_inside
from tests.support.kernel import ipvsadm
from tests.support.listeners import end_listener
from tests.support.tools import missing, tool
from tests.support.waiting import PATIENCE_SECONDS, until

pytestmark = pytest.mark.kernel

EXPOSE = Path(__file__).parents[2] / "examples/expose"
SYSCTLS = Path(__file__).parents[2] / "contrib/systemd/sysctl.d/50-minuteman.conf"
PUBLIC = "192.0.2.10"
SLOW_ADVERTS = "advert_int 1.5"
"""For director b. With the example's interval, a stall of one second makes a take the address from it."""
SLOW_CHECK_SECONDS = 15
"""To ask the daemon takes a tenth of a second on a host, and several seconds in a guest that shares its core."""
GROUP = "users"
"""Stands for the group minuteman, which only a machine with the package has."""


class Site:
    """Namespaces on two segments, eth0 on the public one and eth1 on the private one, and what runs in them."""

    def __init__(self, stack: contextlib.ExitStack) -> None:
        self._stem = owned_namespaces.unused_stem()
        self._stack = stack
        stack.callback(lambda: owned_namespaces.delete(owned_namespaces.of_stem(self._stem)))
        self._processes: list[subprocess.Popen[str]] = []
        stack.callback(self._stop)
        self._hub = self._made("hub")
        run_lines([f"link add {name} type bridge forward_delay 0" for name in ("public", "private")], namespace=self._hub)
        run_lines(["link set public up", "link set private up"], namespace=self._hub)

    def _made(self, name: str) -> str:
        full = self.name(name)
        run_lines([f"netns add {full}"])
        run_lines(["link set lo up"], namespace=full)
        return full

    def name(self, node: str) -> str:
        return f"{self._stem}-{node}"

    def add(self, node: str, *, public: str = "", private: str = "") -> None:
        name = self._made(node)
        for device, segment, address in (("eth0", "public", public), ("eth1", "private", private)):
            if address:
                port = f"{node}-{device}"
                run_lines(
                    [f"link add {port} type veth peer name {device} netns {name}", f"link set {port} master {segment} up"],
                    namespace=self._hub,
                )
                run_lines([f"address add {address}/24 dev {device}", f"link set {device} up"], namespace=name)

    def inside(self, node: str) -> contextlib.AbstractContextManager[None]:
        return thread_inside(self.name(node))

    def cut(self, node: str) -> None:
        """As if it had died: nothing comes from it, and nobody is told."""
        run_lines([f"link set {node}-{device} down" for device in self._devices(node)], namespace=self._hub)

    def mend(self, node: str) -> None:
        run_lines([f"link set {node}-{device} up" for device in self._devices(node)], namespace=self._hub)

    def _devices(self, node: str) -> list[str]:
        return [
            device for device in ("eth0", "eth1") if f"{node}-{device}" in run_command(["ip", "-n", self._hub, "-br", "link"])
        ]

    def addresses(self, node: str) -> str:
        return run_command(["ip", "-n", self.name(node), "-4", "-br", "address"])

    def write_sysctls(self, node: str, *more: str) -> None:
        """Those that are shipped, and some."""
        shipped = [line for line in SYSCTLS.read_text().splitlines() if line and line[0] != "#"]
        with self.inside(node):
            for line in (*shipped, *more):
                name, _, value = line.partition(" = ")
                Path("/proc/sys", name.replace(".", "/")).write_text(value)

    def start(self, node: str, *words: str | Path) -> subprocess.Popen[str]:
        """A program there, which ends with the test; what it says is shown when the test fails."""
        with self.inside(node):
            process = subprocess.Popen(
                [str(word) for word in words], stdin=subprocess.DEVNULL, stdout=sys.stderr, stderr=sys.stderr, text=True
            )
        self._processes.append(process)
        return process

    def _stop(self) -> None:
        for process in self._processes:
            process.terminate()
        for process in self._processes:
            process.wait(PATIENCE_SECONDS)

    def serve(self, node: str, name: str, address: str, port: int) -> socket.socket:
        """Answer HTTP with a name and the client's address; connections are kept open for as long as the client likes."""
        with self.inside(node):
            server = socket.create_server((address, port), backlog=64)
        self._stack.callback(end_listener, server)
        threading.Thread(target=_accept, args=(server, name), daemon=True).start()
        return server

    def converge(self, node: str, vips: Path) -> None:
        """As an operator would: the command, on the example's file."""
        with self.inside(node):
            words = ["vips", "apply", f"--source=file:{vips}", "--yes", "--timeout=120"]
            done = subprocess.run([sys.executable, "-m", "pyminuteman", *words], capture_output=True, text=True, check=False)
        assert done.returncode == 0, done


def _accept(server: socket.socket, name: str) -> None:
    with contextlib.suppress(OSError):  # the test is over
        while True:
            connection, peer = server.accept()
            threading.Thread(target=_answer, args=(connection, f"{name} {peer[0]}"), daemon=True).start()


def _answer(connection: socket.socket, text: str) -> None:
    with contextlib.suppress(OSError), connection:
        while request := connection.recv(4096):
            found = re.search(rb"x-forwarded-for: (\S+)", request, re.IGNORECASE)
            body = text + (f" for {found[1].decode()}" if found else "")
            connection.sendall(f"HTTP/1.1 200 OK\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())


class Client:
    """Outside: it knows the public address."""

    def __init__(self, site: Site) -> None:
        self._site = site

    def connect(self, seconds: float = PATIENCE_SECONDS) -> socket.socket:
        with self._site.inside("client"):
            return socket.create_connection((PUBLIC, 80), timeout=seconds)

    def ask(self, host: str = "www.example.com", connection: socket.socket | None = None) -> str:
        """The body of the answer.

        Raises:
            OSError: there was none in time, or another than 200.
        """
        with contextlib.ExitStack() as stack:
            if connection is None:
                connection = stack.enter_context(self.connect())
            connection.sendall(f"GET / HTTP/1.1\r\nHost: {host}\r\n\r\n".encode())
            head, gap, body = connection.recv(4096).decode().partition("\r\n\r\n")
            if not gap or " 200 " not in head:
                raise OSError(f"answered {head.splitlines()[:1]}")
            return body

    def until_it_passes(self) -> None:
        """Ask until an answer comes. A connection that began too early may hang, so each gets only a second."""

        def passes() -> bool:
            with contextlib.suppress(OSError), self.connect(1) as connection:
                return bool(self.ask(connection=connection))
            return False

        until(passes, "a request passes")


def masquerade(site: Site, node: str, network: str) -> None:
    """Replies are to come back, which the daemon's host set-up sees to; this kernel may know one way or the other."""
    legacy = "-w -t nat -A POSTROUTING -m ipvs --ipvs --vdir ORIGINAL --vmethod MASQ -j MASQUERADE"
    rules = (
        "add table ip test\nadd chain ip test post { type nat hook postrouting priority 100; }\n"
        f"add rule ip test post ct original ip daddr {network} masquerade\n"
    )
    complaints = []
    with site.inside(node):
        for words, text in ((f"iptables-legacy {legacy}", ""), ("nft -f -", rules)):
            if shutil.which(words.partition(" ")[0]):
                done = subprocess.run(words.split(), input=text, capture_output=True, text=True, check=False)
                if done.returncode == 0:
                    return
                complaints.append(done)
    missing(f"a way to masquerade (apt-get install iptables, or nftables): {complaints}")


@pytest.fixture
def stack() -> Iterator[contextlib.ExitStack]:
    with contextlib.ExitStack() as made:
        yield made


@pytest.fixture
def site(stack: contextlib.ExitStack) -> Site:
    made = Site(stack)
    made.add("client", public="192.0.2.2")
    return made


@pytest.fixture
def client(site: Site) -> Client:
    return Client(site)


def test_haproxy_on_an_edge_host(site: Site, client: Client, tmp_path: Path) -> None:
    example = EXPOSE / "haproxy"
    site.add("edge", public=PUBLIC, private="10.0.0.1")
    site.add("b1", private="10.0.0.11")
    site.add("b2", private="10.0.0.12")
    site.serve("b1", "web1", "10.0.0.11", 8080)
    second = site.serve("b2", "web2", "10.0.0.12", 8080)
    site.serve("b2", "api", "10.0.0.12", 8081)
    site.write_sysctls("edge")
    run_lines(
        [
            "link add minuteman type dummy",
            "link set minuteman up",
            "address add 198.18.0.1/32 dev minuteman",
            "address add 198.18.0.2/32 dev minuteman",
        ],
        namespace=site.name("edge"),
    )
    masquerade(site, "edge", "198.18.0.0/15")
    site.converge("edge", example / "vips.toml")
    checked = subprocess.run(
        [tool("haproxy"), "-c", "-f", example / "haproxy.cfg"], capture_output=True, text=True, check=False
    )
    assert (checked.returncode, checked.stderr) == (0, ""), checked
    site.start("edge", tool("haproxy"), "-db", "-f", example / "haproxy.cfg")
    client.until_it_passes()

    # Requests are balanced, by the kernel of the edge host; the client's address goes with them.
    answers = Counter(client.ask() for _ in range(20))
    assert answers == {"web1 10.0.0.1 for 192.0.2.2": 10, "web2 10.0.0.1 for 192.0.2.2": 10}
    assert client.ask("api.example.com") == "api 10.0.0.1 for 192.0.2.2"
    with client.connect() as kept:
        assert {client.ask(connection=kept).split()[0] for _ in range(4)} == {"web1", "web2"}

    # One that dies costs no request, before its weight is 0 or after.
    second.shutdown(socket.SHUT_RDWR)
    second.close()
    assert {client.ask().split()[0] for _ in range(10)} == {"web1"}
    without = tmp_path / "vips.toml"
    without.write_text(
        (example / "vips.toml").read_text().replace('"10.0.0.12"\n  port = 8080', '"10.0.0.12"\n  port = 8080\n  weight = 0')
    )
    site.converge("edge", without)
    with site.inside("edge"), IPVSTable(scope=Scope.everything()) as table:
        assert "-a -t 198.18.0.1:80 -r 10.0.0.12:8080 -m -w 0" in table.export()
    assert {client.ask().split()[0] for _ in range(10)} == {"web1"}


class Directors:
    """Two directors, on which keepalived can be started as in the example, and two backends."""

    def __init__(self, site: Site, stack: contextlib.ExitStack, directory: Path) -> None:
        self._site, self._directory = site, directory
        self.servers: list[socket.socket] = []
        self._example = EXPOSE / "keepalived"
        for node, public, private in (("a", "192.0.2.3", "10.0.0.1"), ("b", "192.0.2.4", "10.0.0.2")):
            site.add(node, public=public, private=private)
            site.write_sysctls(node, "net.ipv4.ip_forward = 1")
            masquerade(site, node, PUBLIC)
        for number in (1, 2):
            site.add(f"b{number}", private=f"10.0.0.1{number}")
            self.servers.append(site.serve(f"b{number}", f"web{number}", f"10.0.0.1{number}", 8080))
        # Where "nobody", as whom keepalived runs the check, may go.
        self._etc = Path(tempfile.mkdtemp(dir="/run"))
        stack.callback(shutil.rmtree, self._etc)
        self._etc.chmod(0o755)
        shutil.copy(self._example / "check-vip", self._etc)

    def start(self, node: str, check_seconds: int | None = None) -> None:
        etc, directory = self._etc, self._directory
        text = (self._example / f"keepalived-{node}.conf").read_text()
        assert text.count("/etc/keepalived/") == 1
        times = re.search(r"interval (\d+)\s+timeout \1\n", text)
        assert times, "checks pile up if one may outlast the interval"
        if check_seconds:
            text = text.replace(times[0], times[0].replace(times[1], str(check_seconds)))
        if node == "b":
            text, count = re.subn(r"advert_int \S+", SLOW_ADVERTS, text)
            assert count == 1
        configuration = directory / f"{node}.conf"
        configuration.write_text(text.replace("/etc/keepalived", str(etc)).replace("nobody minuteman", f"nobody {GROUP}"))
        own = ["-f", configuration, "-p", directory / f"{node}.pid", "-r", directory / f"{node}.vrrp.pid"]
        self._site.start(node, tool("keepalived"), "--dont-fork", "--log-console", "--vrrp", *own)

    def holders(self) -> list[str]:
        return [node for node in ("a", "b") if PUBLIC in self._site.addresses(node)]


def test_keepalived_moves_the_address(site: Site, client: Client, stack: contextlib.ExitStack, tmp_path: Path) -> None:
    vips = EXPOSE / "keepalived/vips-masquerade.toml"
    directors = Directors(site, stack, tmp_path)
    directors.start("a")
    directors.start("b")
    holders = directors.holders

    # Nobody takes the address before the table is filled; three advertisements and a bit, 1.2 s, is when a would.
    time.sleep(2.0)
    assert holders() == []
    site.converge("b", vips)
    until(lambda: holders() == ["b"], "b, whose table is the only one, has the address")
    client.until_it_passes()
    site.converge("a", vips)
    assert {client.ask() for _ in range(40)} == {"web1 10.0.0.2", "web2 10.0.0.2"}
    assert holders() == ["b"], "a has the greater priority, and does not take the address from one that works"

    # The one that holds it falls silent.
    site.cut("b")
    until(lambda: "a" in holders(), "a has the address")
    client.until_it_passes()
    assert {client.ask() for _ in range(40)} == {"web1 10.0.0.1", "web2 10.0.0.1"}

    # It comes back, and leaves the address where it is; until the other one has no backends any more.
    until(lambda: holders() == ["a"], "b has noticed that its cable is out")
    site.mend("b")
    with site.inside("a"), IPVSTable(scope=Scope.everything()) as table:
        table.converge({})
    until(lambda: holders() == ["b"], "b has the address again")
    client.until_it_passes()


def test_keepalived_asks_the_daemon(
    site: Site, client: Client, stack: contextlib.ExitStack, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The socket's directory has the mode that the unit gives it.
    run = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/run")))
    shutil.chown(run, group=GROUP)
    run.chmod(0o750)
    monkeypatch.setenv("MINUTEMAN_SOCKET", str(run / "api.sock"))
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    directors = Directors(site, stack, tmp_path)
    config = tmp_path / "config.toml"
    text = re.sub(r"(?m)^(contacts|key_file) = .*\n", "", (EXPOSE / "keepalived/config.toml").read_text())
    config.write_text(
        f'node = {{ bind = "127.0.0.1:61420", state_directory = "{tmp_path}", realtime = false }}\n'
        f'api = {{ socket = "{run}/api.sock", group = "{GROUP}" }}\n'
        + text.replace("/etc/minuteman/vips.toml", str(EXPOSE / "keepalived/vips-masquerade.toml"))
    )
    site.start("a", sys.executable, "-m", "pyminuteman", "run", "--config", config)
    directors.start("a", SLOW_CHECK_SECONDS)
    until(lambda: directors.holders() == ["a"], "a has the address, so keepalived's user may ask the daemon", 120)
    client.until_it_passes()

    for server in directors.servers:
        end_listener(server)
    until(lambda: directors.holders() == [], "a gives the address up, which takes three checks", 120)
    with site.inside("a"), IPVSTable(scope=Scope.everything()) as table:
        assert "-m -w 1" in table.export(), "the service fails open, so the table could not have told"


@pytest.mark.parametrize(
    ("lines", "words", "works"),
    [
        ("-A -t 192.0.2.10:80 -s rr\n-a -t 192.0.2.10:80 -r 10.0.0.1:80 -m -w 1\n", [f"{PUBLIC}:80"], True),
        ("-A -t 192.0.2.10:80 -s rr\n-a -t 192.0.2.10:80 -r 10.0.0.1:80 -m -w 0\n", [f"{PUBLIC}:80"], False),
        (
            "-A -t 192.0.2.10:80 -s rr\n-A -t 192.0.2.10:81 -s rr\n-a -t 192.0.2.10:81 -r 10.0.0.1:80 -m -w 1\n",
            [f"{PUBLIC}:80"],
            False,
        ),
        ("-A -u 192.0.2.10:80 -s rr\n-a -u 192.0.2.10:80 -r 10.0.0.1:80 -m -w 1\n", [f"{PUBLIC}:80"], False),
        ("-A -u 192.0.2.10:80 -s rr\n-a -u 192.0.2.10:80 -r 10.0.0.1:80 -m -w 1\n", [f"{PUBLIC}:80", "UDP"], True),
        ("", [f"{PUBLIC}:80"], False),
    ],
)
def test_the_keepalived_check_follows_the_kernel_table(lines: str, words: list[str], works: bool) -> None:
    ipvsadm("-R", stdin=lines)
    done = subprocess.run([EXPOSE / "keepalived/check-vip", *words], check=False)
    assert (done.returncode == 0) == works
