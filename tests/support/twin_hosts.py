"""Two hosts with the same services and backends. One runs a daemon, and the other has a plain IPVS table that never changes.

Servers and clients are tasks of one asyncio loop, because a guest is too slow for a thread per connection.

A director's own clients can use a routed VIP only if they bind to another address than the VIP, and the host accepts replies
that come from one of its own addresses. So the twins are set up in that way.
"""

import asyncio
import contextlib
import resource
import signal
import socket
import time
from collections.abc import Sequence
from dataclasses import dataclass

from pyminuteman.host.sysctls import write_sysctl
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.cluster.owned_namespaces import run_command, run_lines
from tests.support.containment import require_own_modules
from tests.support.forwarding import MASQUERADE, ROUTE, TUNNEL, prepare_real_server
from tests.support.tools import tool
from tests.support.waiting import PATIENCE_SECONDS

SIZE = 6
OURS, NODE, BYSTANDER, BARE, OTHER_BARE, PLAIN = range(SIZE)
DAEMONS = (NODE, BYSTANDER, OURS)
"""There are three, because a node whose only neighbour pauses takes itself to be isolated."""
TWINS = (OURS, PLAIN)
"""The hosts of the clients."""
LOCAL = -1
"""As the place of a backend, it stands for the client's own host."""
PLACES = {NODE: "on a node", BARE: "without a daemon", OTHER_BARE: "without a daemon", LOCAL: "local"}
SOURCES = range(4)
"""The numbers of the addresses that clients can bind to. With the first, the kernel chooses, unless the VIP is routed."""
MAIN, SECOND = "main", "second"
"""What a VIP's two backends answer."""
QUICK, SLOW = b"q", b"s"
_IPVSADM_OPTIONS = {MASQUERADE: "-m", ROUTE: "-g", TUNNEL: "-i"}
_IP_FREEBIND = 15


@dataclass(frozen=True)
class Kind:
    """A kind of VIP. ``settings`` are lines of its file, and ``options`` are ipvsadm's nearest match."""

    name: str
    settings: str
    options: str
    weights: tuple[int, int] = (1, 1)
    has_backup: bool = False
    protocol: str = "tcp"


@dataclass(frozen=True)
class Service:
    """A VIP with an address and a port of its own, so that no other VIP's traffic says anything about its backends."""

    number: int
    kind: Kind
    places: tuple[int, int]

    def __str__(self) -> str:
        return f"{self.kind.name} at {self.address} (main {PLACES[self.places[0]]}, second {PLACES[self.places[1]]})"

    @property
    def address(self) -> str:
        return f"11.0.0.{self.number}"

    @property
    def port(self) -> int:
        return 8000 + self.number

    def hosts(self, twin: int) -> list[int]:
        return [twin if place == LOCAL else place for place in self.places]


@dataclass(frozen=True)
class Client:
    twin: int
    service: Service
    source: int = 0


def source_address(twin: int, source: int) -> str:
    return f"172.18.{twin}.{source}"


