"""What is known of Nomad's allocations, and where clients reach an instance. Pure.

1. Every host has the same addresses on its bridges. So an instance that has registered one is reached at its host's mapped
   port, and is refused without one. An address on another network is used as it is, unless two hosts have it.
2. IPVS bypasses its own host's port mappings, so that host needs the address on the bridge, or else Docker's proxy.
3. An address on a host's bridge belongs to the allocation that has reported it last.
4. Podman's driver registers an empty address for a container that has none. Such an instance is reached at its host's port too.
"""

from collections import defaultdict
from collections.abc import Collection, Container, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from pyminuteman.addresses import format_endpoint
from pyminuteman.sources.nomad.answers import Allocation, Port, Registration, Report
from pyminuteman.vips.policy import Networks

_DEFAULT_BRIDGES: Final = Networks("172.26.64.0/20", "172.17.0.0/16")
"""Nomad's and Docker's. They count only where the allocation cannot be read. Podman's is in 10.0.0.0/8, like many hosts."""
_NO_PORT: Final = 'it has no port. Add port = "LABEL" to its service block, with a port of the group\'s network block'
_NOT_KNOWN: Final = "{address} is on a host's bridge, and its allocation cannot be read, so its host's port is not known"
_NOT_MAPPED: Final = (
    "{trouble}, and no port of its host leads to it. "
    'Add port "LABEL" {{ to = {port} }} to the group\'s network block, and port = "LABEL" to the service block'
)
_FOR_THE_DRIVER: Final = ', and ports = ["LABEL"] to the task\'s config'


class Endpoint(NamedTuple):
    """Where an instance is reached. ``local`` and ``needs_docker_proxy`` are those of a backend."""

    address: str
    port: int
    local: str = ""
    needs_docker_proxy: bool = False


class Allocations:
    """The allocations of the instances that ask for a VIP. ``changes`` counts what may have changed an endpoint."""

    def __init__(self) -> None:
        self.known: dict[str, Allocation] = {}
        self.starting: set[str] = set()
        """Those that wait for their address."""
        self.changes = 0
        self._on_nodes: defaultdict[str, set[str]] = defaultdict(set)
        self._takers: dict[str, Report] = {}
        """The allocations of any job that have reported an address which a known one on their host has too."""

    def read(self, allocations: Mapping[str, Allocation]) -> None:
        """Take in the leader's answers. They count even if they are older, as after a restore."""
        for name, allocation in allocations.items():
            if name in self.known and not allocation.report.version:
                continue  # Nomad has forgotten it
            self._put(name, allocation)
        self._note_takers({name: allocation.report for name, allocation in allocations.items()})

    def hear(self, reports: Mapping[str, Report]) -> None:
        """Take in events about any allocations. A new stream also repeats older events."""
        for name, report in reports.items():
            before = self.known.get(name)
            if before is not None and report.version > before.report.version:
                self._put(name, before._replace(report=report))
        self._note_takers(reports)

    def _put(self, name: str, allocation: Allocation) -> None:
        before = self._pop(name) if name in self.known else None
        self.changes += before is None or _without_version(before) != _without_version(allocation)
        self.known[name] = allocation
        self._on_nodes[allocation.report.node].add(name)
        if is_starting(allocation):
            self.starting.add(name)

    def _pop(self, name: str) -> Allocation:
        allocation = self.known.pop(name)
        self.starting.discard(name)
        self._on_nodes[allocation.report.node].remove(name)
        if not self._on_nodes[allocation.report.node]:
            del self._on_nodes[allocation.report.node]
        return allocation

    def _note_takers(self, reports: Mapping[str, Report]) -> None:
        live = {name: report for name, report in {**self._takers, **reports}.items() if report.is_live}
        nodes = {report.node for report in live.values() if report.addresses}
        oldest: dict[tuple[str, str], int] = {}
        for report in (self.known[name].report for node in nodes for name in self._on_nodes.get(node, ())):
            for address in report.addresses:
                oldest[report.node, address] = min(_rank(report), oldest.get((report.node, address), report.version))
        takers = {
            name: report
            for name, report in live.items()
            if any(report.version > oldest.get((report.node, address), report.version) for address in report.addresses)
        }
        self.changes += takers != self._takers
        self._takers = takers

    def keep_only(self, names: set[str]) -> None:
        for name in self.known.keys() - names:
            self._pop(name)

    def takers_on(self, nodes: Container[str]) -> list[Report]:
        return [taker for taker in self._takers.values() if taker.node in nodes]

    def versions(self) -> dict[str, int]:
        """Those of the allocations whose addresses may change while their registrations stay."""
        return {name: known.report.version for name, known in self.known.items() if known.network or known.inner}


