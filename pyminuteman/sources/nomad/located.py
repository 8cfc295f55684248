"""Turns registrations into instances, service by service, so that a change costs only its own service. Pure."""

from collections import Counter
from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from itertools import chain
from typing import NamedTuple

from pyminuteman.sources.base import SourceProblem
from pyminuteman.sources.instances import Instance
from pyminuteman.sources.nomad.allocations import Allocations, Endpoint, addresses_of, is_inside, is_starting, locate
from pyminuteman.sources.nomad.answers import Allocation, Registration, Report, Service
from pyminuteman.sources.results import Results


@dataclass(slots=True)
class Located:
    """A service's instances.

    Attributes:
        tags: Those of all its registrations.
        job_index: When its oldest job was created.
        instances: Those that can be reached. ``refused`` has the reasons of the others, unless they are only starting.
        endpoints: The addresses and ports of the instances that have each tag.
    """

    tags: frozenset[str]
    job_index: int
    instances: list[Instance] = field(default_factory=list)
    refused: list[SourceProblem] = field(default_factory=list)
    endpoints: dict[str, set[tuple[str, int]]] = field(default_factory=dict)


class _Addresses(NamedTuple):
    """``owned`` has each address of a service's allocations with its host, and ``inner`` those that it has registered."""

    owned: frozenset[tuple[str, str]]
    nodes: frozenset[str]
    inner: frozenset[str]


@dataclass
class _Ambiguous:
    """The addresses that allocations have on more than one host. Most clusters register no such address, and never ask."""

    services: Iterable[_Addresses]

    @cached_property
    def _hosts(self) -> Counter[str]:
        return Counter([address for address, _ in set(chain.from_iterable(own.owned for own in self.services))])

    def __contains__(self, address: object) -> bool:
        return self._hosts[str(address)] > 1


def locate_all(
    registrations: Mapping[Service, Sequence[Registration]], allocations: Allocations, results: Results
) -> tuple[dict[Service, Located], Container[str]]:
    """Return each service's instances, and the addresses that their allocations have on more than one host."""
    known = {service: [allocations.known.get(row.allocation) for row in rows] for service, rows in registrations.items()}
    addresses = {service: results.of(service, _addresses, rows, known[service]) for service, rows in registrations.items()}
    ambiguous = _Ambiguous(addresses.values())
    located = {}
    for service, rows in registrations.items():
        doubtful = frozenset(address for address in addresses[service].inner if address in ambiguous)
        takers = allocations.takers_on(addresses[service].nodes)
        kept = results.of(service, Results)
        located[service] = results.of(service, _located, service, rows, known[service], (doubtful, takers), kept)
    return located, ambiguous


def _addresses(rows: Sequence[Registration], allocations: Sequence[Allocation | None]) -> _Addresses:
    return _Addresses(
        frozenset(chain.from_iterable(map(addresses_of, rows, allocations, strict=True))),
        frozenset(allocation.report.node for allocation in allocations if allocation),
        frozenset(row.address for row, known in zip(rows, allocations, strict=True) if known and is_inside(row, known)),
    )


def _located(
    service: Service,
    rows: Sequence[Registration],
    allocations: Sequence[Allocation | None],
    shared: tuple[Container[str], Sequence[Report]],
    kept: Results,
) -> Located:
    """``shared`` has the ambiguous addresses and the takers, and ``kept`` has the service's instances of the last time."""
    ambiguous, takers = shared
    kept.next_round()
    found = Located(tags_of(rows), min((allocation.job_index for allocation in allocations if allocation), default=0))
    on_hosts: dict[str, list[Report]] = {}
    for taker in takers:
        on_hosts.setdefault(taker.node, []).append(taker)
    for row, allocation in zip(rows, allocations, strict=True):
        on_host = on_hosts.get(allocation.report.node, ()) if allocation else ()
        match kept.of(row, _instance, service, row, allocation, row.address in ambiguous, on_host):
            case SourceProblem() as problem:
                found.refused.append(problem)
            case Instance() as instance:
                found.instances.append(instance)
                for tag in row.tags:
                    found.endpoints.setdefault(tag, set()).add((instance.address, instance.port))
    return found


def _instance(
    service: Service, row: Registration, allocation: Allocation | None, is_ambiguous: bool, takers: Sequence[Report]
) -> Instance | SourceProblem | None:
    if allocation and is_starting(allocation):
        return None
    endpoint = locate(row, allocation, [row.address] if is_ambiguous else [], takers)
    if isinstance(endpoint, str):
        return SourceProblem(_where(service, row), endpoint)
    return instance_at(service, row, endpoint)


def tags_of(rows: Sequence[Registration]) -> frozenset[str]:
    """The tags that any of them has."""
    return frozenset[str]().union(*{row.tags for row in rows})


def instance_at(service: Service, row: Registration, endpoint: Endpoint) -> Instance:
    """A registration as a working instance."""
    address, port, local, needs_docker_proxy = endpoint
    return Instance(_where(service, row), address, port, 1, "", row.tags, local=local, needs_docker_proxy=needs_docker_proxy)


def _where(service: Service, row: Registration) -> str:
    return f"service {service} in allocation {row.allocation[:8]}"
