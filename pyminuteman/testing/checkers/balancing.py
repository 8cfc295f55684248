"""Two properties of the kernels' tables, checked against the servers that really work.

1. A working destination keeps its weight, even while sources, stores or members have no information.
2. A dead destination loses its weight within a bound, if others work.

Daemon crashes on a live host are not simulated: they look like dead hosts, whose backends are removed until they return.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Final

from pyminuteman.ipvs import Destination, ServiceKey
from pyminuteman.testing.simulation.balancers import BalancerCore, Machine, Machines
from pyminuteman.vips.model import BackendKey, VIPKey

if TYPE_CHECKING:
    from pyminuteman.testing.simulation.process import Host
    from pyminuteman.testing.simulation.world import Simulation

HOST_DEAD_SECONDS: Final = 1.5
"""The deadline for a dead host to lose its weight."""
SERVER_DEAD_SECONDS: Final = 7.0
"""The deadline for a dead server on a live host: the default checks plus propagation."""
BACK_SECONDS: Final = 3.0
"""The time for a recovery to reach all nodes."""
_LOST: Final = "working destination lost"
_DEAD: Final = "dead destination kept"


class Balance:
    """Checks every kernel. ``findings`` lists violations; ``judged`` counts the cases checked per property."""

    def __init__(self, world: Simulation, machines: Machines, vips: Mapping[VIPKey, tuple[BackendKey, ...]]) -> None:
        self.findings: list[str] = []
        self.judged = {_LOST: 0, _DEAD: 0}
        self._world, self._machines = world, machines
        self._rows = [
            (vip, backend, ServiceKey.tcp(str(vip.host), vip.port).packed, Destination(backend.address, backend.port).key)
            for vip, backends in vips.items()
            for backend in backends
        ]
        self._is_on = False
        self._served: set[tuple[str, VIPKey, BackendKey]] = set()
        self._dead_since: dict[tuple[str, BackendKey], float] = {}
        self._back_at: dict[BackendKey, float] = {}
        self._kept: set[str] = set()
        self._seen: dict[str, object] = {}
        self._was_on = False

    def begin(self) -> None:
        """Start reporting violations."""
        self._is_on = True

    def look(self) -> None:
        """Check the current state of every kernel."""
        for host in self._world.hosts:
            machine = self._machines.by_address[host.endpoint.address]
            if not machine.is_on:
                self._served = {row for row in self._served if row[0] != machine.address}
            elif self._is_on != self._was_on or self._needs_check(machine):
                self._check_host(host)
        self._was_on = self._is_on

    def _needs_check(self, machine: Machine) -> bool:
        """Whether anything changed since the last check, or a dead destination still has weight."""
        now = machine.kernel, machine.kernel.operations, self._machines.version
        before, self._seen[machine.address] = self._seen.get(machine.address), now
        return now != before or machine.address in self._kept

    def unsettled(self) -> Iterator[str]:
        for host in self._world.hosts:
            machine = self._machines.by_address[host.endpoint.address]
            for vip, backend, service, destination in self._rows:
                if not machine.weight(service, destination):
                    yield f"{self._world.now:.2f} {host.name} does not serve {vip} by {backend}, although all is well"

    def _check_host(self, host: Host) -> None:
        machine = self._machines.by_address[host.endpoint.address]
        works: dict[VIPKey, int] = {}
        kept: list[tuple[VIPKey, BackendKey, float]] = []
        for vip, backend, service, destination in self._rows:
            row = (machine.address, vip, backend)
            has_weight = machine.weight(service, destination) > 0
            if self._machines.answer(backend):
                dead_since = self._dead_since.pop((machine.address, backend), None)
                if dead_since is not None:
                    self._back_at[backend] = self._world.now
                works[vip] = works.get(vip, 0) + 1
                if has_weight:
                    self._served.add(row)
                elif row in self._served:
                    self._served.discard(row)
                    # A server that just recovered may have had weight only because none was known to work.
                    if self._is_on and self._world.now - self._back_at.get(backend, -BACK_SECONDS) >= BACK_SECONDS:
                        self._report(_LOST, f"{host.name} has taken {backend} out of {vip}, which works")
                self.judged[_LOST] += self._is_on
            else:
                self._served.discard(row)
                since = self._dead_since.setdefault((machine.address, backend), self._world.now)
                if has_weight:
                    kept.append((vip, backend, since))
        (self._kept.add if kept else self._kept.discard)(machine.address)
        if host.process is not None and isinstance(host.process.node, BalancerCore) and self._is_on:
            begun_at = host.clock.world(host.process.node.begun_at)
            for vip, backend, since in kept:
                self._judge_dead(host, vip, backend, max(since, begun_at), has_others=vip in works)

    def _judge_dead(self, host: Host, vip: VIPKey, backend: BackendKey, since: float, *, has_others: bool) -> None:
        self.judged[_DEAD] += 1
        is_there = self._machines.is_there(backend.address)
        bound = SERVER_DEAD_SECONDS if is_there else HOST_DEAD_SECONDS
        if has_others and self._world.now - since > bound:
            self._report(
                _DEAD, f"{host.name} gives {backend} of {vip} a weight {self._world.now - since:.2f} s after its death"
            )

    def _report(self, kind: str, what: str) -> None:
        if len(self.findings) < 20:  # noqa: PLR2004 - enough to see what it is
            self._world.tell("checker", f"{kind}: {what}")
            self.findings.append(f"{self._world.now:.2f} {kind}: {what}")
