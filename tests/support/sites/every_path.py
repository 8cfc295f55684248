"""One daemon that serves every kind of VIP at once, with every kind of client and backend around it.

    OUTSIDE ---+--- REAL_SERVER             Routed and tunnelled VIPs lead to REAL_SERVER, on the LAN.
               |
             HOST --- INNER_SERVER          Masqueraded ones lead here. It has a route back only without masquerading.
               |
  CLIENT_BOX --+--- SERVER_BOX              Containers on a bridge of the host.
               +--- REAL_SERVER_BOX

Each VIP has a port of its own and one backend, which answers with that port. So one path's fault cannot hide another's.
"""

import json
import selectors
import signal
import socket
import threading
import time
from collections.abc import Collection, Iterable, Iterator
from contextlib import ExitStack, suppress
from itertools import product
from pathlib import Path
from typing import NamedTuple

from pyminuteman.host.trace.kernel import route_to
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.cluster.owned_namespaces import run_command, run_lines
from tests.support.forwarding import FORWARDS, MASQUERADE, TUNNEL, prepare_real_server
from tests.support.lan import place
from tests.support.waiting import PATIENCE_SECONDS

HOST, OUTSIDE, REAL_SERVER, INNER_SERVER, CLIENT_BOX, SERVER_BOX, REAL_SERVER_BOX = MACHINES = range(7)
CLIENTS = {"outside": OUTSIDE, "host": HOST, "container": CLIENT_BOX}
BACKENDS = ("elsewhere", "host", "container")
PROTOCOLS = {
    "tcp": (socket.SOCK_STREAM, socket.IPPROTO_TCP),
    "udp": (socket.SOCK_DGRAM, socket.IPPROTO_UDP),
    "sctp": (socket.SOCK_STREAM, socket.IPPROTO_SCTP),
}
VERSIONS = (4, 6)
CLOSED_PORT = 22
"""No VIP has it, and the host listens there on all its addresses."""
SILENCE = "no answer"

_FAMILIES = {4: socket.AF_INET, 6: socket.AF_INET6}
_ANY = {4: "0.0.0.0", 6: "::"}  # noqa: S104 - in namespaces of our own
_LAN, _INNER, _BRIDGE = {4: "10.61.0.", 6: "fd61::"}, {4: "10.62.0.", 6: "fd62::"}, {4: "172.17.0.", 6: "fd17::"}
_BOXES = CLIENT_BOX, SERVER_BOX, REAL_SERVER_BOX
_NETWORK_OF = {HOST: _LAN, OUTSIDE: _LAN, REAL_SERVER: _LAN, INNER_SERVER: _INNER} | dict.fromkeys(_BOXES, _BRIDGE)
_ON_THE_LAN = {4: "10.61.0.100", 6: "fd61::100"}
_IN_THEIR_OWN_RANGE = {4: "198.18.0.1", 6: "fd18::1"}
_ON_LO = {4: "10.63.0.1", 6: "fd63::1"}
_IP_FREEBIND = 15


class SetUp(NamedTuple):
    """The settings of ``[host]``.

    Attributes:
        announce: "address", "route" or "floating". If another program moves the address, it is "holder" or "standby".
        masquerade: "auto" or "none". With "tracked" it is "none" too, but conntrack is on, as the package's sysctls have it.
        network: "lan", or one of these. With "two", the host's own backends are at its second interface. With "lo", its route
            to INNER_SERVER has an address of lo as its source. With "tunnel", that route leads through a tunnel.
        has_ranges: Whether its VIPs have ``more_ports``, and their clients connect to those. That is a set-up of its own,
            because sticky VIPs give the host's programs another source address.
    """

    announce: str
    guard: bool
    masquerade: str
    network: str = "lan"
    has_ranges: bool = False

    def __str__(self) -> str:
        name = f"{self.announce}-{'guard' if self.guard else 'open'}-{self.masquerade}-{self.network}".removesuffix("-lan")
        return name + "-ranges" * self.has_ranges


