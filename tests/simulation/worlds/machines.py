"""Simulated machines and their servers, and what becomes of a connection between them."""

from collections import Counter, defaultdict
from dataclasses import dataclass, field
from math import inf
from random import Random
from typing import Final, NamedTuple

import trio

from pyminuteman.controller.kernel.ledger import Ledger
from pyminuteman.health.faults.host_faults import CONNTRACK, Fault, HostFaults, Table
from pyminuteman.health.results import Result
from pyminuteman.ipvs.records import DESTINATION
from pyminuteman.testing.fake_kernel import FakeKernel
from pyminuteman.vips.model import BackendKey
from tests.simulation.worlds.vip_sources import VIPSource

REPEAT_SECONDS: Final = 1.0
"""Linux repeats an unanswered SYN after this time (TCP_TIMEOUT_INIT), and then doubles it."""
_SYN_SECONDS: Final = (0.0, REPEAT_SECONDS, 3 * REPEAT_SECONDS, 7 * REPEAT_SECONDS)
_DROPPING_MAX_SECONDS: Final = 8.0
"""An overloaded server answers each host this often. One that ignores a host for 10 s cannot be told from a dead one."""
_NEAR_SECONDS: Final = 0.001
_TABLE_ENTRIES: Final = 8192
_WEIGHT: Final = 3
"""The weight's index in a destination record."""


class Reply(NamedTuple):
    """The answer to a connection, and how long after the first SYN it comes."""

    result: Result
    seconds: float


_NO_REPLY: Final = Reply(Result.SILENT, inf)


@dataclass(slots=True, eq=False)
class Machine:
    """The state of a host that outlives its daemon. ``kernel`` and ``ledger`` are lost when the power goes off."""

    address: str
    kernel: FakeKernel = field(default_factory=FakeKernel)
    ledger: Ledger = field(default_factory=lambda: Ledger(None, boot=""))
    sources: list[VIPSource] = field(default_factory=list)
    is_on: bool = True
    boots: int = 0

    def weight(self, service: bytes, destination: bytes) -> int | None:
        """A destination's weight in the kernel; None if it is missing."""
        entry = self.kernel.services.get(service)
        row = None if entry is None else entry.destinations.get(destination)
        return None if row is None else int(DESTINATION.unpack(row)[_WEIGHT])


