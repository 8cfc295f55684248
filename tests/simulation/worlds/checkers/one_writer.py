"""A host that stayed in touch with a database's primary keeps to it. Each such kernel is checked after every sync.

1. It never gives a weight back to a demoted server.
2. It never removes the primary once that has had a weight, since its connections would end.
3. While ``is_exclusive`` is set, it never gives a weight to two servers.
4. If its own checks see a failover, it removes the old primary, so that its clients reconnect.
"""

from pyminuteman.ipvs import ServiceKey
from pyminuteman.vips.model import BackendKey
from tests.simulation.worlds.cluster import Cluster
from tests.simulation.worlds.daemon import Daemon
from tests.simulation.worlds.machines import Machine


class OneWriter:
    """Checks the kernels of the machines in ``stayed``, by their addresses.

    Attributes:
        primary: Set by the caller: the server that really has the role. None while there is none.
        findings: The violations.
        syncs: How many syncs were checked.
    """

    def __init__(self, cluster: Cluster, service: ServiceKey) -> None:
        self.primary: BackendKey | None = None
        self.stayed: set[str] = set()
        self.is_exclusive = False
        self.findings: list[str] = []
        self.syncs = 0
        self._cluster = cluster
        self._service = service
        self._weights: dict[str, dict[BackendKey, int]] = {}
        self._used: set[tuple[str, BackendKey]] = set()
        """The servers that each machine has ever given a weight."""

    def in_use(self, machine: Machine) -> list[BackendKey]:
        """The servers to which a machine's kernel sends new connections."""
        return sorted(key for key, weight in self._read(machine).items() if weight)

    def check_cut(self, machine: Machine) -> None:
        """Call this once a machine's own checks have had the time to see a failover."""
        for key in self._read(machine).keys() - {self.primary}:
            self._report(machine.address, f"leaves its clients connected to the demoted {key}")

    def synced(self, daemon: Daemon) -> None:
        """Check a kernel that has just been programmed."""
        address, weights = daemon.machine.address, self._read(daemon.machine)
        before, self._weights[address] = self._weights.get(address, {}), weights
        in_use = sorted(key for key, weight in weights.items() if weight)
        is_checked = address in self.stayed and self.primary is not None
        self.syncs += is_checked
        if weights == before:
            return
        self._used.update((address, key) for key in in_use)
        if not is_checked:
            return
        for key in in_use:
            if key != self.primary and not before.get(key):
                self._report(address, f"admits the demoted {key} again")
        for key in before.keys() - weights.keys():
            if key == self.primary and (address, key) in self._used:
                self._report(address, f"cuts the primary {key}")
        if self.is_exclusive and len(in_use) > 1:
            self._report(address, "uses the old and the new primary together")

    def _read(self, machine: Machine) -> dict[BackendKey, int]:
        snapshot = machine.kernel.read()
        if snapshot.service(self._service) is None:
            return {}
        return {BackendKey(row.address, row.port): row.weight for row in snapshot.destinations(self._service)}

    def _report(self, address: str, what: str) -> None:
        self._cluster.tell("checker", f"{address} {what}")
        self.findings.append(f"{self._cluster.now:.2f} {address} {what}")