class Vip(NamedTuple):
    forward: str
    protocol: str
    version: int
    backend: str
    port: int
    first_port: int = 0
    """If it has one, ``port`` lies in a range of its ``more_ports``."""

    @property
    def server_port(self) -> int:
        return self.port + 1000 if self.forward == MASQUERADE and not self.first_port else self.port

    @property
    def host_port(self) -> int | None:
        """The port of the host that leads to it. docs/how-to/host-port.md says which VIPs can have none."""
        can_have_one = self.forward == MASQUERADE and self.protocol != "sctp" and not self.first_port
        return self.port + 2000 if can_have_one else None

    @property
    def published_port(self) -> int | None:
        """The port of the host that the engine maps to the container. Only masquerading can change the port."""
        if self.forward != MASQUERADE or self.backend != "container":
            return None
        return self.first_port or self.port + 3000


VIPS = [Vip(*kind, port) for port, kind in enumerate(product(FORWARDS, PROTOCOLS, VERSIONS, BACKENDS), 1100)]
RANGED_VIPS = [vip._replace(port=10 * vip.port + 5, first_port=vip.port) for vip in VIPS if vip.protocol != "sctp"]


class Way(NamedTuple):
    """A client, and the VIP that it connects to, perhaps through a port of the host."""

    client: str
    vip: Vip
    is_through_port: bool = False

    def __str__(self) -> str:
        vip, through = self.vip, " through a port" if self.is_through_port else ""
        return f"{self.client}{through} -> {vip.forward} {vip.protocol} IPv{vip.version} -> {vip.backend}"


def address_of(machine: int, version: int) -> str:
    return f"{_NETWORK_OF[machine][version]}{machine + 1}"


class Servers:
    """One thread that answers each message with the name of the socket at which it has arrived.

    To the message ``@`` it answers with its client's address instead.
    """

    def __init__(self) -> None:
        self._selector, self._is_closed = selectors.DefaultSelector(), False
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._flows: set[tuple[socket.socket, tuple]] = set()

    def add(self, server: socket.socket, name: int) -> None:
        server.setblocking(False)
        self._selector.register(server, selectors.EVENT_READ, str(name).encode())

    def start(self) -> None:
        self._thread.start()

    def close(self) -> None:
        self._is_closed = True
        if self._thread.is_alive():
            self._thread.join()
        for key in list(self._selector.get_map().values()):
            key.fileobj.close()
        self._selector.close()

    def speak_first(self, names: Collection[int]) -> None:
        """Let these servers send their name to all their clients."""
        for key in list(self._selector.get_map().values()):
            if int(key.data) in names:
                with suppress(OSError):  # it listens, or its client was a health check
                    key.fileobj.send(key.data)
                for server, client in list(self._flows):
                    if server is key.fileobj:
                        with suppress(OSError):  # no route leads back to it
                            server.sendto(key.data, client)

    def _run(self) -> None:
        while not self._is_closed:
            for key, _ in self._selector.select(0.2):
                with suppress(OSError):  # a health check resets its connection
                    self._answer(key.fileobj, key.data)

    def _answer(self, server: socket.socket, name: bytes) -> None:
        if server.type == socket.SOCK_DGRAM:
            question, client = server.recvfrom(99)
            self._flows.add((server, client))
            server.sendto(client[0].encode() if question == b"@" else name, client)
        elif server.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
            self.add(server.accept()[0], int(name))
        elif (question := _receive(server)) in {"?", "@"}:
            server.send(server.getpeername()[0].encode() if question == "@" else name)
        else:
            self._selector.unregister(server)
            server.close()


def _receive(end: socket.socket) -> str:
    try:
        return end.recv(99).decode() or "closed"
    except OSError as error:
        return type(error).__name__


def ask(
    clients: Collection[socket.socket], seconds: float = PATIENCE_SECONDS, question: bytes = b"?"
) -> dict[socket.socket, str]:
    """Send a message, unless it is empty, on all at once. Return the answers, or the names of the errors."""
    answers = {}
    end = time.perf_counter() + seconds
    with selectors.DefaultSelector() as selector:
        for client in clients:
            selector.register(client, selectors.EVENT_WRITE if question else selectors.EVENT_READ)
        while selector.get_map() and time.perf_counter() < end:
            for key, event in selector.select(0.1):
                client = key.fileobj
                try:
                    if event == selectors.EVENT_WRITE:
                        client.send(question)
                        selector.modify(client, selectors.EVENT_READ)
                        continue
                    answers[client] = _receive(client)
                except OSError as error:
                    answers[client] = type(error).__name__
                selector.unregister(client)
    return {client: answers.get(client, SILENCE) for client in clients}