class Machines:
    """All machines and their servers.

    Attributes:
        by_address: The machines that run daemons.
        servers: The servers that accept connections, on any machine.
        blocked: The servers that one machine cannot connect to although others can, with what it gets instead.
        version: Goes up with each change of those.
        replicas: The servers that accept connections, but fail an HTTP check.
        statuses: What servers answer to an HTTP check, if that is not 200.
        allow_lists: The only machines to which a server shows its health page. Others get a 403.
        away_until: When a machine, by its address, or one server is reachable again.
        round_trips: The seconds that a machine's distance adds to a round trip, by its address.
        overloaded: The share of SYNs that find a server's accept queue full.
        full_tables: The machines whose conntrack table is full, so that they can open no connection.
        loss: The share of packets that the network loses.
    """

    def __init__(self, rng: Random) -> None:
        self.by_address: dict[str, Machine] = {}
        self.servers: set[BackendKey] = set()
        self.blocked: dict[tuple[str, BackendKey], Result] = {}
        self.version = 0
        self.role_port: int | None = None
        """A check that only connects finds this port of a replica closed."""
        self.replicas: set[BackendKey] = set()
        self.statuses: dict[BackendKey, int] = {}
        self.allow_lists: dict[BackendKey, set[str]] = {}
        self.away_until: dict[str | BackendKey, float] = {}
        self.round_trips: dict[str, float] = {}
        self.overloaded: dict[BackendKey, float] = {}
        self._dropped_since: dict[tuple[str, BackendKey], float] = {}
        self.full_tables: set[str] = set()
        self.loss = 0.0
        self._rng = rng
        self._drops: Counter[str] = Counter()
        self._faults: defaultdict[str, HostFaults] = defaultdict(HostFaults)

    def add(self, address: str) -> Machine:
        return self.by_address.setdefault(address, Machine(address))

    def switch(self, address: str, *, on: bool) -> None:
        """Power a machine on or off; powering off clears its table."""
        machine = self.by_address[address]
        machine.is_on = on
        if not on:
            machine.kernel, machine.ledger = FakeKernel(), Ledger(None, boot="")
            machine.boots += 1
        self.version += 1

    def serve(self, backend: BackendKey, *, on: bool) -> None:
        (self.servers.add if on else self.servers.discard)(backend)
        self.version += 1

    def is_there(self, address: str) -> bool:
        """Whether a machine answers at all."""
        machine = self.by_address.get(address)
        return machine is None or machine.is_on

    def block(self, client: str, backend: BackendKey, result: Result | None) -> None:
        """Let a firewall refuse or drop one machine's connections to a server; None ends that."""
        self.blocked.pop((client, backend), None)
        if result is not None:
            self.blocked[client, backend] = result
        self.version += 1

    def connect(self, client: str, backend: BackendKey) -> Result:
        """What becomes of a connection from the machine at this address, if none of its packets is lost."""
        if not self.is_there(backend.address):
            return Result.SILENT
        return self.blocked.get((client, backend), Result.PASSED if backend in self.servers else Result.REFUSED)

    def dial(self, client: str, server: BackendKey, *, is_http: bool = False) -> Reply:
        """Open one connection, which may be delayed or lose packets. With ``is_http``, make a health check over it."""
        if client in self.full_tables:
            self._drops[client] += 1
            return _NO_REPLY
        result = self.connect(client, server)
        if result is Result.SILENT:
            return _NO_REPLY
        sent_at = next((at for at in _SYN_SECONDS if self._gets_through(client, server, trio.current_time() + at)), None)
        if sent_at is None:
            return _NO_REPLY
        round_trip = self._round_trip_seconds(client, server.address)
        if not is_http and server.port == self.role_port and server in self.replicas:
            result = Result.REFUSED
        if not is_http or result is Result.REFUSED:
            return Reply(result, sent_at + round_trip)
        return Reply(Result.FAILED if server in self.replicas else result, sent_at + 2 * round_trip)

    def status(self, client: str, server: BackendKey) -> int:
        """The status of a server's health page."""
        return self.statuses.get(server, 200) if client in self.allow_lists.get(server, {client}) else 403

    def full_table(self, client: str, within_seconds: float) -> Fault | None:
        """A machine's own table, if that explains the silence of a check which has taken so long."""
        faults, now = self._faults[client], trio.current_time()
        began_at = now - within_seconds
        if faults.needs_reading(now):
            table = Table(_TABLE_ENTRIES * (client in self.full_tables), _TABLE_ENTRIES, self._drops[client])
            faults.note_tables({CONNTRACK: table}, began_at, now)
        return faults.full_table(began_at)

    def _gets_through(self, client: str, server: BackendKey, at: float) -> bool:
        if at < self.away_until.get(server, -inf):
            return False
        is_full = self._rng.random() < self.overloaded.get(server, 0.0)
        if is_full and at < self._dropped_since.setdefault((client, server), at) + _DROPPING_MAX_SECONDS:
            return False
        self._dropped_since.pop((client, server), None)
        if client == server.address:
            return True  # it does not cross the network
        if any(at < self.away_until.get(address, -inf) for address in (client, server.address)):
            return False
        return self._rng.random() < (1 - self.loss) ** 2  # the SYN and its answer

    def _round_trip_seconds(self, client: str, server: str) -> float:
        if client == server:
            return _NEAR_SECONDS
        return _NEAR_SECONDS + max(self.round_trips.get(client, 0.0), self.round_trips.get(server, 0.0))
