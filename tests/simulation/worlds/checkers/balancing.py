"""Properties of the kernels' tables, checked against what a connection from each machine would really meet.

1. A working destination keeps its weight, even while sources, stores or members have no information, its daemon or claimant is
   dead, or clients report it falsely. Only a suspicion or a report may take it for a moment.
2. A dead destination loses its weight within a bound, if others work. That includes one that only this machine cannot reach.
3. A dead destination that has lost its weight does not get it back while others work.
4. The destinations of a dead host stay in the table for some seconds, and are then removed.
5. A destination that the sources no longer list loses its weight, even if a node cannot read them, or the loss is large.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from math import inf
from typing import Final

from pyminuteman.health.results import Result
from pyminuteman.ipvs import Destination, ServiceKey
from pyminuteman.vips.model import BackendKey, VIPKey
from tests.simulation.worlds.cluster import Cluster, Host
from tests.simulation.worlds.machines import Machine

HOST_DEAD_SECONDS: Final = 1.6
"""The deadline for a dead host to lose its weight."""
SERVER_DEAD_SECONDS: Final = 7.0
"""The deadline for a dead server on a live host: the default checks plus propagation."""
BLOCKED_SECONDS: Final = 1.0
"""The deadline for a server that this machine's clients cannot reach."""
BACK_SECONDS: Final = 3.0
"""The time for a recovery to reach all nodes."""
SUSPICION_SECONDS: Final = 0.15
"""How long a host that answers may be without weight: until one probe has ended."""
REPORT_SECONDS: Final = 1.2
"""The same for a backend that another node cannot reach, and reports: until enough probes have passed."""
REMOVED_SECONDS: Final = (9.0, 14.0)
"""The earliest and the latest time at which a dead host's destinations are removed."""
UNLISTED_SECONDS: Final = 7.0
"""The deadline for a backend that has left its source. A node that cannot read it waits for 5 s before it says so."""
_LOST: Final = "working destination lost"
_DEAD: Final = "dead destination kept"
_BACK: Final = "dead destination put back"
_REMOVAL: Final = "dead host removed at the wrong time"
_UNLISTED: Final = "unlisted destination kept"


@dataclass(slots=True)
class _Row:
    """One destination in one kernel. Times are infinite while the state does not hold."""

    vip: VIPKey
    backend: BackendKey
    service: bytes
    destination: bytes
    result: Result = Result.PASSED
    since: float = -inf
    weight: int | None = None
    is_served: bool = False
    lost_at: float = inf
    is_out: bool = False
    """Whether it is dead, and has had no weight since."""


