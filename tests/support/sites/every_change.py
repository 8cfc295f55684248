"""A host whose network changes, with a VIP's clients and direct connections side by side.

                  +--- a ---+
    BOX --- HOST -+         +- ROUTER       The servers are on the router. The tunnel ta runs over a, and tb over b.
                  +--- b ---+

Each change has a *lane*: its own devices, networks, servers and ports of the VIPs' addresses. So one daemon serves all changes.
"""

import json
import resource
import signal
import socket
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from itertools import groupby, product
from pathlib import Path
from typing import NamedTuple

from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.cluster.owned_namespaces import run_command, run_lines
from tests.support.lan import place
from tests.support.sites.every_path import VERSIONS, Servers, ask

HOST, ROUTER, BOX = MACHINES = range(3)
CLIENTS = {"host": HOST, "container": BOX}
PROTOCOLS = {"tcp": socket.SOCK_STREAM, "udp": socket.SOCK_DGRAM}
VIPS = {4: "198.18.0.1", 6: "fd18::1"}
_BITS = {4: 24, 6: 64}
_SUBNETS = {"a": 1, "b": 2, "ta": 3, "tb": 4}
_ANSWER_SECONDS = 2.5
"""It includes a retransmission, as after a neighbour had to be found again."""


class Change(NamedTuple):
    """Lines for ``ip``, separated by semicolons, that run once for each IP version. Those for links run only once.

    ======================  =============================================================================================
    {a} {b} {ta} {tb}       The lane's links and tunnels. It has those that it names, and always {a}.
    {on_a} {via_a} ...      The host's and the router's address on each. {new_a} is a free one in that subnet.
    {lo1} {lo2} {far}       Addresses that the router leads to the host. The first two are on its lo if they are named.
    {net} {half} {other}    The servers' network, the half of it that has them, and a network without them.
    {bits} {all} {table}    The length of a subnet, the default route's destination, and a routing table of the lane's own.
    {nh1} {nh2} {nh3}       Numbers for nexthop objects.
    {tunnel_a}              The arguments that create {ta}.
    ======================  =============================================================================================

    Attributes:
        during: What happens around the lines.
        is_global: Whether it disturbs the other lanes, so that it must be made alone.
    """

    name: str
    before: str
    change: str
    during: Callable[[Site], AbstractContextManager[object]] = nullcontext
    is_global: bool = False


class Lane:
    def __init__(self, number: int, change: Change) -> None:
        self.number, self.change = number, change
        self.vip_port = 1000 + number
        self.direct_port, *self.backend_ports = (first + number for first in (2000, 3000, 4000))
        text = change.before + change.change
        self.tunnels = [name for name in ("ta", "tb") if f"{name}}}" in text]
        self.links = ["a", "b"] if "b}" in text else ["a"]
        self.on_lo = [name for name in ("lo1", "lo2") if name in text]

    def address(self, version: int, subnet: int, host: int) -> str:
        return f"10.{100 + self.number}.{subnet}.{host}" if version == 4 else f"fd00:{self.number + 1}:{subnet}::{host}"

    def server(self, version: int) -> str:
        return self.address(version, 9, 5)

    def lines(self, text: str, version: int) -> list[str]:
        address, bits = lambda *where: self.address(version, *where), _BITS[version]
        words: dict[str, object] = {"lo1": address(8, 1), "lo2": address(8, 2), "far": address(8, 3), "server": address(9, 5)}
        words |= {"net": f"{address(9, 0)}/{bits}", "half": f"{address(9, 0)}/{bits + 1}", "other": f"{address(7, 0)}/{bits}"}
        words |= {"lane": f"{address(0, 0)}/{16 if version == 4 else 32}", "all": "0.0.0.0/0" if version == 4 else "::/0"}
        words |= {"bits": bits, "table": 100 + self.number}
        words |= {f"nh{index}": 100 * self.number + 10 * version + index for index in (1, 2, 3)}
        for name, subnet in _SUBNETS.items():
            words |= {name: f"{name}{self.number}", f"via_{name}": address(subnet, 1), f"on_{name}": address(subnet, 2)}
            words[f"new_{name}"] = address(subnet, 3)
            router, host = (self.address(6, subnet, end) for end in (1, 2))
            for key, (local, remote) in {"tunnel": (host, router), "far_tunnel": (router, host)}.items():
                words[f"{key}_{name}"] = f"up type ip6tnl mode any encaplimit none local {local} remote {remote}"
        lines = [line.strip() for line in text.format_map(words).split(";") if line.strip()]
        if version == 4:
            return lines
        return [line + " nodad" * line.startswith("address add") for line in lines if not line.startswith("link")]

    def of_host(self, router: str) -> str:
        lines = [f"link add {{{name}}} up type veth peer name {{{name}}} netns {router}" for name in self.links]
        lines += [f"link add {{{name}}} {{tunnel_{name[1]}}}" for name in self.tunnels]
        lines += [f"address add {{on_{name}}}/{{bits}} dev {{{name}}}" for name in self.links + self.tunnels]
        return ";".join([*lines, *(f"address add {{{name}}} dev lo" for name in self.on_lo)])

    def of_router(self) -> str:
        lines = ["address add {server} dev lo", *(f"link set {{{name}}} up" for name in self.links)]
        lines += [f"link add {{{name}}} {{far_tunnel_{name[1]}}}" for name in self.tunnels]
        lines += [f"address add {{via_{name}}}/{{bits}} dev {{{name}}}" for name in self.links + self.tunnels]
        lines += [f"route add {{lane}} via {{on_{name}}} metric {metric}" for metric, name in enumerate(self.links, 1)]
        return ";".join(lines)


