"""Connects to a VIP and to each of its backends, and reports what became of the connections. Calls block."""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

from pyminuteman.addresses import Endpoint
from pyminuteman.host.trace.attempts import Attempt, make
from pyminuteman.host.trace.station import Station
from pyminuteman.host.trace.verdicts import Verdict, judge
from pyminuteman.ipvs import Destination, IPVSTable, NoSuchService, Scope, ServiceKey
from pyminuteman.ipvs.port_groups import group_at, groups_in

HOST: Final = "this host"
BACKENDS_MAX: Final = 64
_ROUNDS: Final = 3
"""The scheduler chooses the backend, so a few rounds may be needed until each has had a connection."""


@dataclass(frozen=True, slots=True)
class Result:
    """What became of the connections from one place to one address.

    Attributes:
        backend: The backend that IPVS chose; None if it chose none, or the connection went straight to a backend.
        result: ``ok``, ``lost``, or ``unknown`` for a UDP datagram without an answer.
        is_needed: False for a container's own way to a backend, which its connections to the VIP do not take.
    """

    place: str
    target: Endpoint
    is_vip: bool
    backend: Endpoint | None
    result: str
    verdict: Verdict
    is_needed: bool

    def plain(self) -> dict[str, Any]:
        """The result as JSON data."""
        return {
            "from": self.place,
            "to": str(self.target),
            "kind": "vip" if self.is_vip else "backend",
            "backend": self.backend and str(self.backend),
            "result": self.result,
            "step": self.verdict.step,
            "what": self.verdict.what,
            "owner": self.verdict.owner or None,
            "fix": self.verdict.fix,
            "needed": self.is_needed,
        }


def trace(
    key: ServiceKey, place: tuple[str, str] | None, more_backends: Iterable[Endpoint], timeout_seconds: float
) -> tuple[list[Result], list[str]]:
    """Trace a TCP or UDP service. Return the results, and notes on what could not be found out.

    Args:
        key: The VIP.
        place: The name and the path of the client's network namespace; None for this host.
        more_backends: Backends to try besides those that IPVS has.
        timeout_seconds: How long each round of connections may take.
    """
    assert key.protocol is not None
    protocol, vip = key.protocol.name.lower(), Endpoint(key.address, key.port)
    rows = _rows(key, None)
    own_rows = _rows(key, place[1]) if place else None  # the daemon may give a namespace a table of its own
    version = 6 if ":" in key.address else 4
    way = [*([Station(*place, version)] if place else []), Station(HOST, None, version)]
    balancer, rows = (way[-1], rows) if own_rows is None else (way[0], own_rows)
    notes = [f"Some firewall rules of {step.name} could not be read: {reason}" for step in way for reason in step.unread]
    backends = [
        backend
        for backend in dict.fromkeys([*(rows or ()), *more_backends])
        if (":" in backend.address) == (":" in vip.address)
    ]
    if len(backends) > BACKENDS_MAX:
        notes.append(f"Only the first {BACKENDS_MAX} of {len(backends)} backends were tried directly.")
    ways = [way] if balancer is way[0] else [way, [balancer]]
    direct = [Attempt(protocol, backend, way) for backend in backends[:BACKENDS_MAX] for way in ways]
    untried = {backend for backend, row in (rows or {}).items() if row.weight}
    count = min(len(untried), BACKENDS_MAX) or 1
    balanced: list[Attempt] = []
    with IPVSTable(scope=Scope.services(()), netns=balancer.netns) as table:
        for _ in range(_ROUNDS):
            batch = [Attempt(protocol, vip, way, balancer) for _ in range(count)]
            make(batch if balanced else [*batch, *direct], table.connections, timeout_seconds)
            balanced += batch
            for attempt in batch:
                attempt.backend = attempt.backend or _seen_backend(attempt, balancer, rows or {})
            untried -= {attempt.backend for attempt in batch}
            if not untried or not any(attempt.backend for attempt in batch):
                break
    if untried and any(attempt.backend for attempt in balanced):
        notes.append(f"No connection to the VIP ended up at {', '.join(map(str, sorted(untried)[:BACKENDS_MAX]))}.")
    answering = {attempt.target for attempt in direct if attempt.way[0] is balancer and not attempt.error}
    results = []
    for attempt in (*balanced, *direct):
        verdict = judge(attempt, rows, backend_answers=attempt.backend in answering)
        result = "lost" if verdict.step else "unknown" if attempt.error else "ok"
        is_vip, client = attempt.balancer is not None, attempt.way[0]
        results.append(
            Result(client.name, attempt.target, is_vip, attempt.backend, result, verdict, is_vip or client is balancer)
        )
    return list(dict.fromkeys(results)), notes


def services(netns: str | None) -> Sequence[ServiceKey]:
    """The services that IPVS has in a namespace."""
    with IPVSTable(scope=Scope.services(()), netns=netns) as table:
        return [service.key for service in table]


def _rows(key: ServiceKey, netns: str | None) -> dict[Endpoint, Destination] | None:
    with IPVSTable(scope=Scope.services(()), netns=netns) as table:
        if group := group_at(groups_in(table.snapshot()).values(), key):
            return _by_endpoint((row for row in table[group.twin] if not row.port), key.port)
        for port in (key.port, 0):  # a service with port 0 takes every port
            with suppress(NoSuchService):
                return _by_endpoint(table[ServiceKey(key.protocol, key.address, port)], key.port)
    return None


def _by_endpoint(rows: Iterable[Destination], port: int) -> dict[Endpoint, Destination]:
    return {Endpoint(row.address, row.port or port): row for row in rows}


def _seen_backend(attempt: Attempt, balancer: Station, rows: Mapping[Endpoint, Destination]) -> Endpoint | None:
    """With one-packet scheduling, or after the second chance, IPVS keeps no entry. The packets still show its choice."""
    return next(
        (request.destination for request in attempt.requests(balancer, leaving=True) if request.destination in rows), None
    )
