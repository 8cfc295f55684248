"""Whatever reaches a backend directly reaches it through a VIP, and each host is a client of its own.

    container --- n0 --+
                  n1 --+-- router ====== gateway --- servers
                  n2 --+          tunnel

Only the tunnel in the middle has a smaller MTU, so neither end knows of it. n1 also has a smaller MTU on its own route, as a
host has that runs the tunnel itself. No node has a default route.
"""

import signal
import socket
import struct
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from random import Random

import pytest

from tests.support.cluster import owned_namespaces
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.cluster.owned_namespaces import run_command, run_lines, thread_inside
from tests.support.lan import Greeter, place
from tests.support.listeners import end_listener
from tests.support.waiting import PATIENCE_SECONDS, until

pytestmark = pytest.mark.kernel

NODES, ROUTER = (0, 1, 2), 3
TUNNEL_MTU, OWN_MTU = 1400, 1300
ECHO, GREETING = 7000, 8080
BACKENDS = {4: [f"10.9.0.{last}" for last in range(11, 15)], 6: [f"fd09::{last}" for last in range(11, 15)]}
HEADER = struct.Struct("!I")
"""A request begins with the size of the answer that it wants."""
HASHED = dict(enumerate(['scheduler = "sh"', 'scheduler = "mh"', 'scheduler = "sh"\npersistence = { timeout = 60 }'] * 3, 10))
TCP, UDP, OWN_BACKEND, PLAIN = 1, 2, 3, 4
"""The last numbers of the other VIPs' addresses."""


def vip(version: int, number: int) -> str:
    return f"11.0.0.{number}" if version == 4 else f"fd11::{number}"


