"""When our rules or services are back, so is the traffic that began without them."""

import contextlib
import select
import signal
import socket
from pathlib import Path

import pytest

from pyminuteman.host.kernel_calls.conntrack import find_flows
from tests.support.balanced_host import CONTAINER, FAMILIES, FIRST, HOST, OUTSIDE, SIZE, VIPS, BalancedHost
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.patience import PATIENT_DAEMONS
from tests.support.waiting import PATIENCE_SECONDS, until

pytestmark = [pytest.mark.kernel, pytest.mark.iptables]

PORT, HOST_PORT = 8000, 5000
SETTINGS = {"ipvs.managed": "11.0.0.0/8,fd01::/16", "host.ports": f"{HOST_PORT}=udp://{VIPS[4]}:{PORT}"}


class Site:
    def __init__(self, cluster: DaemonCluster, stack: contextlib.ExitStack, packet_filter: str) -> None:
        self.cluster, self.stack, self.packet_filter = cluster, stack, packet_filter
        self.host = host = BalancedHost(cluster, stack)
        self.places = [(node, version, (vip, PORT)) for node in (HOST, CONTAINER) for version, vip in VIPS.items()]
        self.servers = []
        for version in VIPS:
            host.serve(FIRST, version, PORT)
            self.servers.append(stack.enter_context(host.socket(FIRST, version, socket.SOCK_DGRAM)))
            self.servers[-1].bind((host.address(FIRST, version), PORT))
            for protocol in ("tcp", "udp"):
                host.claim(version, PORT, (FIRST,), protocol=protocol)

    def reload_firewall(self) -> None:
        """The firewall is stateful, so conntrack goes on while our rules are away."""
        if self.packet_filter == "nft":
            chain = "chain input { type filter hook input priority 0; ct state established accept; }"
            self.host.run(HOST, "nft", f"flush ruleset; table inet filter {{ {chain}; }}")
            return
        for command in ("iptables", "ip6tables"):
            self.host.run(HOST, command, "-w", "-t", "nat", "-F")

    def clear_ipvs(self) -> None:
        self.host.run(HOST, "ipvsadm", "-C")

    def connect(self, kind: int, places: list) -> list[socket.socket]:
        clients = []
        for node, version, target in places:
            clients.append(self.stack.enter_context(self.host.socket(node, version, kind)))
            clients[-1].setblocking(False)
            clients[-1].connect_ex(target)
        return clients

    def udp_clients(self) -> list[socket.socket]:
        return self.connect(socket.SOCK_DGRAM, [*self.places, (OUTSIDE, 4, (self.host.address(HOST, 4), HOST_PORT))])

    def unanswered(self, clients: list[socket.socket]) -> list[socket.socket]:
        """Send a datagram from each, and let the backend echo it."""
        waiting = list(clients)
        for client in clients:
            with contextlib.suppress(ConnectionRefusedError, PermissionError):  # while IPVS lacks the service
                client.send(b"echo")
        while ready := select.select([*self.servers, *waiting], [], [], 0.1)[0]:
            with contextlib.suppress(OSError):
                data, sender = ready[0].recvfrom(99)
                if ready[0] in waiting:
                    waiting.remove(ready[0])
                elif data == b"echo":
                    ready[0].sendto(data, sender)
        return waiting

    def wait_for_answers(self, clients: list[socket.socket]) -> None:
        until(lambda: not self.unanswered(clients), lambda: str(self.unanswered(clients)))

    def entries(self) -> set[bytes]:
        """The identities of the VIPs' UDP flows in conntrack."""
        flows, netns = [], self.cluster.netns(HOST)
        for version, vip in VIPS.items():
            flows += find_flows(FAMILIES[version], socket.IPPROTO_UDP, bool, [(vip, PORT)], unanswered=False, netns=netns)
        return {flow.identity for flow in flows}

    @contextlib.contextmanager
    def frozen(self):
        self.cluster.signal(HOST, signal.SIGSTOP)
        try:
            yield
        finally:
            self.cluster.signal(HOST, signal.SIGCONT)

    @contextlib.contextmanager
    def stopped(self):
        self.cluster.signal(HOST, signal.SIGTERM)
        self.cluster.wait_ended(HOST)
        yield
        self.cluster.start([HOST])


def test_stranded_flows_recover_and_working_ones_are_left_alone(tmp_path: Path, packet_filter: str) -> None:
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(DaemonCluster(SIZE, tmp_path, settings=PATIENT_DAEMONS | SETTINGS, ipv6=True))
        site = Site(cluster, stack, packet_filter)
        site.host.run(HOST, "sysctl", "-w", "net.netfilter.nf_conntrack_udp_timeout=600")
        cluster.start([HOST])
        until(lambda: all(site.host.who(version, PORT, (HOST,)) == [f"n{FIRST}"] for version in VIPS), "all are served", 120)
        older = site.udp_clients()
        site.wait_for_answers(older)

        for absence in (site.frozen, site.stopped):
            for one_way in site.connect(socket.SOCK_DGRAM, site.places):
                one_way.send(b"a line for the log")
            working = site.entries()
            with absence():
                site.reload_firewall()
                newer, connections = site.udp_clients(), site.connect(socket.SOCK_STREAM, site.places)
                assert site.unanswered(newer) == newer
            site.wait_for_answers(older + newer)
            for connection in connections:
                connection.settimeout(PATIENCE_SECONDS)
                connection.sendall(b"who")
                assert connection.recv(99).decode() == f"n{FIRST}"
            assert working <= site.entries()

            with absence():
                site.clear_ipvs()
                clients = older + site.udp_clients()
                for _ in range(3):
                    assert site.unanswered(clients) == clients
            site.wait_for_answers(clients)