def addresses_of(row: Registration, allocation: Allocation | None) -> Iterable[tuple[str, str]]:
    """The addresses that an instance's allocation has, each with its host."""
    if allocation is None or not allocation.report.is_live:
        return ()
    own = [row.address] if is_inside(row, allocation) else []
    return [(address, allocation.report.node) for address in (*allocation.report.addresses, *own)]


def locate(
    row: Registration, allocation: Allocation | None, ambiguous: Container[str], takers: Sequence[Report]
) -> Endpoint | str:
    """Where an instance is reached, or else why it is refused. More than one host has the ``ambiguous`` addresses."""
    if not row.port and not row.label():
        return _NO_PORT
    if allocation is None or not allocation.report.version:
        return _NOT_KNOWN.format(address=row.address) if _is_on_a_bridge(row.address) else Endpoint(row.address, row.port)
    if not is_inside(row, allocation):
        port = next((port for port in allocation.ports if port.number == row.port), None)
        return Endpoint(row.address, row.port) if port is None else _mapped(row, allocation, row.address, port, takers)
    return _locate_inside(row, allocation, ambiguous, takers)


def _locate_inside(
    row: Registration, allocation: Allocation, ambiguous: Container[str], takers: Sequence[Report]
) -> Endpoint | str:
    label = row.label(allocation.owners)
    is_on_bridge = allocation.inner.get(label, allocation.network == "bridge")
    if row.address and not is_on_bridge and row.address not in ambiguous:
        return Endpoint(row.address, row.port)
    for own in allocation.ports if label in allocation.unmapped else ():
        if own.label == label:
            return Endpoint(own.address, own.inside)  # Nomad tells the task to listen there, in NOMAD_PORT_label
    if (port := _port_towards(row, allocation)) is not None:
        return _mapped(row, allocation, port.address, port, takers)
    advice = _NOT_MAPPED if allocation.network else _NOT_MAPPED + _FOR_THE_DRIVER
    trouble = f"{row.address} is an address that other hosts have too" if row.address else "it has registered no address"
    return advice.format(trouble=trouble, port=row.port or "PORT")


def _mapped(row: Registration, allocation: Allocation, address: str, port: Port, takers: Sequence[Report]) -> Endpoint:
    inside = next((own for own in _addresses(row, allocation, takers) if (":" in own) == (":" in address)), "")
    if inside:
        return Endpoint(address, port.number, format_endpoint(inside, port.inside))
    return Endpoint(address, port.number, needs_docker_proxy=allocation.published.get(port.label) == "docker")


def _addresses(row: Registration, allocation: Allocation, takers: Sequence[Report]) -> Collection[str]:
    """An instance's own addresses, as far as it still has them."""
    report = allocation.report
    if not allocation.network:  # only its registration has the driver's address, and that outlasts a reboot
        may_be_gone = report.status == "pending" or report.is_lost
        return [row.address] if is_inside(row, allocation) and not may_be_gone else []
    later = (taker for taker in takers if taker.node == report.node and taker.version > _rank(report))
    taken = {address for taker in later for address in taker.addresses}
    return [address for address in report.addresses if address not in taken]


def is_starting(allocation: Allocation) -> bool:
    """Whether it waits for its address, without which its own host could not reach it."""
    return bool(allocation.network) and allocation.report.status == "pending" and not allocation.report.addresses


def _rank(report: Report) -> int:
    """A live allocation with a higher version takes its address."""
    return report.version if report.is_live else 0


def _without_version(allocation: Allocation) -> Allocation:
    return allocation._replace(report=allocation.report._replace(version=0))


def _is_on_a_bridge(address: str) -> bool:
    with suppress(ValueError):  # that is reported when it becomes a backend
        return address in _DEFAULT_BRIDGES
    return False


def is_inside(row: Registration, allocation: Allocation) -> bool:
    """Whether an instance has registered an address of its own, and not one of its host."""
    if any(port.address == row.address for port in allocation.ports):
        return False
    return row.label(allocation.owners) in allocation.inner or row.address in allocation.report.addresses


def _port_towards(row: Registration, allocation: Allocation) -> Port | None:
    """The host's port that leads to an instance. Its service block may give a number in place of a label."""
    label = row.label(allocation.owners)
    mapped = [port for port in allocation.ports if allocation.network or port.label in allocation.published]
    fitting = [port for port in mapped if port.label == label or port.inside == row.port]
    return min(fitting, key=lambda port: ((":" in port.address) != (":" in row.address), port.label != label), default=None)
