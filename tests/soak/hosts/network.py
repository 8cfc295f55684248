"""Builds the network that layout.py draws, and opens sockets and runs programs in it."""

import socket
from itertools import product
from pathlib import Path
from typing import Final

from tests.soak.hosts.layout import PORTS, VIP_ADDRESSES, Layout, Way, address_of
from tests.soak.hosts.servers import Servers
from tests.soak.hosts.world import UNTOUCHED
from tests.support.cluster.cluster_namespaces import ClusterNamespaces
from tests.support.cluster.owned_namespaces import run_command, run_lines, thread_inside

_FIREWALL: Final = """flush ruleset
table inet firewall {
    chain input { type filter hook input priority 0; ct state established,related accept; }
}
"""
"""Its rule keeps conntrack at work while ours are away, as that of any stateful firewall does."""


class Network:
    """The containers' namespaces are named like the cluster's, so they are deleted with those."""

    def __init__(self, namespaces: ClusterNamespaces, layout: Layout, servers: Servers) -> None:
        self._namespaces, self._layout = namespaces, layout
        run_lines(f"netns add {self._container(host)}" for host in layout.hosts)
        self._build_direct_server(servers)
        for machine in range(layout.outsider):
            self._build_backend(machine, servers)
        for host in layout.hosts:
            self._build_host(host)

    def run(self, machine: int, *words: str, text: str = "") -> str:
        with self._namespaces.inside(machine):
            return run_command(list(words), text)

    def set_sysctls(self, machine: int, values: dict[str, int]) -> None:
        with self._namespaces.inside(machine):
            for name, value in values.items():
                Path("/proc/sys/net", name).write_text(str(value))

    def reload_firewall(self, host: int) -> None:
        self.run(host, "nft", "-f", "-", text=_FIREWALL)

    def route_direct_replies_to(self, host: int) -> None:
        """All containers have the same addresses, so the direct server can answer those of only one host at a time."""
        with self._namespaces.inside(self._layout.direct_server):
            run_lines(
                [
                    f"route replace 172.17.0.0/24 via {address_of(host)}",
                    f"route replace fd17::/64 via {address_of(host, ipv6=True)}",
                ]
            )

    def socket_for(self, way: Way) -> socket.socket:
        names = {
            "host": self._namespaces.namespace(way.host),
            "container": self._container(way.host),
            "outsider": self._namespaces.namespace(self._layout.outsider),
        }
        family = socket.AF_INET6 if way.target.is_ipv6 else socket.AF_INET
        kind = socket.SOCK_STREAM if way.target.protocol == "tcp" else socket.SOCK_DGRAM
        with thread_inside(names[way.client]):
            return socket.socket(family, kind)

    def _container(self, host: int) -> str:
        return f"{self._namespaces.namespace(host)}container"

    def _build_backend(self, machine: int, servers: Servers) -> None:
        ports = [*PORTS, *UNTOUCHED.values()] if machine == self._layout.server else PORTS
        with self._namespaces.inside(machine):
            run_lines(f"route add default via {address_of(self._layout.outsider, ipv6=ipv6)}" for ipv6 in (False, True))
            for ipv6, port in product((False, True), ports):
                servers.listen(address_of(machine, ipv6=ipv6), port)

    def _build_direct_server(self, servers: Servers) -> None:
        lines = ["link set tunl0 up", "link add tunnel6 up type ip6tnl external"]
        lines += [f"address add {address} dev lo preferred_lft 0 nodad" for address in VIP_ADDRESSES]
        lines.append("address add 192.0.2.1 dev tunl0")  # a device without an address fails the check of the source
        with self._namespaces.inside(self._layout.direct_server):
            run_lines(lines)
            for address, port in product(VIP_ADDRESSES, PORTS):
                servers.listen(address, port)

    def _build_host(self, host: int) -> None:
        def link(device: str, last: int) -> list[str]:
            return [
                f"address add 172.17.0.{last}/24 dev {device}",
                f"address add fd17::{last}/64 dev {device} nodad",
                f"link set {device} up",
            ]

        sysctls = {
            "ipv4/ip_forward": 1,
            "ipv6/conf/all/forwarding": 1,
            "ipv6/conf/default/accept_dad": 0,
            "ipv4/conf/eth0/accept_local": 1,  # the direct server's replies to the container come from a VIP's address
        }
        self.set_sysctls(host, sysctls)
        with self._namespaces.inside(host):
            run_lines([f"link add docker0 type veth peer name eth0 netns {self._container(host)}", *link("docker0", 1)])
        with thread_inside(self._container(host)):
            run_lines([*link("eth0", 2), "route add default via 172.17.0.1", "route add default via fd17::1"])
        self.reload_firewall(host)