def family_of(address: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def entry(protocol: str, address: str, backends: list[str], port: int, more: str = "") -> str:
    rows = ", ".join(f'{{ address = "{backend}", port = {port} }}' for backend in backends)
    return f'[[vip]]\nlisten = "{protocol}://{place(address, ECHO)}"\nbackend = [{rows}]\n{more}\n'


def answer_datagrams(server: socket.socket) -> None:
    with suppress(OSError):
        while True:
            request, client = server.recvfrom(1 << 16)
            if client is None:  # it was shut down
                return
            server.sendto(HEADER.pack(len(request)).ljust(HEADER.unpack_from(request)[0]), client)


def answer_streams(listener: socket.socket) -> None:
    def answer(connection: socket.socket) -> None:
        with connection, suppress(OSError, struct.error), connection.makefile("rb") as stream:
            request = stream.read()
            connection.sendall(HEADER.pack(len(request)).ljust(HEADER.unpack_from(request)[0]))

    with suppress(OSError):
        while True:
            threading.Thread(target=answer, args=(listener.accept()[0],), daemon=True).start()


class Network:
    def __init__(self, stack: ExitStack, directory: Path) -> None:
        settings = {"ipvs.managed": "11.0.0.0/8,fd11::/64", "ipvs.audit_seconds": "5"}
        self.cluster = stack.enter_context(DaemonCluster(len(NODES) + 1, directory, settings=settings, ipv6=True))
        self._stem = owned_namespaces.unused_stem()
        stack.callback(lambda: owned_namespaces.delete(owned_namespaces.of_stem(self._stem)))
        self._build()
        with self.inside("servers"):
            for backend in BACKENDS[4][0], BACKENDS[6][0]:
                self._serve(stack, backend)
            for backend in BACKENDS[4] + BACKENDS[6]:
                stack.enter_context(closing(Greeter(backend, backend, GREETING)))
        with self.inside(0):
            for version in (4, 6):
                self._serve(stack, self.address(0, version))

    def namespace(self, host: int | str) -> str:
        return self.cluster.namespaces.namespace(host) if isinstance(host, int) else f"{self._stem}-{host}"

    def inside(self, host: int | str):
        return thread_inside(self.namespace(host))

    def ip(self, host: int | str, *lines: str) -> None:
        run_lines(lines, namespace=self.namespace(host))

    def run(self, host: int | str, command: str) -> str:
        with self.inside(host):
            return run_command(["sh", "-ec", command])

    def address(self, node: int, version: int) -> str:
        return self.cluster.address(node) if version == 4 else str(self.cluster.namespaces.address6(node))

    def _build(self) -> None:
        run_lines(f"netns add {self.namespace(host)}" for host in ("container", "gateway", "servers"))
        for host in (0, ROUTER, "container", "gateway", "servers"):
            with self.inside(host):
                for path, value in {
                    "ipv4/ip_forward": 1,
                    "ipv6/conf/all/forwarding": 1,
                    "ipv6/conf/default/accept_dad": 0,
                }.items():
                    Path("/proc/sys/net", path).write_text(str(value))
        self._link(0, "container", 7, 1500)
        self._link(ROUTER, "gateway", 8, TUNNEL_MTU)
        self._link("gateway", "servers", 9, 1500)
        self.ip("servers", *(f"address add {backend} dev link9" for backend in BACKENDS[4] + BACKENDS[6]))
        self.ip(ROUTER, "route add 10.9.0.0/24 via 10.8.0.2", "route add fd09::/64 via fd08::2")
        self.ip(ROUTER, f"route add 10.7.0.0/24 via {self.address(0, 4)}", f"route add fd07::/64 via {self.address(0, 6)}")
        for node in NODES:
            mtu = f"mtu {OWN_MTU}" if node == 1 else ""
            self.ip(node, f"route add 10.9.0.0/24 via {self.address(ROUTER, 4)} {mtu}")
            self.ip(node, f"route add fd09::/64 via {self.address(ROUTER, 6)} {mtu}")

    def _link(self, near: int | str, far: str, number: int, mtu: int) -> None:
        # With one segment to a packet, the MTU counts as it does on a wire.
        device, options = f"link{number}", f"mtu {mtu} gso_max_segs 1"
        self.ip(near, f"link add {device} {options} type veth peer name {device} {options} netns {self.namespace(far)}")
        for last, host in enumerate((near, far), 1):
            addresses = f"address add 10.{number}.0.{last}/24 dev {device}", f"address add fd0{number}::{last}/64 dev {device}"
            self.ip(host, *addresses, f"link set {device} up")
        self.ip(far, f"route add default via 10.{number}.0.1", f"route add default via fd0{number}::1")

    def _serve(self, stack: ExitStack, address: str) -> None:
        datagrams = socket.socket(family_of(address), socket.SOCK_DGRAM)
        datagrams.bind((address, ECHO))
        listener = socket.create_server((address, ECHO), family=family_of(address))
        for server, serve in ((datagrams, answer_datagrams), (listener, answer_streams)):
            threading.Thread(target=serve, args=(server,), daemon=True).start()
            stack.callback(end_listener, server)

    def document(self, scheduler_of_plain: str = "wlc") -> str:
        entries = []
        for version, backends in BACKENDS.items():
            entries.append(entry("tcp", vip(version, TCP), backends[:1], ECHO))
            entries.append(entry("udp", vip(version, UDP), backends[:1], ECHO))
            own = [self.address(0, version)]
            entries += [entry(protocol, vip(version, OWN_BACKEND), own, ECHO, HASHED[10]) for protocol in ("tcp", "udp")]
            entries.append(entry("tcp", vip(version, PLAIN), backends, GREETING, f'scheduler = "{scheduler_of_plain}"'))
            entries += [entry("tcp", vip(version, number), backends, GREETING, more) for number, more in HASHED.items()]
        return "".join(entries)

    def connect(self, client: int | str, address: str, port: int = ECHO, own_port: int = 0) -> socket.socket:
        with self.inside(client):
            connection = socket.socket(family_of(address))
        try:
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if own_port:
                connection.bind(("", own_port))
            connection.settimeout(PATIENCE_SECONDS)
            connection.connect((address, port))
        except OSError:
            connection.close()
            raise
        return connection

    def backend_of(self, client: int | str, address: str) -> str:
        with self.connect(client, address) as connection:
            return connection.recv(100).decode().split()[0]

    def source_to(self, node: int, address: str) -> str:
        with self.inside(node), socket.socket(family_of(address), socket.SOCK_DGRAM) as probe, suppress(OSError):
            probe.connect((address, ECHO))
            return probe.getsockname()[0]
        return ""

    def wait_until_served(self, node: int) -> None:
        def is_served() -> bool:
            addresses = [vip(version, number) for version in (4, 6) for number in HASHED]
            return all(self.source_to(node, address) not in {"", address} for address in addresses)

        until(is_served, lambda: self.cluster.log(node), 3 * PATIENCE_SECONDS)

    def carries_stream(self, client: int | str, address: str, up: int, down: int) -> bool:
        with self.connect(client, address) as connection, connection.makefile("rb") as stream:
            connection.sendall(HEADER.pack(down).ljust(up))
            connection.shutdown(socket.SHUT_WR)
            return stream.read() == HEADER.pack(up).ljust(down)

    def carries_datagrams(self, client: int | str, address: str, up: int, down: int) -> bool:
        """It has several tries, because each end loses a datagram to find the path's MTU, on the direct way too."""
        with self.inside(client), socket.socket(family_of(address), socket.SOCK_DGRAM) as connection:
            for seconds in (0.1, 0.1, 0.3, 1.0, 2.0):
                connection.settimeout(seconds)
                with suppress(OSError):
                    connection.sendto(HEADER.pack(down).ljust(up), (address, ECHO))
                    return connection.recv(1 << 16) == HEADER.pack(up).ljust(down)
        return False

    def forget_mtus(self) -> None:
        for host in (*NODES, "container", "servers"):
            self.run(host, "ip -4 route flush cache; ip -6 route flush cache")


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Network]:
    with ExitStack() as stack:
        made = Network(stack, tmp_path_factory.mktemp("cluster"))
        made.cluster.say(0, made.document())
        made.cluster.start(NODES)
        for node in NODES:
            made.wait_until_served(node)
        yield made