class Kind(NamedTuple):
    """A kind of connection. The client "direct" is a program of the host that does not use the VIP."""

    lane: Lane
    client: str
    protocol: str
    version: int

    @property
    def judge(self) -> Kind:
        return self._replace(client="direct")


class _Sender(socket.socket):
    """A UDP socket that is not connected, so that each datagram gets the source of the moment."""

    target: tuple[str, int]

    def send(self, data: bytes) -> int:
        return self.sendto(data, self.target)


class Site:
    """The machines, with all lanes as they are before their changes. No daemon runs yet."""

    def __init__(self, changes: Sequence[Change], directory: Path, stack: ExitStack) -> None:
        self._stack = stack
        self.lanes = [Lane(number, change) for number, change in enumerate(changes)]
        # No audit may hide what the daemon has missed.
        settings = {"ipvs.managed": "198.18.0.0/24,fd18::/112", "ipvs.audit_seconds": "3600", "health.check": ""}
        self.cluster = stack.enter_context(DaemonCluster(len(MACHINES), directory, settings=settings, ipv6=True))
        self._config = self.cluster.directory(HOST) / "config.toml"
        lines = self._config.read_text().splitlines()
        self._config.write_text("\n".join("contacts = []" if line.startswith("contacts") else line for line in lines))
        self._wire()
        limits = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (limits[1], limits[1]))  # all lanes have thousands of sockets
        stack.callback(resource.setrlimit, resource.RLIMIT_NOFILE, limits)
        self.servers = Servers()
        stack.callback(self.servers.close)
        entries = []
        for lane, protocol, version in product(self.lanes, PROTOCOLS, VERSIONS):
            for port in (lane.direct_port, *lane.backend_ports):
                self._listen(protocol, lane.server(version), port)
            backends = json.dumps([place(lane.server(version), port) for port in lane.backend_ports])
            listen = f"{protocol}://{place(VIPS[version], lane.vip_port)}"
            entries.append(f'[[vip]]\nlisten = "{listen}"\nscheduler = "rr"\nbackend = {backends}\n')
        self.servers.start()
        self.cluster.say(HOST, "".join(entries))

    # The machines

    def run(self, *command: str, text: str = "", machine: int = HOST) -> str:
        with self.cluster.namespaces.inside(machine):
            return run_command(list(command), text)

    def _ip(self, machine: int, texts: Sequence[tuple[Lane, str]]) -> None:
        for version in VERSIONS:
            lines = [line for lane, text in texts for line in lane.lines(text, version)]
            for is_rule, alike in groupby(lines, lambda line: line.startswith("rule")):
                family = [f"-{version}"] if is_rule else []  # a rule needs one, and a group of nexthops must have none
                self.run("ip", *family, "-batch", "-", text="\n".join(alike) + "\n", machine=machine)

    def _wire(self) -> None:
        own = ["ipv4.ip_forward=1", "ipv6.conf.all.forwarding=1", "ipv4.nexthop_compat_mode=0"]
        own += ["ipv4.conf.all.promote_secondaries=1", "ipv6.conf.all.keep_addr_on_down=1"]
        of_router = [f"ipv{version}.conf.all.ignore_routes_with_linkdown=1" for version in VERSIONS]
        for machine, settings in {HOST: own, ROUTER: [*of_router, *(s.replace("all", "default") for s in of_router)]}.items():
            settings.append("ipv6.conf.default.accept_dad=0")
            self.run("sysctl", "-w", *(f"net.{setting}" for setting in settings), machine=machine)
        spaces = self.cluster.namespaces
        gateways = spaces.address(HOST), spaces.address6(HOST)
        run_lines((f"route add default via {gateway}" for gateway in gateways), namespace=spaces.namespace(BOX))
        self._ip(HOST, [(lane, lane.of_host(spaces.namespace(ROUTER))) for lane in self.lanes])
        self._ip(ROUTER, [(lane, lane.of_router()) for lane in self.lanes])
        time.sleep(2)  # a nexthop object needs a carrier, which the kernel may notice a second late
        self._ip(HOST, [(lane, lane.change.before) for lane in self.lanes])

    def _new_socket[S: socket.socket](self, machine: int, protocol: str, address: str, kind: type[S]) -> S:
        with self.cluster.namespaces.inside(machine):
            return kind(socket.AF_INET6 if ":" in address else socket.AF_INET, PROTOCOLS[protocol])

    def _listen(self, protocol: str, address: str, port: int) -> None:
        server = self._new_socket(ROUTER, protocol, address, socket.socket)
        server.bind((address, port))
        if protocol == "tcp":
            server.listen(50)
        self.servers.add(server, port)

    def change(self, lanes: Sequence[Lane]) -> None:
        with ExitStack() as stack:
            for lane in lanes:
                stack.enter_context(lane.change.during(self))
            self._ip(HOST, [(lane, lane.change.change) for lane in lanes])

    # What keeps the VIPs

    def start_daemon(self) -> None:
        self.cluster.start([HOST])
        wait = {"until": "balanced", "source": "files"}
        self.cluster.wait_until(lambda: self.cluster.post(HOST, "/v1/wait", wait)["over"], "the daemon serves all VIPs")

    def start_watch(self) -> None:
        """Set the host up as docs/without-a-daemon.md does."""
        self.cluster.launch(HOST, ["doctor", "--fix", "--config", str(self._config)], may_end=True)
        self.cluster.wait_ended(HOST)
        lines = [f"address add {VIPS[4]} dev minuteman scope host", f"address add {VIPS[6]} dev minuteman preferred_lft 0"]
        run_lines(lines, namespace=self.cluster.namespaces.namespace(HOST))
        self.cluster.launch(HOST, ["vips", "apply", "--watch", "--source", f"file:{self._config.with_name('vips.toml')}"])
        self.cluster.wait_until(lambda: "the table is as desired" in self.cluster.log(HOST), "the command serves all VIPs")

    def end(self, number: signal.Signals) -> None:
        self.cluster.signal(HOST, number)
        self.cluster.wait_ended(HOST)

    @contextmanager
    def without_descriptors(self) -> Iterator[None]:
        """Let no file be opened for some seconds."""
        if HOST not in self.cluster.running:
            yield
            return
        pid = self.cluster.pid(HOST)
        limits = resource.prlimit(pid, resource.RLIMIT_NOFILE)
        resource.prlimit(pid, resource.RLIMIT_NOFILE, (3, limits[1]))
        yield
        time.sleep(3)
        resource.prlimit(pid, resource.RLIMIT_NOFILE, limits)

    # The clients

    def connect(self, lanes: Iterable[Lane]) -> dict[Kind, socket.socket]:
        """Begin a connection of each kind."""
        ends = {}
        for kind in map(Kind._make, product(lanes, ("direct", *CLIENTS), PROTOCOLS, VERSIONS)):
            lane, is_direct = kind.lane, kind.client == "direct"
            target = (lane.server(kind.version), lane.direct_port) if is_direct else (VIPS[kind.version], lane.vip_port)
            socket_class = _Sender if kind.protocol == "udp" else socket.socket
            end = self._stack.enter_context(
                self._new_socket(CLIENTS.get(kind.client, HOST), kind.protocol, target[0], socket_class)
            )
            end.setblocking(False)
            if isinstance(end, _Sender):
                end.target = target
            else:
                end.connect_ex(target)
            ends[kind] = end
        return ends

    def speak_first(self, lanes: Iterable[Lane]) -> None:
        self.servers.speak_first({port for lane in lanes for port in (lane.direct_port, *lane.backend_ports)})


def answers(ends: dict[Kind, socket.socket], question: bytes) -> dict[Kind, str]:
    """What :class:`Servers` says to each, or the name of an error. Without a question, what it has said by itself."""
    if question:
        _drop_late_answers(ends.values())
    heard = ask(ends.values(), _ANSWER_SECONDS, question)
    return {kind: heard[end] for kind, end in ends.items()}


def _drop_late_answers(ends: Collection[socket.socket]) -> None:
    for end in ends:
        with suppress(OSError):
            while end.recv(99):
                pass
