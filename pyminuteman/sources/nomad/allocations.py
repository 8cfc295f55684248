"""What is known of Nomad's allocations, and where clients reach an instance. Pure.

1. Every host has the same addresses on its bridges. So an instance that has registered one is reached at its host's mapped
   port, and is refused without one. An address on another network is used as it is, unless two hosts have it.
2. IPVS bypasses its own host's port mappings, so that host needs the address on the bridge, or else Docker's proxy.
3. An address on a host's bridge belongs to the allocation that has reported it last.
4. Podman's driver registers an empty address for a container that has none. Such an instance is reached at its host's port too.
"""

from collections.abc import Collection, Container, Iterable, Mapping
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
        self.changes = 0
        self._takers: dict[str, Report] = {}
        """The allocations of any job that have reported an address which a known one on their host has too."""

    def read(self, allocations: Mapping[str, Allocation]) -> None:
        """Take in the leader's answers. They count even if they are older, as after a restore."""
        for name, allocation in allocations.items():
            if name in self.known and not allocation.report.version:
                continue  # Nomad has forgotten it
            before, self.known[name] = self.known.get(name), allocation
            self.changes += before is None or _without_version(before) != _without_version(allocation)
        self._note_takers({name: allocation.report for name, allocation in allocations.items()})

    def hear(self, reports: Mapping[str, Report]) -> None:
        """Take in events about any allocations. A new stream also repeats older events."""
        for name, report in reports.items():
            before = self.known.get(name)
            if before is not None and report.version > before.report.version:
                self.known[name] = before._replace(report=report)
                self.changes += _without_version(before) != _without_version(self.known[name])
        self._note_takers(reports)

    def _note_takers(self, reports: Mapping[str, Report]) -> None:
        oldest: dict[tuple[str, str], int] = {}
        for report in (allocation.report for allocation in self.known.values()):
            for address in report.addresses:
                oldest[report.node, address] = min(_rank(report), oldest.get((report.node, address), report.version))
        takers = {
            name: report
            for name, report in {**self._takers, **reports}.items()
            if report.is_live
            if any(report.version > oldest.get((report.node, address), report.version) for address in report.addresses)
        }
        self.changes += takers != self._takers
        self._takers = takers

    def keep_only(self, names: Container[str]) -> None:
        self.known = {name: allocation for name, allocation in self.known.items() if name in names}

    def is_starting(self, name: str) -> bool:
        """Whether it waits for its address, without which its own host could not reach it."""
        allocation = self.known.get(name)
        if allocation is None or not allocation.network:
            return False
        return allocation.report.status == "pending" and not allocation.report.addresses

    def versions(self) -> dict[str, int]:
        """Those of the allocations whose addresses may change while their registrations stay."""
        return {name: known.report.version for name, known in self.known.items() if known.network or known.inner}

    def ambiguous(self, rows: Iterable[Registration]) -> set[str]:
        """The addresses that the allocations of these instances have on more than one host."""
        nodes: dict[str, set[str]] = {}
        for row in rows:
            allocation = self.known.get(row.allocation)
            if allocation is None or not allocation.report.is_live:
                continue
            for address in *allocation.report.addresses, *([row.address] if _is_inside(row, allocation) else ()):
                nodes.setdefault(address, set()).add(allocation.report.node)
        return {address for address, found in nodes.items() if len(found) > 1}

    def locate(self, row: Registration, ambiguous: Container[str]) -> Endpoint | str:
        """Where an instance is reached, or else why it is refused."""
        allocation = self.known.get(row.allocation)
        if not row.port and not row.label():
            return _NO_PORT
        if allocation is None or not allocation.report.version:
            return _NOT_KNOWN.format(address=row.address) if _is_on_a_bridge(row.address) else Endpoint(row.address, row.port)
        if not _is_inside(row, allocation):
            port = next((port for port in allocation.ports if port.number == row.port), None)
            return Endpoint(row.address, row.port) if port is None else self._mapped(row, row.address, port)
        return self._locate_inside(row, allocation, ambiguous)

    def _locate_inside(self, row: Registration, allocation: Allocation, ambiguous: Container[str]) -> Endpoint | str:
        label = row.label(allocation.owners)
        is_on_bridge = allocation.inner.get(label, allocation.network == "bridge")
        if row.address and not is_on_bridge and row.address not in ambiguous:
            return Endpoint(row.address, row.port)
        for own in allocation.ports if label in allocation.unmapped else ():
            if own.label == label:
                return Endpoint(own.address, own.inside)  # Nomad tells the task to listen there, in NOMAD_PORT_label
        if (port := _port_towards(row, allocation)) is not None:
            return self._mapped(row, port.address, port)
        advice = _NOT_MAPPED if allocation.network else _NOT_MAPPED + _FOR_THE_DRIVER
        trouble = f"{row.address} is an address that other hosts have too" if row.address else "it has registered no address"
        return advice.format(trouble=trouble, port=row.port or "PORT")

    def _mapped(self, row: Registration, address: str, port: Port) -> Endpoint:
        allocation = self.known[row.allocation]
        inside = next((own for own in self._addresses(row, allocation) if (":" in own) == (":" in address)), "")
        if inside:
            return Endpoint(address, port.number, format_endpoint(inside, port.inside))
        return Endpoint(address, port.number, needs_docker_proxy=allocation.published.get(port.label) == "docker")

    def _addresses(self, row: Registration, allocation: Allocation) -> Collection[str]:
        """An instance's own addresses, as far as it still has them."""
        report = allocation.report
        if not allocation.network:  # only its registration has the driver's address, and that outlasts a reboot
            may_be_gone = report.status == "pending" or report.is_lost
            return [row.address] if _is_inside(row, allocation) and not may_be_gone else []
        takers = (taker for taker in self._takers.values() if taker.node == report.node and taker.version > _rank(report))
        taken = {address for taker in takers for address in taker.addresses}
        return [address for address in report.addresses if address not in taken]


def _rank(report: Report) -> int:
    """A live allocation with a higher version takes its address."""
    return report.version if report.is_live else 0


def _without_version(allocation: Allocation) -> Allocation:
    return allocation._replace(report=allocation.report._replace(version=0))


def _is_on_a_bridge(address: str) -> bool:
    with suppress(ValueError):  # that is reported when it becomes a backend
        return address in _DEFAULT_BRIDGES
    return False


def _is_inside(row: Registration, allocation: Allocation) -> bool:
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