def sizes(seed: str, largest: int) -> list[tuple[int, int]]:
    """Of requests and their answers: around each MTU on the way, and some of any size."""
    rng = Random(seed)  # noqa: S311 - seeded
    near_an_mtu = [mtu - rng.randrange(60) for mtu in (OWN_MTU, TUNNEL_MTU, 1500) for _ in range(2)]
    ups = [*near_an_mtu, 1450, 4000, largest, *(rng.randrange(HEADER.size, largest) for _ in range(4))]
    return list(zip(ups, rng.sample(ups, len(ups)), strict=True))


CLIENTS = pytest.mark.parametrize("client", [0, 1, "container"], ids=["host", "host with a tunnel", "container"])
VERSIONS = pytest.mark.parametrize("version", [4, 6])


@CLIENTS
@VERSIONS
def test_a_vip_carries_the_streams_that_the_direct_way_does(network: Network, version: int, client: int | str) -> None:
    for address in (vip(version, TCP), BACKENDS[version][0]):
        network.forget_mtus()
        for up, down in sizes(f"tcp {version} {client}", 200_000):
            assert network.carries_stream(client, address, up, down), (address, up, down)


@CLIENTS
@VERSIONS
def test_a_vip_carries_the_datagrams_that_the_direct_way_does(network: Network, version: int, client: int | str) -> None:
    is_limited = version == 6 and client != "container"  # the next test is about that
    for address in (vip(version, UDP), BACKENDS[version][0]):
        network.forget_mtus()
        for up, down in sizes(f"udp {version} {client}", 65_507):
            assert network.carries_datagrams(client, address, min(up, 1232) if is_limited else up, down), (address, up, down)


def test_large_datagrams_of_the_host_to_an_ipv6_vip_are_lost_as_the_status_says(network: Network) -> None:
    """If this fails, the kernel has learnt to pass them, and the manual's exception can go."""
    assert network.carries_datagrams(0, BACKENDS[6][0], 4000, 10)
    assert not network.carries_datagrams(0, vip(6, UDP), 4000, 10)
    assert "IPVS drops the datagrams that this host's own programs send" in str(network.cluster.ask(0, "/v1/status"))


def test_not_even_the_first_large_datagram_of_the_host_is_lost(network: Network) -> None:
    for node, size in ((0, 1450), (1, 1350), (2, 4000)):
        network.forget_mtus()
        with network.inside(node), socket.socket(type=socket.SOCK_DGRAM) as client:
            client.settimeout(PATIENCE_SECONDS)
            client.sendto(HEADER.pack(HEADER.size).ljust(size), (vip(4, UDP), ECHO))
            assert client.recv(100) == HEADER.pack(size)