class Site:
    """The machines and their servers. No daemon runs yet."""

    def __init__(self, set_up: SetUp, directory: Path, stack: ExitStack) -> None:
        self.set_up, self._stack = set_up, stack
        self.vips = self._all_vips = RANGED_VIPS if set_up.has_ranges else VIPS
        """Those that have clients."""
        self.vip_addresses = _IN_THEIR_OWN_RANGE if set_up.announce in {"address", "route"} else _ON_THE_LAN
        self.cluster = stack.enter_context(DaemonCluster(len(MACHINES), directory, ipv6=True))
        self._wire()
        self._announce()
        self.servers = Servers()
        stack.callback(self.servers.close)
        for vip in self._all_vips:
            self._serve(vip)
        for protocol, version in product(PROTOCOLS, VERSIONS):
            self._listen(HOST, protocol, version, self._closed_address(protocol, version), CLOSED_PORT, CLOSED_PORT)
        self.servers.start()
        self._configure()

    # The machines

    def ip(self, machine: int, lines: Iterable[str]) -> None:
        run_lines(lines, namespace=self.cluster.namespaces.namespace(machine))

    def sysctl(self, machine: int, *settings: str) -> None:
        with self.cluster.namespaces.inside(machine):
            run_command(["sysctl", "--ignore", "-w", *settings])

    def _wire(self) -> None:
        def addresses(network: dict[int, str], number: int, device: str) -> list[str]:
            return [f"address add {network[4]}{number}/24 dev {device}", f"address add {network[6]}{number}/64 dev {device}"]

        self.sysctl(HOST, "net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1", "net.ipv6.conf.default.accept_dad=0")
        # Whether br_netfilter is loaded depends on the tests that have run before.
        self.sysctl(HOST, "net.bridge.bridge-nf-call-iptables=0", "net.bridge.bridge-nf-call-ip6tables=0")
        self.sysctl(HOST, f"net.ipv4.vs.conntrack={int(self.set_up.masquerade == 'tracked')}")
        lines = []
        for bridge, network in (("inner", _INNER), ("docker0", _BRIDGE)):
            lines += [f"link add {bridge} up type bridge mcast_snooping 0", *addresses(network, 1, bridge)]
        self.ip(HOST, [*lines, *(f"route add default via {address_of(OUTSIDE, version)}" for version in VERSIONS)])
        for machine, bridge in ((INNER_SERVER, "inner"), *((box, "docker0") for box in _BOXES)):
            self.sysctl(machine, "net.ipv6.conf.default.accept_dad=0")
            peer = f"peer name eth1 netns {self.cluster.namespaces.namespace(machine)}"
            self.ip(HOST, [f"link add port{machine} master {bridge} up type veth {peer}"])
            network = _NETWORK_OF[machine]
            lines = ["link delete eth0", *addresses(network, machine + 1, "eth1"), "link set eth1 up"]
            if machine != INNER_SERVER or self.set_up.masquerade != "auto":
                lines += [f"route add default via {network[version]}1" for version in VERSIONS]
            self.ip(machine, lines)
        self.ip(REAL_SERVER, (f"route add default via {address_of(HOST, version)}" for version in VERSIONS))
        for machine in (REAL_SERVER, REAL_SERVER_BOX):
            with self.cluster.namespaces.inside(machine):
                prepare_real_server(TUNNEL, self.vip_addresses.values())
        if self.set_up.network == "lo":
            for version, address in _ON_LO.items():
                server = address_of(INNER_SERVER, version)
                self.ip(HOST, [f"address add {address} dev lo{' nodad' * (version == 6)}"])
                self.ip(HOST, [f"route add {server} dev inner src {address}"])
                self.ip(INNER_SERVER, [f"route add {address} via {_INNER[version]}1"])
        if self.set_up.network == "tunnel":
            for machine, device in (HOST, "inner"), (INNER_SERVER, "eth1"):
                self.ip(
                    machine, [f"address flush dev {device} scope global", f"address add fd64::{machine + 1}/64 dev {device}"]
                )
                self._add_tunnel(machine)

    def _add_tunnel(self, machine: int) -> None:
        ends = f"local fd64::{machine + 1} remote fd64::{HOST + INNER_SERVER - machine + 1}"
        lines = [
            f"link add vpn up type ip6tnl mode any encaplimit none {ends}",
            f"address add {_INNER[4]}{machine + 1}/24 dev vpn",
        ]
        self.ip(machine, [*lines, f"address add {_INNER[6]}{machine + 1}/64 dev vpn nodad"])

    def restart_tunnel(self) -> None:
        """As ``wg-quick`` does it."""
        self.ip(HOST, ["link delete vpn"])
        self._add_tunnel(HOST)

    def backend_of(self, vip: Vip) -> tuple[str, int]:
        machine = self._machine_of(vip)
        if (self.set_up.network, machine, vip.forward) == ("two", HOST, MASQUERADE):
            return f"{_INNER[vip.version]}1", vip.server_port
        return address_of(machine, vip.version), vip.server_port

    def _announce(self) -> None:
        """Do what the network or another program does for the VIPs' addresses."""
        for version, address in self.vip_addresses.items():
            if self.set_up.announce in {"address", "route"}:
                self.ip(OUTSIDE, [f"route add {address} via {address_of(HOST, version)}"])
            elif self.set_up.announce == "holder":
                self.ip(HOST, [f"address add {address} dev eth0" + (" nodad preferred_lft 0" if version == 6 else "")])

    def new_socket(self, machine: int, protocol: str, version: int) -> socket.socket:
        with self.cluster.namespaces.inside(machine):
            return socket.socket(_FAMILIES[version], *PROTOCOLS[protocol])

    def _listen(self, machine: int, protocol: str, version: int, address: str, port: int, name: int) -> None:  # noqa: PLR0917
        server = self.new_socket(machine, protocol, version)
        server.setsockopt(socket.IPPROTO_IP, _IP_FREEBIND, 1)
        if version == 6:
            server.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        server.bind((address, port))
        if protocol != "udp":
            server.listen(50)
        self.servers.add(server, name)

    def _closed_address(self, protocol: str, version: int) -> str:
        return _ANY[version] if protocol == "tcp" else self.vip_addresses[version]

    def _machine_of(self, vip: Vip) -> int:
        if vip.forward == MASQUERADE:
            return {"elsewhere": INNER_SERVER, "host": HOST, "container": SERVER_BOX}[vip.backend]
        return {"elsewhere": REAL_SERVER, "host": HOST, "container": REAL_SERVER_BOX}[vip.backend]

    def _serve(self, vip: Vip) -> None:
        """A UDP or SCTP server must be bound to the address from which it answers."""
        machine = self._machine_of(vip)
        address = self.backend_of(vip)[0] if vip.forward == MASQUERADE else self.vip_addresses[vip.version]
        if vip.protocol == "tcp":
            address = _ANY[vip.version]
        self._listen(machine, vip.protocol, vip.version, address, vip.server_port, vip.port)
        if vip.first_port:  # only the check uses it
            self._listen(machine, vip.protocol, vip.version, address, vip.first_port, 0)
        if vip.published_port:  # Docker's proxy, which only the check may use
            self._listen(HOST, vip.protocol, vip.version, address_of(HOST, vip.version), vip.published_port, 0)

    # The daemon

    def _listen_text(self, vip: Vip) -> str:
        return f"{vip.protocol}://{place(self.vip_addresses[vip.version], vip.first_port or vip.port)}"

    def _entry(self, vip: Vip) -> str:
        address, _ = self.backend_of(vip)
        port = vip.first_port or vip.server_port
        backend = f'address = "{address}", port = {port}'
        if vip.published_port:  # as the Docker source lists it
            own = address_of(HOST, vip.version)
            backend = f'address = "{own}", port = {vip.published_port}, local = "{place(address, port)}"'
        more = f'more_ports = ["{vip.port - 5}-{vip.port + 3}"]\n' if vip.first_port else ""
        return f'[[vip]]\nlisten = "{self._listen_text(vip)}"\nforward = "{vip.forward}"\nbackend = [{{ {backend} }}]\n{more}'

    def _configure(self) -> None:
        set_up, addresses = self.set_up, list(self.vip_addresses.values())
        host = {
            "announce": {"route": "route", "holder": "none", "standby": "none"}.get(set_up.announce, "address"),
            "floating": addresses if set_up.announce == "floating" else [],
            "export": addresses if set_up.announce in {"address", "route"} else [],
            "guard": set_up.guard or set_up.announce in {"holder", "standby"},  # there it is off by itself
            "masquerade": "auto" if set_up.masquerade == "auto" else "none",
        }
        lines = ["[host]", *(f"{key} = {json.dumps(value)}" for key, value in host.items()), "[host.ports]"]
        for vip in self._all_vips:
            if vip.host_port:
                door = place(address_of(HOST, vip.version), vip.host_port)
                lines.append(f'"{door}" = "{self._listen_text(vip)}"')
        path = self.cluster.directory(HOST) / "config.toml"
        text = path.read_text().replace('["11.0.0.0/8"]', json.dumps([f"{addresses[0]}/32", f"{addresses[1]}/128"]))
        contacts = next(line for line in text.splitlines() if line.startswith("contacts"))
        own = f'[node]\naddresses = ["{address_of(HOST, 6)}"]'
        path.write_text(text.replace(contacts, "contacts = []").replace("[node]", own) + "\n".join(lines))
        self.cluster.say(HOST, "".join(map(self._entry, self._all_vips)))

    def status(self) -> dict:
        return self.cluster.ask(HOST, "/v1/status")

    def start(self) -> None:
        """Start the daemon, and wait until it says that all is in place. No client is used for that."""
        self.cluster.start([HOST])
        try:
            self.cluster.wait_until(self._is_ready, "the daemon serves all VIPs")
        except TimeoutError as error:
            error.add_note(f"{self._waited()}\n{self.status()['problems']}\n{run_command(['dmesg'])[-1000:]}")
            raise

    def _waited(self) -> dict:
        return self.cluster.post(HOST, "/v1/wait", {"until": "balanced", "source": "files"})

    def _is_ready(self) -> bool:
        if not self._waited()["over"]:
            return False
        if not all(address["holder"] for address in self.status()["floating"]):
            return False
        with self.cluster.namespaces.inside(HOST):
            devices = {route_to(address).device for address in self.vip_addresses.values()}
        return devices == {"eth0" if self.set_up.announce == "standby" else "lo"}

    def stop(self) -> None:
        self.cluster.signal(HOST, signal.SIGTERM)
        self.cluster.wait_ended(HOST)

    # The clients

    def clients(self) -> list[str]:
        """A standby gets no packets for the VIPs' addresses from others, not even from its containers."""
        return ["host"] if self.set_up.announce == "standby" else list(CLIENTS)

    def ways(self) -> Iterator[Way]:
        for vip in self.vips:
            yield from (Way(client, vip) for client in self.clients())
            if vip.host_port:
                yield from (Way(client, vip, is_through_port=True) for client in CLIENTS)

    def connect(self, way: Way, source: tuple[str, int] | None = None) -> socket.socket:
        """Begin a connection, without waiting for it."""
        vip = way.vip
        target = self.vip_addresses[vip.version], vip.port
        if way.is_through_port:
            target = address_of(HOST, vip.version), vip.host_port
        return self.connect_to(way.client, vip.protocol, target, source)

    def traces_of(self, end: socket.socket) -> str:
        """The host's entries and sockets with the port of a client whose connection has failed."""
        with self.cluster.namespaces.inside(HOST):
            lines = [line for command in (["ipvsadm", "-Lnc"], ["ss", "-Htuan"]) for line in run_command(command).splitlines()]
        return "".join(f"\n    {line}" for line in lines if f":{end.getsockname()[1]} " in f"{line} ")

    def connect_to_closed_port(self, client: str, protocol: str, version: int) -> socket.socket:
        return self.connect_to(client, protocol, (self.vip_addresses[version], CLOSED_PORT))

    def connect_to(
        self, client: str, protocol: str, target: tuple[str, int], source: tuple[str, int] | None = None
    ) -> socket.socket:
        version = 6 if ":" in target[0] else 4
        end = self._stack.enter_context(self.new_socket(CLIENTS[client], protocol, version))
        end.setblocking(False)
        if protocol == "sctp":  # otherwise it would list all addresses of its machine, which the server may not reach
            source = source or (address_of(CLIENTS[client], version), 0)
        if protocol == "tcp":
            # connect() may reuse a port for another target. A VIP and a port of the host share their backend, and one of the
            # two connections would then hang without nftables' masquerading (docs/doctor.md, "The source of replies").
            source = source or (_ANY[version], 0)
        if source:
            end.setsockopt(socket.IPPROTO_IP, _IP_FREEBIND, 1)
            end.bind(source)
        with suppress(BlockingIOError):
            end.connect(target)
        return end
