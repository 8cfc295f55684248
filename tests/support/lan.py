"""A LAN with daemons that share floating addresses, and with machines outside the cluster that judge them.

    far --- router --+-- near          Gossip, clients and backends share this one LAN. On request, each node has a second
                     +-- stranger      device, eth0, which then carries the gossip and leads to the backends.
         observer ---+-- servers
                     +-- nodes 0, 1, ...

With direct routing or a tunnel, each backend is a machine of its own, because both have the floating address.

The LAN's addresses are those of docs/how-to/floating-address.md. No client ever asks again for a MAC address that it has
learnt, so only an announcement can lead it to a new holder, however long a test waits.
"""

import json
import signal
import socket
import struct
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any, Self

from pyminuteman.api.client_errors import DaemonUnreachable
from pyminuteman.host.floating.leases import LEASE_SECONDS
from tests.support.cluster import owned_namespaces
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.cluster.owned_namespaces import run_command, run_lines, thread_inside
from tests.support.forwarding import MASQUERADE, TUNNEL, open_tunnels, prepare_real_server
from tests.support.listeners import end_listener
from tests.support.waiting import PATIENCE_SECONDS, until

Host = int | str
"""A node by its number, or another machine by its name."""

DEVICE = "lan0"
CLIENTS = ("near", "far")
_NUMBERS = {"near": 101, "stranger": 102, "observer": 103, "servers": 104, "router": 254}
_REAL_SERVERS = {"server5": 5, "server6": 6}
_SO_RCVBUFFORCE = 33


def place(address: str, port: int) -> str:
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"


def mac_of(host: Host) -> str:
    return f"02:00:00:00:00:{_number(host):02x}"


def _number(host: Host) -> int:
    return host + 1 if isinstance(host, int) else (_NUMBERS | _REAL_SERVERS)[host]


def _family(address: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address else socket.AF_INET


class Greeter:
    """A server in the caller's namespace. It tells each client its own name and the client's address, and then echoes."""

    def __init__(self, name: str, address: str, port: int) -> None:
        self._name = name
        self._listener = socket.create_server((address, port), family=_family(address))
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self) -> None:
        end_listener(self._listener)

    def _accept(self) -> None:
        with suppress(OSError):  # it is closed
            while True:
                threading.Thread(target=self._greet, args=self._listener.accept(), daemon=True).start()

    def _greet(self, connection: socket.socket, client: tuple[str, int]) -> None:
        with connection, suppress(OSError):  # a health check resets its connection
            connection.settimeout(10 * PATIENCE_SECONDS)
            connection.sendall(f"{self._name} {client[0]}".encode())
            while data := connection.recv(100):
                connection.sendall(data)


class Observer:
    """Asks for addresses by ARP or NDP from the caller's namespace. It shares no code with the product."""

    def __init__(self, *, ipv6: bool) -> None:
        self._ipv6, self._index = ipv6, socket.if_nametoindex(DEVICE)
        if ipv6:
            self._socket = socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6)
            self._socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
        else:
            self._socket = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(0x0806))
        self._socket.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, 1 << 23)
        self._socket.setblocking(False)
        self._claims: list[tuple[str, str, bool]] = []
        """The address, the MAC address that has claimed it, and whether that was an answer."""

    def close(self) -> None:
        self._socket.close()

    def mark(self) -> int:
        self._receive()
        return len(self._claims)

    def claimants(self, address: str, since: int) -> set[str]:
        """The MAC addresses that any packet since the mark has named for an address."""
        self._receive()
        return {mac for claimed, mac, _ in self._claims[since:] if claimed == address}

    def ask(self, address: str) -> set[str]:
        """The MAC addresses that answer. On virtual links, the kernel answers before the question's system call returns."""
        since = self.mark()
        target, own = socket.inet_pton(_family(address), address), bytes.fromhex(mac_of("observer").replace(":", ""))
        if self._ipv6:
            group = f"ff02::1:ff{target[13]:02x}:{target[14:].hex()}"
            self._socket.sendto(struct.pack("!B7x16sBB6s", 135, target, 1, 1, own), (group, 0, 0, self._index))
        else:
            question = struct.pack("!HHBBH6s10x4s", 1, 0x0800, 6, 4, 1, own, target)
            self._socket.sendto(question, (DEVICE, 0x0806, 0, 0, b"\xff" * 6))
        time.sleep(0.02)
        self._receive()
        return {mac for claimed, mac, is_answer in self._claims[since:] if claimed == address and is_answer}

    def _receive(self) -> None:
        with suppress(BlockingIOError):
            while data := self._socket.recv(256):
                if not self._ipv6:
                    self._claims.append((socket.inet_ntoa(data[14:18]), data[8:14].hex(":"), data[7] == 2))
                elif data[0] == 136 and data[24:25] == b"\x02":  # an advertisement, with the target's MAC address
                    target = socket.inet_ntop(socket.AF_INET6, data[8:24])
                    self._claims.append((target, data[26:32].hex(":"), bool(data[4] & 0x40)))