class Balance:
    """Checks every kernel. ``findings`` lists violations; ``judged`` counts the cases checked per property."""

    def __init__(self, cluster: Cluster, vips: Mapping[VIPKey, tuple[BackendKey, ...]]) -> None:
        self.findings: list[str] = []
        self.judged = dict.fromkeys((_LOST, _DEAD, _BACK, _REMOVAL, _UNLISTED), 0)
        self._cluster, self._machines, self._vips = cluster, cluster.machines, vips
        self._rows: dict[str, list[_Row]] = {}
        self._is_on = False
        self._troubled: set[str] = set()
        self._seen: dict[str, object] = {}
        self._unlisted: set[tuple[VIPKey, BackendKey]] = set()
        self._listed_at = -inf

    def begin(self) -> None:
        """Start reporting violations."""
        self._is_on = True
        self._seen.clear()

    def note_listed(self, vips: Mapping[VIPKey, tuple[BackendKey, ...]]) -> None:
        """Note which of the backends the sources list from now on."""
        self._unlisted = {(vip, key) for vip, backends in self._vips.items() for key in backends if key not in vips[vip]}
        self._listed_at = self._cluster.now

    def look(self) -> None:
        """Check the current state of every kernel."""
        for host in self._cluster.hosts:
            machine = host.machine
            if not machine.is_on:
                self._follow_while_off(machine)
            elif self._needs_check(machine):
                self._check_host(host, machine)

    def unsettled(self) -> Iterator[str]:
        for host in self._cluster.hosts:
            machine = host.machine
            for row in self._rows_of(machine):
                if not machine.weight(row.service, row.destination):
                    yield f"{self._cluster.now:.2f} {host.name} does not serve {row.vip} by {row.backend}, although all is well"

    def _needs_check(self, machine: Machine) -> bool:
        """Whether anything changed since the last check, or a deadline is running."""
        now = machine.kernel, machine.kernel.operations, self._machines.version
        before, self._seen[machine.address] = self._seen.get(machine.address), now
        if self._unlisted:
            return True
        return now != before or machine.address in self._troubled

    def _rows_of(self, machine: Machine) -> list[_Row]:
        if machine.address not in self._rows:
            self._rows[machine.address] = [
                _Row(vip, key, ServiceKey.tcp(str(vip.host), vip.port).packed, Destination(key.address, key.port).key)
                for vip, backends in self._vips.items()
                for key in backends
            ]
        return self._rows[machine.address]

    def _follow_servers(self, machine: Machine) -> list[_Row]:
        rows = self._rows_of(machine)
        for row in rows:
            result = self._machines.connect(machine.address, row.backend)
            if result is not row.result:
                row.result, row.since = result, self._cluster.now
        return rows

    def _follow_while_off(self, machine: Machine) -> None:
        """Its kernel is empty. A server that returns together with it has only just recovered, as on the other machines."""
        for row in self._follow_servers(machine):
            row.weight, row.is_served, row.lost_at, row.is_out = None, False, inf, False

    def _check_host(self, host: Host, machine: Machine) -> None:
        rows, now = self._follow_servers(machine), self._cluster.now
        begun_at = inf if host.daemon is None else host.daemon.begun_at
        working = {row.vip for row in rows if row.result is Result.PASSED}
        in_use = {row.vip for row in rows if row.result is Result.PASSED and machine.weight(row.service, row.destination)}
        for row in rows:
            before, row.weight = row.weight, machine.weight(row.service, row.destination)
            if (row.vip, row.backend) in self._unlisted:
                self._judge_unlisted(host, row)
                continue
            if row.result is Result.PASSED:
                self._judge_working(host, row)
                continue
            row.is_served, row.lost_at = False, inf
            if row.vip in working:
                self._judge_dead(host, row, now - max(row.since, begun_at), has_others=row.vip in in_use)
                self._judge_removal(host, row, before, begun_at)
            row.is_out = before is not None and not row.weight and row.vip in in_use
        is_troubled = any(row.result is not Result.PASSED or row.lost_at < inf for row in rows)
        (self._troubled.add if is_troubled else self._troubled.discard)(machine.address)

    def _judge_working(self, host: Host, row: _Row) -> None:
        now, row.is_out = self._cluster.now, False
        self.judged[_LOST] += self._is_on
        if row.weight:
            row.is_served, row.lost_at = True, inf
        elif row.is_served:
            row.is_served = False
            # A server that just recovered may have had weight only because none was known to work.
            row.lost_at = now if now - row.since >= BACK_SECONDS else inf
        elif now - row.lost_at > (REPORT_SECONDS if self._is_blocked(row.backend) else SUSPICION_SECONDS):
            row.lost_at = inf
            self._report(_LOST, f"{host.name} has taken {row.backend} out of {row.vip}, which works")

    def _judge_unlisted(self, host: Host, row: _Row) -> None:
        row.is_served, row.lost_at = False, inf
        seconds = self._cluster.now - self._listed_at
        self.judged[_UNLISTED] += self._is_on and seconds > UNLISTED_SECONDS
        if row.weight and seconds > UNLISTED_SECONDS:
            self._report(_UNLISTED, f"{host.name} gives {row.backend} of {row.vip} a weight {seconds:.2f} s after its removal")

    def _is_blocked(self, backend: BackendKey) -> bool:
        return any(blocked == backend for _, blocked in self._machines.blocked)

    def _judge_dead(self, host: Host, row: _Row, seconds: float, *, has_others: bool) -> None:
        bound = SERVER_DEAD_SECONDS if self._machines.is_there(row.backend.address) else HOST_DEAD_SECONDS
        if (host.address, row.backend) in self._machines.blocked:
            bound = BLOCKED_SECONDS
        self.judged[_DEAD] += self._is_on and bool(row.weight)
        self.judged[_BACK] += self._is_on and row.is_out
        if row.weight and seconds > bound:
            self._report(_DEAD, f"{host.name} gives {row.backend} of {row.vip} a weight {seconds:.2f} s after its death")
        if row.weight and row.is_out and has_others:
            self._report(_BACK, f"{host.name} gives {row.backend} of {row.vip} a weight again, although it has not answered")

    def _judge_removal(self, host: Host, row: _Row, before: int | None, begun_at: float) -> None:
        if self._machines.is_there(row.backend.address):
            return
        now, (earliest, latest) = self._cluster.now, REMOVED_SECONDS
        is_removed = before is not None and row.weight is None
        self.judged[_REMOVAL] += self._is_on and is_removed
        if is_removed and now - row.since < earliest:
            self._report(_REMOVAL, f"{host.name} has cut the connections to {row.backend} after {now - row.since:.2f} s")
        if row.weight is not None and now - max(row.since, begun_at) > latest:
            self._report(_REMOVAL, f"{host.name} still has {row.backend} of {row.vip}, so its clients hang")

    def _report(self, kind: str, what: str) -> None:
        if self._is_on and len(self.findings) < 20:
            self._cluster.tell("checker", f"{kind}: {what}")
            self.findings.append(f"{self._cluster.now:.2f} {kind}: {what}")