@pytest.mark.parametrize("client", [0, 2, "container"])
@VERSIONS
def test_a_backend_on_a_node_serves_every_client(network: Network, version: int, client: int | str) -> None:
    assert network.carries_stream(client, vip(version, OWN_BACKEND), 50_000, 50_000)
    up = 1000 if (version, client) == (6, 2) else 5000
    assert network.carries_datagrams(client, vip(version, OWN_BACKEND), up, 5000)


@VERSIONS
def test_each_host_is_a_client_of_its_own_and_stays_on_its_backend(network: Network, version: int) -> None:
    spread = 0
    for number in HASHED:
        address = vip(version, number)
        assert len({network.source_to(node, address) for node in NODES}) == len(NODES)
        chosen = [{network.backend_of(node, address) for _ in range(3)} for node in NODES]
        assert [len(backends) for backends in chosen] == [1, 1, 1]
        spread += len(set().union(*chosen)) > 1
    # By chance, three hosts meet on one of four backends for one VIP in sixteen.
    assert spread >= len(HASHED) // 2


@VERSIONS
def test_a_source_is_a_managed_address_that_exposes_no_port_of_the_host(network: Network, version: int) -> None:
    source = network.source_to(0, vip(version, 10))
    assert source.startswith(("11.", "fd11:"))
    with network.inside(0):
        listener = socket.create_server(("", 0), family=family_of(source))
    with listener, pytest.raises(ConnectionRefusedError):
        network.connect("container", source, listener.getsockname()[1])


@VERSIONS
def test_a_direct_connection_from_the_same_port_is_not_taken_for_the_vips(network: Network, version: int) -> None:
    with network.connect(0, vip(version, 10), own_port=20000) as balanced:
        backend = balanced.recv(100).decode().split()[0]
        with network.connect(0, backend, GREETING, own_port=20000) as direct:
            assert direct.recv(100)
            for connection in (balanced, direct):
                connection.sendall(b"?")
                assert connection.recv(1) == b"?"


def test_connections_outlast_new_schedulers_a_new_address_and_a_restart(network: Network) -> None:
    addresses = [vip(version, PLAIN) for version in (4, 6)]
    with ExitStack() as stack:
        connections = [stack.enter_context(network.connect(2, address)) for address in addresses]
        network.cluster.say(0, network.document("sh"))
        until(lambda: all(network.source_to(2, address) != address for address in addresses), "the VIPs get sources")
        sources = [network.source_to(2, address) for address in addresses]
        connections += [stack.enter_context(network.connect(2, address)) for address in addresses]
        assert all(connection.recv(100) for connection in connections)

        network.ip(2, "address add 10.5.0.1/24 dev lo")  # it is the host's first address now
        network.cluster.say(0, network.document())
        network.cluster.signal(2, signal.SIGTERM)
        network.cluster.wait_ended(2)
        network.cluster.start([2])
        network.cluster.wait_until(lambda: network.cluster.ask(2, "/v1/status")["state"] == "running", "n2 runs again")
        assert [network.source_to(2, address) for address in addresses] == sources
        for connection in connections:
            connection.sendall(b"?")
            assert connection.recv(1) == b"?"


def test_an_audit_puts_routes_and_sources_back(network: Network) -> None:
    network.ip(1, "route flush table local proto 77", f"address delete {network.source_to(1, vip(6, 10))}/128 dev minuteman")
    network.wait_until_served(1)
    assert network.backend_of(1, vip(4, 10))
    assert network.backend_of(1, vip(6, 10))


def test_doctor_undoes_routes_and_sources(network: Network) -> None:
    network.cluster.signal(1, signal.SIGTERM)
    network.cluster.wait_ended(1)
    try:
        network.run(1, f"{sys.executable} -m pyminuteman doctor --undo --config {network.cluster.directory(1)}/config.toml")
        assert network.run(1, "ip -4 route show table all proto 77; ip -6 route show table all proto 77") == ""
        assert ": minuteman:" not in network.run(1, "ip address")
    finally:
        network.cluster.start([1])
        network.wait_until_served(1)