class Lan:
    """The machines, while the block lasts. No daemon runs yet. Methods that take an address use :attr:`floating` by default.

    Attributes:
        cluster: The daemons. Its last namespace has no daemon, and is the machine ``servers``.
        backends: The addresses of that machine's backends. Each has a :class:`Greeter` on port 8080.
        real_servers: The machines of routed backends, by address. Their greeters listen on port 80 of all addresses.
    """

    def __init__(
        self, directory: Path, size: int, *, ipv6: bool = False, second_network: bool = False, forward: str = MASQUERADE
    ) -> None:
        self.forward, self.is_routed = forward, forward != MASQUERADE
        self.nodes, self.ipv6, self._has_second_network = range(size), ipv6, second_network
        self.floating = self.on_lan(10)
        self.backends = [self.on_lan(5), self.on_lan(6)]
        if second_network:
            self.backends = ["fd00::5", "fd00::6"] if ipv6 else ["10.0.0.5", "10.0.0.6"]
        self.real_servers = {self.address(host): host for host in _REAL_SERVERS if self.is_routed}
        self._machines = (*_NUMBERS, *self.real_servers.values())
        self.hosts: dict[str, Host] = {mac_of(host): host for host in (*self.nodes, *self._machines)}
        self._stem = owned_namespaces.unused_stem()
        with ExitStack() as stack:
            self.cluster = stack.enter_context(DaemonCluster(size + 1, directory, ipv6=ipv6))
            stack.callback(lambda: owned_namespaces.delete(owned_namespaces.of_stem(self._stem)))
            self._build()
            with self.inside("observer"):
                self.observer = stack.enter_context(closing(Observer(ipv6=ipv6)))
            self.greeters: dict[str, Greeter] = {}
            stack.callback(lambda: [greeter.close() for greeter in self.greeters.values()])
            for backend in self.backends:
                self.start_backend(backend)
            self._stack = stack.pop_all()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    # The machines

    def on_lan(self, number: int) -> str:
        return f"2001:db8::{number}" if self.ipv6 else f"192.0.2.{number}"

    def address(self, host: Host) -> str:
        return self._far_link[1] if host == "far" else self.on_lan(_number(host))

    @property
    def _far_link(self) -> tuple[str, str]:
        """The addresses of the router and the far client."""
        return ("2001:db8:1::1", "2001:db8:1::2") if self.ipv6 else ("203.0.113.1", "203.0.113.2")

    def second_address(self, node: int) -> str:
        spaces = self.cluster.namespaces
        return str(spaces.address6(node) if self.ipv6 else spaces.address(node))

    def namespace(self, host: Host) -> str:
        if host == "servers":
            host = len(self.nodes)
        return self.cluster.namespaces.namespace(host) if isinstance(host, int) else f"{self._stem}-{host}"

    def inside(self, host: Host) -> AbstractContextManager[None]:
        return thread_inside(self.namespace(host))

    def ip(self, host: Host, *lines: str) -> None:
        run_lines(lines, namespace=self.namespace(host))

    def run(self, host: Host, command: str) -> str:
        with self.inside(host):
            return run_command(["sh", "-ec", command])

    def sysctl(self, host: Host, path: str, value: object = None) -> str:
        """Read a file below /proc/sys/net, after writing the value if there is one."""
        with self.inside(host):
            file = Path("/proc/sys/net", path)
            if value is not None:
                file.write_text(str(value))
            return file.read_text().strip()

    def with_prefix(self, address: str) -> str:
        return f"{address}/64 nodad" if self.ipv6 else f"{address}/24"

    def _build(self) -> None:
        run_lines(f"netns add {self.namespace(host)}" for host in ("switch", "far", *self._machines) if host != "servers")
        version = "ipv6" if self.ipv6 else "ipv4"
        for host in ("switch", "far", *self.hosts.values()):
            self.sysctl(host, "ipv6/conf/default/disable_ipv6", int(host == "switch" or not self.ipv6))
            self.sysctl(host, "ipv6/conf/default/accept_dad", 0)
        for host in ("router", *self.nodes):
            self.sysctl(host, "ipv6/conf/all/forwarding" if self.ipv6 else "ipv4/ip_forward", 1)
        lines = [f"link add {bridge} up type bridge" for bridge in ("main", "apart")]
        for mac, host in self.hosts.items():
            peer = f"peer name {DEVICE} address {mac} netns {self.namespace(host)}"
            lines += [f"link add port-{host} type veth {peer}", f"link set port-{host} master main up"]
        self.ip("switch", *lines)
        for host in self.hosts.values():
            self.ip(host, "link set lo up", *self.attachment(host))
        self._build_far()
        self._place_backends()
        for host in ("near", "router"):
            self.sysctl(host, f"{version}/neigh/{DEVICE}/delay_first_probe_time", 3600)
            self.sysctl(host, f"{version}/neigh/{DEVICE}/gc_stale_time", 3600)
        self._wait_for_ports()

    def attachment(self, host: Host, device: str = DEVICE) -> list[str]:
        """The commands of ``ip`` that give a machine its place on the LAN."""
        lines = [f"address replace {self.with_prefix(self.address(host))} dev {device}", f"link set {device} up"]
        return lines if host == "router" else [*lines, f"route replace default via {self.address('router')}"]

    def _build_far(self) -> None:
        router, far = self._far_link
        link = f"link add wan up type veth peer name wan netns {self.namespace('far')}"
        self.ip("router", link, f"address add {self.with_prefix(router)} dev wan")
        self.ip("far", f"address add {self.with_prefix(far)} dev wan", "link set wan up", f"route add default via {router}")

    def _place_backends(self) -> None:
        if self._has_second_network:
            self.ip("servers", *(f"address add {backend} dev lo" for backend in self.backends))
            for node in self.nodes:
                self.ip(node, *(f"route add {backend} via {self.second_address(len(self.nodes))}" for backend in self.backends))
            return
        if self.is_routed:
            self._prepare_real_servers()
        else:
            self.ip("servers", *(f"address add {self.with_prefix(backend)} dev {DEVICE}" for backend in self.backends))
        for host in (*self.nodes, "servers"):
            self.ip(host, "link delete eth0")

    def _prepare_real_servers(self) -> None:
        for host in self.real_servers.values():
            with self.inside(host):
                prepare_real_server(self.forward, [self.floating])
        for node in self.nodes if self.forward == TUNNEL else ():  # a node can be a backend too
            with self.inside(node):
                open_tunnels()

    def new_mac(self, host: Host) -> str:
        """A MAC address for one more device of a machine."""
        mac = f"02:00:00:00:01:{len(self.hosts):02x}"
        self.hosts[mac] = host
        return mac

    def plug_in(self, node: int, device: str) -> None:
        """Give a node one more device on the LAN, which is still down. Its port has the device's name and the node's number."""
        peer = f"peer name {device} address {self.new_mac(node)} netns {self.namespace(node)}"
        self.ip("switch", f"link add port-{device}{node} type veth {peer}", f"link set port-{device}{node} master main up")

    def add_container(self, node: int, address: str) -> str:
        """Join a new machine to a node by a veth, whose end there has no address. Return the name of both."""
        name = f"container{node}"
        run_lines([f"netns add {self.namespace(name)}"])
        link = f"link add {name} up type veth peer name eth0 netns {self.namespace(name)}"
        self.ip(node, link, f"route add {address} dev {name}")
        self.ip(name, f"address add {address} dev eth0", "link set eth0 up", "route add default dev eth0")
        return name

    def arp_settings(self, node: int, device: str = DEVICE) -> tuple[int, ...]:
        return tuple(int(self.sysctl(node, f"ipv4/conf/{device}/{key}")) for key in ("arp_ignore", "arp_announce"))

    def lan_addresses(self, node: int) -> set[str]:
        """The IPv4 addresses that a node's LAN device has now."""
        devices = json.loads(run_command(["ip", "-n", self.namespace(node), "-json", "-4", "address", "show", DEVICE]))
        return {address["local"] for device in devices for address in device["addr_info"]}

    def _wait_for_ports(self) -> None:
        until(lambda: "state disabled" not in self.run("switch", "bridge link show"), "the switch forwards on all ports")

    def start_backend(self, backend: str) -> None:
        listens_at = (self._any_address, 80) if self.is_routed else (backend, 8080)
        with self.inside(self.real_servers.get(backend, "servers")):
            self.greeters[backend] = Greeter(backend, *listens_at)

    @property
    def _any_address(self) -> str:
        return "::" if self.ipv6 else "0.0.0.0"  # noqa: S104 - in its own namespace

    @contextmanager
    def serving(self, hosts: Iterable[Host], port: int) -> Iterator[dict[Host, Greeter]]:
        """Have these machines listen on a port of all their addresses."""
        with ExitStack() as stack:
            greeters = {}
            for host in hosts:
                with self.inside(host):
                    greeter = Greeter(str(host), self._any_address, port)
                greeters[host] = stack.enter_context(closing(greeter))
            yield greeters

    # The daemons

    def gossip_place(self, node: int) -> str:
        return place(self.second_address(node) if self._has_second_network else self.address(node), 61420)

    def cluster_settings(self, node: int) -> str:
        """The lines of config.toml that make a node a member."""
        return (
            f'node.name = "n{node}"\nnode.bind = "{self.gossip_place(node)}"\nnode.addresses = ["{self.address(node)}"]\n'
            f"cluster.contacts = {json.dumps([self.gossip_place(other) for other in self.nodes])}\ncluster.insecure = true\n"
        )

    def configure(self, node: int, more: str) -> None:
        home = self.cluster.directory(node)
        (home / "config.toml").write_text(
            f'{self.cluster_settings(node)}node.state_directory = "{home}"\nnode.realtime = false\n'
            f'api.socket = "{self.cluster.socket(node)}"\napi.group = ""\n'
            f'source = [{{ name = "files", place = "file:{home}/vips.toml" }}]\n{more}\n'
        )

    def vip(self, address: str = "", backends: Iterable[str] = ()) -> str:
        """A VIP file's entry for port 80 of an address, by default with both backends."""
        entries = ", ".join(f'{{ address = "{backend}", port = 8080 }}' for backend in backends or self.backends)
        return f'[[vip]]\nlisten = "tcp://{place(address or self.floating, 80)}"\nbackend = [{entries}]\n'

    def say(self, vips: str) -> None:
        if self.is_routed:  # only masquerading can change the port
            vips = vips.replace("[[vip]]", f'[[vip]]\nforward = "{self.forward}"').replace("8080", "80")
        for node in self.nodes:
            self.cluster.say(node, vips)

    def start(self, settings: str, vips: str) -> None:
        for node in self.nodes:
            self.configure(node, settings)
        self.say(vips)
        self.cluster.start(self.nodes)

    def stop(self, node: int, number: int = signal.SIGTERM) -> None:
        self.cluster.signal(node, number)
        self.cluster.wait_ended(node)

    def status(self, node: int) -> dict[str, Any]:
        return self.cluster.ask(node, "/v1/status")

    def problems(self, node: int) -> list[str]:
        return [problem["text"] for problem in self.status(node)["problems"] if problem["kind"] == "floating"]

    def events(self, node: int) -> list[str]:
        events = self.cluster.ask(node, "/v1/events?format=json&since=0")["events"]
        return [event["text"] for event in events if event["kind"] == "floating"]

    def others(self, node: Host) -> list[int]:
        return [other for other in self.nodes if other != node]

    # What the machines outside see

    def answerers(self, address: str = "") -> set[Host]:
        return {self.hosts[mac] for mac in self.observer.ask(address or self.floating)}

    def cached(self, client: str, address: str = "") -> Host | None:
        """The machine to which a client's packets go. For the far client, the router's cache decides."""
        namespace = self.namespace("router" if client == "far" else client)
        entries = json.loads(run_command(["ip", "-n", namespace, "-json", "neighbour", "show", address or self.floating]))
        return self.hosts.get(entries[0].get("lladdr")) if entries else None

    def connect(self, client: Host, address: str = "", port: int = 80, seconds: float = PATIENCE_SECONDS) -> socket.socket:
        with self.inside(client):
            return socket.create_connection((address or self.floating, port), seconds)

    def greeting(self, client: Host, address: str = "", port: int = 80, seconds: float = 1.0) -> list[str]:
        """The name of the server that a new connection reaches, and the address it sees; empty if there is none in time."""
        with suppress(OSError), self.connect(client, address, port, seconds) as connection:
            return connection.recv(100).decode().split()
        return []

    def assert_closed(self, port: int, address: str = "") -> None:
        """Outside clients reach a port at each node's own address, and not at the floating one."""
        with self.serving(self.nodes, port):
            for node in self.nodes:
                assert self.greeting("near", self.address(node), port, PATIENCE_SECONDS)
            assert not self.greeting("near", address, port, seconds=0.5)

    # Waiting

    def until(self, condition: Callable[[], object], what: str) -> None:
        def holds() -> object:
            with suppress(DaemonUnreachable):
                return condition()
            return False

        until(holds, lambda: f"{what}\n{self._describe()}")

    def _describe(self) -> str:
        lines = [f"answering: {self.answerers()}; cached: {[self.cached(client) for client in CLIENTS]}"]
        for node in self.nodes:
            lines.append(f"--- n{node}\n{self.cluster.log(node)[-2500:]}")
            with suppress(DaemonUnreachable):
                lines.append(str(self.status(node)["problems"]))
        return "\n".join(lines)

    def wait_for_problem(self, node: int, *parts: str) -> str:
        found: list[str] = []

        def is_reported() -> bool:
            found.extend(text for text in self.problems(node) if all(part in text for part in parts))
            return bool(found)

        self.until(is_reported, f"n{node} reports {parts}")
        return found[0]

    def wait_for_holder(self, among: Iterable[int] | None = None, address: str = "") -> int:
        """Wait until one of these nodes alone answers, and both clients are served through it. Return that node."""
        candidates, found = set(self.nodes if among is None else among), []

        def has_one() -> bool:
            found[:] = self.answerers(address)
            if len(found) != 1 or found[0] not in candidates:
                return False
            if any(self.cached(client, address) not in {None, found[0]} for client in CLIENTS):
                return False
            return all(self.greeting(client, address) for client in CLIENTS)

        self.until(has_one, f"one of {candidates} serves the clients at {address or self.floating}")
        return found[0]

    def wait_until_calm(self) -> int:
        """Wait until every node names the real holder, has all others as standbys, and reports nothing. Return the holder."""

        def agrees(node: int, holder: int) -> bool:
            shown = next(address for address in self.status(node)["floating"] if address["address"] == self.floating)
            standbys = [f"n{other}" for other in self.others(holder)]
            return (shown["holder"], sorted(shown["standbys"])) == (f"n{holder}", standbys) and not self.problems(node)

        found = []

        def is_calm() -> bool:
            found[:] = [self.wait_for_holder()]
            return all(agrees(node, found[0]) for node in self.nodes)

        self.until(is_calm, "all nodes agree with the LAN")
        return found[0]

    @contextmanager
    def staying(self, holder: int) -> Iterator[None]:
        """Assert that no other machine claims the address during the block, and the clients' open connections survive it."""
        with ExitStack() as stack:
            connections = [stack.enter_context(self.connect(client)) for client in CLIENTS]
            assert all(connection.recv(100) for connection in connections)
            since = self.observer.mark()
            yield
            self.until(self.answerers, "somebody answers")
            assert {self.hosts[mac] for mac in self.observer.claimants(self.floating, since)} == {holder}, self._describe()
            for connection in connections:
                connection.sendall(b"?")
                assert connection.recv(1) == b"?"

    def assert_stays_through(self, pause: Callable[[int], object]) -> None:
        """Assert that the address stays while ``pause`` interrupts the holder's daemon.

        A try in which the pause takes as long as a lease does not count.
        """

        def has_stayed() -> bool:
            holder = self.wait_until_calm()
            began, took = time.perf_counter(), 0.0
            try:
                with self.staying(holder):
                    pause(holder)
                    took = time.perf_counter() - began
                    self.wait_until_calm()
            except AssertionError, ConnectionError:
                if took < LEASE_SECONDS - 2:
                    raise
                return False
            return True

        until(has_stayed, "the machine is fast enough for one try", 3 * PATIENCE_SECONDS)

    # Faults, which last as long as their block

    @contextmanager
    def changed(self, host: Host, change: str, repair: str) -> Iterator[None]:
        """A machine on which a shell command was typed."""
        self.run(host, change)
        try:
            yield
        finally:
            self.run(host, repair)

    @contextmanager
    def _ports(self, hosts: Iterable[Host], change: str, repair: str) -> Iterator[None]:
        ports = [f"port-{host}" for host in hosts]
        self.ip("switch", *(f"link set {port} {change}" for port in ports))
        try:
            yield
        finally:
            self.ip("switch", *(f"link set {port} {repair}" for port in ports))
            self._wait_for_ports()

    def unplugged(self, *hosts: Host) -> AbstractContextManager[None]:
        """Their LAN devices have no carrier."""
        return self._ports(hosts, "down", "up")

    def silenced(self, *hosts: Host) -> AbstractContextManager[None]:
        """Their LAN devices have a carrier, but the switch drops all their packets."""
        return self._ports(hosts, "nomaster", "master main")

    def split_off(self, *hosts: Host) -> AbstractContextManager[None]:
        """They reach only each other on the LAN."""
        return self._ports(hosts, "master apart", "master main")

    def kept_apart(self, *hosts: Host) -> AbstractContextManager[None]:
        """They reach all others on the LAN, but not each other."""
        return self._ports(hosts, "type bridge_slave isolated on", "type bridge_slave isolated off")

    @contextmanager
    def dead(self, node: int) -> Iterator[None]:
        """Its host is off. Afterwards it has none of the addresses that the daemon gave it."""
        with self.silenced(node):
            self.stop(node, signal.SIGKILL)
            try:
                yield
            finally:
                self.ip(node, f"address flush dev {DEVICE} dynamic", "link delete minuteman")
        self.cluster.start([node])

    @contextmanager
    def frozen(self, *nodes: int) -> Iterator[None]:
        for node in nodes:
            self.cluster.signal(node, signal.SIGSTOP)
        try:
            yield
        finally:
            for node in nodes:
                self.cluster.signal(node, signal.SIGCONT)

    @contextmanager
    def drained(self, node: int) -> Iterator[None]:
        self.cluster.post(node, "/v1/drain", {"node": f"n{node}"})
        try:
            yield
        finally:
            self.cluster.post(node, "/v1/undrain", {"node": f"n{node}"})