class TwinHosts:
    """The servers answer a SLOW request only while ``slow_ones_end`` is set."""

    def __init__(self, cluster: DaemonCluster, services: Sequence[Service], forward: str, stack: contextlib.ExitStack) -> None:
        self.forward, self.is_routed = forward, forward != MASQUERADE
        self.cluster, self.services, self._stack = cluster, services, stack
        self.slow_ones_end = asyncio.Event()

    async def start(self) -> None:
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))  # this process has both ends of every connection
        self._stack.callback(resource.setrlimit, resource.RLIMIT_NOFILE, (soft, hard))
        for service in self.services:
            names = {host: name for twin in TWINS for host, name in zip(service.hosts(twin), (MAIN, SECOND), strict=True)}
            for host, name in names.items():
                await self._serve(service, host, self.cluster.address(host), name.encode())
                if self.is_routed:
                    await self._serve(service, host, service.address, name.encode())
        for twin in TWINS:
            self._add_addresses(twin, [source_address(twin, source) for source in SOURCES])
        if self.is_routed:
            self._let_replies_bypass_ipvs()
        self._write_plain_table()
        require_own_modules()
        run_command([tool("modprobe", "kmod"), "sch_plug"])
        self._plug("add", range(SIZE), "limit 10000000")
        self._plug("change", range(SIZE), "release_indefinite")
        self.cluster.say(OURS, "".join(map(self._definition, self.services)))
        self.cluster.start(DAEMONS)

    def socket(self, host: int, service: Service) -> socket.socket:
        with self.cluster.namespaces.inside(host):
            made = socket.socket(type=socket.SOCK_STREAM if service.kind.protocol == "tcp" else socket.SOCK_DGRAM)
        made.setblocking(False)
        return made

    def pause(self, hosts: Sequence[int], seconds: float) -> float:
        """Stop the daemons of these hosts, and queue the packets to them. Blocks, and returns how long that took."""
        daemons = self.cluster.running.intersection(hosts)
        began = time.perf_counter()
        self._plug("change", hosts, "block")
        for host in daemons:
            self.cluster.signal(host, signal.SIGSTOP)
        time.sleep(seconds)
        for host in daemons:
            self.cluster.signal(host, signal.SIGCONT)
        self._plug("change", hosts, "release_indefinite")
        return time.perf_counter() - began

    def _let_replies_bypass_ipvs(self) -> None:
        for host in (BARE, OTHER_BARE):
            with self.cluster.namespaces.inside(host):
                prepare_real_server(self.forward, [service.address for service in self.services])
                run_lines(f"route add {source_address(twin, 0)}/24 via {self.cluster.address(twin)}" for twin in TWINS)
        for twin in TWINS:
            with self.cluster.namespaces.inside(twin):
                write_sysctl("net.ipv4.conf.all.accept_local", "1")

    def _plug(self, verb: str, hosts: Sequence[int], order: str) -> None:
        lines = [f"qdisc {verb} dev n{host} root plug {order}" for host in hosts]
        run_lines(lines, namespace=self.cluster.namespaces.hub, command="tc")

    def _add_addresses(self, host: int, addresses: Sequence[str]) -> None:
        run_lines(
            [f"address add {address}/32 dev lo" for address in addresses], namespace=self.cluster.namespaces.namespace(host)
        )

    def _definition(self, service: Service) -> str:
        kind = service.kind
        text = f'[[vip]]\nlisten = "{kind.protocol}://{service.address}:{service.port}"\n{kind.settings}\n'
        text += f'forward = "{self.forward}"\n'
        for host, weight in zip(service.hosts(OURS), kind.weights, strict=True):
            text += f'[[vip.backend]]\naddress = "{self.cluster.address(host)}"\nport = {service.port}\nweight = {weight}\n'
        return text + ("backup = true\n" if kind.has_backup else "")

    def _write_plain_table(self) -> None:
        rules = ""
        for service in self.services:
            key = f"--{service.kind.protocol}-service {service.address}:{service.port}"
            rules += f"-A {key} {service.kind.options}\n"
            for host, weight in zip(service.hosts(PLAIN), service.kind.weights, strict=True):
                rules += (
                    f"-a {key} -r {self.cluster.address(host)}:{service.port} {_IPVSADM_OPTIONS[self.forward]} -w {weight}\n"
                )
        self._add_addresses(PLAIN, [service.address for service in self.services])
        with self.cluster.namespaces.inside(PLAIN):
            run_command([tool("ipvsadm"), "--restore"], rules)
            if self.is_routed:
                return
            run_command([tool("iptables"), "-w", "-t", "nat", "-A", "POSTROUTING", "-o", "eth0", "-j", "MASQUERADE"])
            write_sysctl("net.ipv4.vs.conntrack", "1")

    async def _serve(self, service: Service, host: int, address: str, name: bytes) -> None:
        listener = self._stack.enter_context(self.socket(host, service))
        listener.setsockopt(socket.IPPROTO_IP, _IP_FREEBIND, 1)  # the host gets the VIP's address later
        listener.bind((address, service.port))

        async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            with contextlib.closing(writer), contextlib.suppress(OSError):
                while request := await reader.read(1):
                    if request == SLOW:
                        await self.slow_ones_end.wait()
                    writer.write(name)

        def answer_datagram() -> None:
            request, sender = listener.recvfrom(1)
            if request == QUICK or self.slow_ones_end.is_set():
                listener.sendto(name, sender)

        if service.kind.protocol == "tcp":
            self._stack.callback((await asyncio.start_server(answer, sock=listener)).close)
        else:
            loop = asyncio.get_running_loop()
            loop.add_reader(listener, answer_datagram)
            self._stack.callback(loop.remove_reader, listener)


class Connection:
    """A client's connection or UDP flow, which its first request opens."""

    def __init__(self, hosts: TwinHosts, client: Client) -> None:
        self.client = client
        self._socket = hosts.socket(client.twin, client.service)
        self._source = source_address(client.twin, client.source) if client.source or hosts.is_routed else ""
        self._is_open = False

    def close(self) -> None:
        self._socket.close()

    async def ask(self, request: bytes = QUICK) -> str:
        """Return the name of the backend that answers, or what has gone wrong."""
        loop, service = asyncio.get_running_loop(), self.client.service
        try:
            async with asyncio.timeout(PATIENCE_SECONDS):
                if not self._is_open:
                    self._is_open = True
                    self._socket.bind((self._source, 0))
                    await loop.sock_connect(self._socket, (service.address, service.port))
                if service.kind.protocol == "udp":
                    return await self._ask_repeatedly(request)
                self._socket.send(request)
                return (await loop.sock_recv(self._socket, 99)).decode() or "closed"
        except OSError as error:
            return type(error).__name__

    async def _ask_repeatedly(self, request: bytes) -> str:
        """Repeat a datagram as a resolver does. So a flow is lost if it is refused, or if it stays unanswered."""
        with contextlib.suppress(BlockingIOError):
            while True:
                self._socket.recv(99)  # a late answer to an earlier request would prove nothing
        while True:
            with contextlib.suppress(PermissionError):  # IPVS drops one datagram when a flow moves (ip_vs_in_hook)
                self._socket.send(request)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(2):
                    return (await asyncio.get_running_loop().sock_recv(self._socket, 99)).decode()
