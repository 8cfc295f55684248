"""While every backend is healthy, no connection is refused or cut. Each kernel is checked after every sync.

1. Every VIP has a backend with a weight.
2. A backend that has had a weight stays in the table, since its connections end with it.
3. No backup and no replica gets a weight.
4. The scheduler stays the same, since the kernel refuses connections while it changes.
5. Under overload or delay, a VIP does not stay for long with fewer than half of the backends that it usually has.
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from math import inf
from typing import Final

from pyminuteman.ipvs import ServiceKey
from pyminuteman.vips.model import VIP, BackendKey, VIPKey
from tests.simulation.worlds.cluster import Cluster
from tests.simulation.worlds.daemon import Daemon
from tests.simulation.worlds.machines import Machine

FEW_SECONDS: Final = 3.0
"""How long fewer than half of the backends may be in use. A probe's answer may take this long."""
_FINDINGS_MAX: Final = 20


@dataclass(slots=True)
class _Service:
    """One VIP in one kernel.

    Attributes:
        usual: How many backends were in use before the first event.
        used: The backends that have had a weight since then.
        few_since: Since when too few are in use; infinite while there are enough.
    """

    scheduler: str
    usual: int
    in_use: list[BackendKey] = field(default_factory=list)
    used: set[BackendKey] = field(default_factory=set)
    few_since: float = inf


class Calm:
    """Checks every kernel. ``replicas`` are the backends that fail their VIP's check.

    Attributes:
        findings: The violations.
        syncs: How many syncs were checked.
    """

    def __init__(self, cluster: Cluster, vips: Iterable[VIP], replicas: Collection[BackendKey]) -> None:
        self.findings: list[str] = []
        self.syncs = 0
        self._cluster = cluster
        self._machines = cluster.machines
        self._vips = tuple(vips)
        self._replicas = replicas
        self._services: dict[tuple[str, VIPKey], _Service] = {}
        self._operations: dict[str, int] = {}

    def begin(self) -> None:
        """Take the kernels as they are now for the usual state, and check them from now on."""
        for machine in self._machines.by_address.values():
            self._check(machine)

    def in_use(self, address: str, vip: VIPKey) -> list[BackendKey]:
        """The backends to which a machine's kernel sends new connections."""
        service = self._services.get((address, vip))
        return [] if service is None else service.in_use

    def synced(self, daemon: Daemon) -> None:
        """Check a kernel that has just been programmed."""
        machine = daemon.machine
        if machine.address not in self._operations:
            return  # the cluster is still starting
        self.syncs += 1
        if machine.kernel.operations != self._operations[machine.address]:
            self._check(machine)

    def look_at_capacity(self, *, is_strained: bool) -> None:
        """Check rule 5. Call it regularly, with whether overload or delay is all that is wrong with the backends."""
        now = self._cluster.now
        deciding = {host.address for host in self._cluster.hosts if host.daemon is not None and host.daemon.is_deciding}
        for (address, vip), service in self._services.items():
            has_few = 2 * len(service.in_use) < service.usual
            if not (has_few and is_strained and address in deciding):
                service.few_since = inf
            elif now - service.few_since > FEW_SECONDS:
                service.few_since = inf
                self._report(address, f"has used {len(service.in_use)} of {service.usual} backends of {vip} for too long")
            else:
                service.few_since = min(now, service.few_since)

    def _check(self, machine: Machine) -> None:
        self._operations[machine.address] = machine.kernel.operations
        snapshot = machine.kernel.read()
        for vip in self._vips:
            key = ServiceKey.tcp(str(vip.key.host), vip.key.port)
            found = snapshot.service(key)
            if found is None:
                self._report(machine.address, f"refuses connections: it lacks {vip.key}")
                continue
            weights = {BackendKey(row.address, row.port): row.weight for row in snapshot.destinations(key)}
            self._check_service(machine.address, vip, found.scheduler, weights)

    def _check_service(self, address: str, vip: VIP, scheduler: str, weights: dict[BackendKey, int]) -> None:
        in_use = sorted(key for key, weight in weights.items() if weight)
        service = self._services.setdefault((address, vip.key), _Service(scheduler, len(in_use)))
        if not in_use:
            self._report(address, f"refuses connections: no backend of {vip.key} has a weight")
        for key in sorted(service.used - weights.keys()):
            self._report(address, f"cuts connections: it has removed {key} from {vip.key}")
        for backend in vip.backends:
            if backend.key not in in_use:
                continue
            if backend.backup:
                self._report(address, f"sends connections to the backup {backend.key} of {vip.key}")
            if backend.key in self._replicas:
                self._report(address, f"sends connections to the replica {backend.key} of {vip.key}")
        if scheduler != service.scheduler:
            self._report(address, f"refuses connections: it has changed the scheduler of {vip.key} to {scheduler}")
        service.scheduler = scheduler
        service.in_use = in_use
        service.used = service.used.intersection(weights).union(in_use)

    def _report(self, address: str, what: str) -> None:
        if len(self.findings) < _FINDINGS_MAX:
            self._cluster.tell("checker", f"{address} {what}")
            self.findings.append(f"{self._cluster.now:.2f} {address} {what}")
