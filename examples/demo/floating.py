"""The floating address, and the two hosts on the nodes' LAN that run no node.

One is a client of that address, and the other is the server behind it.
"""

from collections.abc import Collection
from pathlib import Path
from typing import Final

from demo.tasks import PORT, Tasks
from pyminuteman.host.floating.leases import read_addresses
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.cluster.owned_namespaces import run_command

ADDRESS: Final = "10.61.1.1"
VIP: Final = (ADDRESS, 80)
RATE: Final = 20
HOSTS: Final = 2
_MOVE_SECONDS: Final = 120.0


class Floating:
    """The first ``nodes`` hosts of the cluster run nodes, and the next two do not."""

    def __init__(self, cluster: DaemonCluster, nodes: int) -> None:
        """Changes nothing yet."""
        self._cluster: Final = cluster
        self._nodes: Final = range(nodes)
        self.client_host: Final = nodes
        self._server_host: Final = nodes + 1

    @property
    def document(self) -> str:
        """The VIP at the address, for a node's file."""
        backend = f'{{ address = "{self._cluster.address(self._server_host)}", port = {PORT} }}'
        return f'[[vip]]\nlisten = "tcp://{VIP[0]}:{VIP[1]}"\nscheduler = "wrr"\nbackend = [{backend}]\n'

    def prepare(self, tasks: Tasks) -> None:
        """Start the server, and let the nodes forward its replies."""
        cluster = self._cluster
        tasks.start("server", cluster.netns(self._server_host), cluster.address(self._server_host))
        for node in self._nodes:
            with cluster.namespaces.inside(node):
                Path("/proc/sys/net/ipv4/ip_forward").write_text("1", encoding="ascii")

    def holders(self, nodes: Collection[int]) -> list[int]:
        """Those of the nodes whose kernel has the address on its LAN device."""
        return [
            node
            for node in nodes
            if any(assigned.address == ADDRESS for assigned in read_addresses("minuteman", self._cluster.netns(node)))
        ]

    def move_to(self, holder: int) -> None:
        """Drain all other nodes until this one has the address, unless it has it already.

        Raises:
            TimeoutError: It did not get the address.
        """

        def has_moved() -> bool:
            return self.holders(self._nodes) == [holder]

        if has_moved():
            return
        others = [f"n{node}" for node in self._nodes if node != holder]
        for name in others:
            self._cluster.post(holder, "/v1/drain", {"node": name, "reason": f"n{holder} is to hold {ADDRESS}"})
        self._cluster.wait_until(has_moved, f"n{holder} holds {ADDRESS}", _MOVE_SECONDS)
        for name in others:
            self._cluster.post(holder, "/v1/undrain", {"node": name})

    def forget(self, node: int) -> None:
        """A host that boots no longer has the address, but a namespace keeps it until its lease ends."""
        run_command(["ip", "-n", self._cluster.namespaces.namespace(node), "address", "flush", "dev", "eth0", "to", ADDRESS])
