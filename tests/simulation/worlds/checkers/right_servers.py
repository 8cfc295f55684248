"""The clients of one VIP go to the servers that work. Every kernel whose daemon runs is checked after each sync.

1. A server in ``wanted`` has a weight.
2. A server in ``unwanted`` has none.
"""

from collections.abc import Iterable, Iterator

import trio

from pyminuteman.ipvs import Destination, ServiceKey
from pyminuteman.vips.model import BackendKey
from tests.simulation.worlds.cluster import Cluster
from tests.simulation.worlds.daemon import Daemon
from tests.simulation.worlds.machines import Machine


class RightServers:
    """``excused`` has the addresses of the machines that are not checked, and ``syncs`` counts the checks."""

    def __init__(self, cluster: Cluster, service: ServiceKey) -> None:
        self.wanted: set[BackendKey] = set()
        self.unwanted: set[BackendKey] = set()
        self.excused: set[str] = set()
        self.findings: list[str] = []
        self.syncs = 0
        self._cluster, self._service = cluster, service

    async def expect(self, wanted: Iterable[BackendKey], unwanted: Iterable[BackendKey] = (), *, within_seconds: float) -> None:
        """From this time on, these servers must be used, and those must not. What holds already must hold meanwhile too."""
        wanted, unwanted = set(wanted), set(unwanted)
        self.wanted &= wanted
        self.unwanted &= unwanted
        await trio.sleep(within_seconds)
        self.wanted, self.unwanted = wanted, unwanted
        for host in self._cluster.hosts:
            if host.daemon is not None:
                self.synced(host.daemon)

    def synced(self, daemon: Daemon) -> None:
        machine = daemon.machine
        if machine.address in self.excused:
            return
        self.syncs += 1
        for what in self._violations(machine):
            self._cluster.tell("checker", f"{machine.address} {what}")
            self.findings.append(f"{self._cluster.now:.2f} {machine.address} {what}")

    def _violations(self, machine: Machine) -> Iterator[str]:
        for server in sorted(self.wanted | self.unwanted):
            is_used = bool(machine.weight(self._service.packed, Destination(server.address, server.port).key))
            if is_used and server in self.unwanted:
                yield f"uses {server}, which says no"
            if not is_used and server in self.wanted:
                yield f"does not use {server}, which works"
