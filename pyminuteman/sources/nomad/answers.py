"""Parses Nomad's answers. Pure. Each function raises ValueError, TypeError, KeyError or AttributeError for another shape.

Nomad may leave out a field that is empty or 0.

Sources: developer.hashicorp.com/nomad/api-docs: services, allocations, jobs and events.
"""

import glob
import re
from collections.abc import Container, Iterator, Mapping
from fnmatch import fnmatchcase
from functools import cache
from types import MappingProxyType
from typing import Any, Final, NamedTuple

from pyminuteman.sources.tags import is_claimed, own_tags

MALFORMED: Final = (ValueError, TypeError, KeyError, AttributeError, RecursionError)
_VARIABLE: Final = re.compile(r"\$\{[^${}]*\}")
_DOCKERS_BRIDGE: Final = frozenset({"", "default", "bridge"})
"""The values of a task's ``network_mode`` that put it on its driver's default bridge."""
_PODMANS_OWN: Final = _DOCKERS_BRIDGE | {"podman", "pasta", "slirp4netns", "host", "none"}
"""Those with which Podman gives a task no address that other hosts can reach. Its default bridge is called ``podman``."""


class Service(NamedTuple):
    """The key of a service."""

    namespace: str
    name: str

    def __str__(self) -> str:
        return f"{self.namespace}/{self.name}"


class Registration(NamedTuple):
    """An instance of a service. ``tags`` are its ``minuteman.`` tags, without the prefix.

    Its id has its group or task, its service's name and its port's label, with a dash between them (MakeAllocServiceID in
    client/serviceregistration/id.go). They may have dashes too, so ``splits`` has each possible first and last of them.
    """

    allocation: str
    address: str
    port: int
    tags: frozenset[str]
    splits: tuple[tuple[str, str], ...] = ()
    job: str = ""

    def label(self, owners: Container[str] = ()) -> str:
        """Its port's label, given those of :attr:`Allocation.owners`."""
        fitting = [label for owner, label in self.splits if owner in owners] or [label for _, label in self.splits]
        return fitting[-1] if fitting else ""


class Report(NamedTuple):
    """What an allocation's client has last reported. An event has this too.

    Attributes:
        addresses: Those of its group's own network. They change at a reboot.
        version: Its ``ModifyIndex``; 0 if Nomad does not know it.
    """

    status: str
    node: str = ""
    addresses: tuple[str, ...] = ()
    version: int = 0

    @property
    def is_lost(self) -> bool:
        """Whether Nomad has given its client up. Its tasks may well be running. With a block ``disconnect``, it is unknown."""
        return self.status in {"lost", "unknown"}

    @property
    def is_live(self) -> bool:
        return self.status in {"pending", "running"}


class Port(NamedTuple):
    """A port that an allocation has on its host, and the port inside to which that leads."""

    label: str
    address: str
    number: int
    inside: int


class Allocation(NamedTuple):
    """What a registration does not say.

    Attributes:
        network: ``bridge`` or ``cni/NAME`` if its group has a network of its own, and otherwise empty.
        inner: The labels of the ports that its services register at an address of their own. True means that this is on a
            default bridge, which has the same addresses on every host.
        published: The labels of the ports that a task's driver maps, each with that driver.
        job_index: The ``CreateIndex`` of its job.
        owners: Its group and its tasks, as the ids of their services name them.
        unmapped: The labels of the ports at which a container listens in its host's network.
    """

    report: Report
    network: str = ""
    ports: tuple[Port, ...] = ()
    inner: Mapping[str, bool] = MappingProxyType({})
    published: Mapping[str, str] = MappingProxyType({})
    job_index: int = 0
    namespace: str = ""
    owners: frozenset[str] = frozenset()
    unmapped: frozenset[str] = frozenset()


class Wanted(NamedTuple):
    """The services that a job should run, each with one of its ``minuteman.`` tags. Both are patterns of ``fnmatch``."""

    patterns: frozenset[tuple[str, str]] = frozenset()

    def has(self, service: str, tag: str) -> bool:
        return any(fnmatchcase(service, of_name) and fnmatchcase(tag, of_tag) for of_name, of_tag in self.patterns)


class Frame(NamedTuple):
    """A line of the stream of events. ``version`` is its index if it concerns a service, and otherwise 0."""

    version: int
    services: list[Service]
    reports: dict[str, Report]


def read_services(answer: Any) -> frozenset[Service]:
    """The services that ask for a VIP."""
    return frozenset(
        Service(_text(namespace["Namespace"]), _text(service["ServiceName"]))
        for namespace in _rows(answer)
        for service in _rows(namespace["Services"])
        if is_claimed(_rows(service.get("Tags")))
    )


def read_registrations(answer: Any) -> tuple[Registration, ...]:
    """A service's instances, oldest first."""
    tags_in, splits_of = cache(own_tags), cache(_splits)  # most instances have the same
    return tuple(
        Registration(
            _text(row["AllocID"]),
            _text(row.get("Address", "")),
            int(row.get("Port", 0)),
            tags_in(tuple(_rows(row.get("Tags")))),
            splits_of(_text(row["ID"]).partition(f"{row['AllocID']}-")[2], _text(row.get("ServiceName", ""))),
            _text(row.get("JobID", "")),
        )
        for row in sorted(_rows(answer), key=lambda row: (row["CreateIndex"], row["ID"]))
    )


def _splits(text: str, name: str) -> tuple[tuple[str, str], ...]:
    middle = f"-{name}-"
    return tuple((text[:at], text[at + len(middle) :]) for at in range(len(text)) if text.startswith(middle, at))


def read_allocation(answer: Any) -> Allocation:
    """An allocation, with what its job says of its ports."""
    shared, job = answer["AllocatedResources"]["Shared"], answer.get("Job") or {}
    modes = (_text(network.get("Mode", "")) for network in _rows(shared.get("Networks")))
    network = next((mode for mode in modes if mode.startswith(("bridge", "cni/"))), "")
    group: Any = next((group for group in _rows(job.get("TaskGroups")) if group["Name"] == answer["TaskGroup"]), {})
    return Allocation(
        _report(answer),
        network,
        tuple(map(_port, _rows(shared.get("Ports")))),
        dict(_inner(group, network)),
        {} if network else dict(_published(group)),
        int(job.get("CreateIndex", 0)),
        _text(answer.get("Namespace", "")),
        frozenset((f"group-{answer.get('TaskGroup')}", *(_text(task.get("Name", "")) for task in _rows(group.get("Tasks"))))),
        frozenset(() if network else _unmapped(group)),
    )


def _report(allocation: Any) -> Report:
    network = allocation.get("NetworkStatus") or {}
    addresses = tuple(_text(network[field]) for field in ("Address", "AddressIPv6") if network.get(field))
    node, version = _text(allocation.get("NodeID", "")), int(allocation.get("ModifyIndex", 0))
    return Report(_text(allocation["ClientStatus"]), node, addresses, version)


def _port(port: Any) -> Port:
    number, to = int(port.get("Value", 0)), int(port.get("To", 0))
    inside = to if to > 0 else number  # -1 means the host's port too
    return Port(_text(port.get("Label", "")), _text(port.get("HostIP", "")), number, inside)


def _inner(group: Any, network: str) -> Iterator[tuple[str, bool]]:
    """This follows GetAddress in client/serviceregistration/address.go, and detectIP in drivers/docker/driver.go."""
    for owner in group, *_rows(group.get("Tasks")):
        drivers_network = _drivers_network(owner, group)
        is_podman = owner.get("Driver") == "podman"
        is_on_bridge = drivers_network in (_PODMANS_OWN if is_podman else _DOCKERS_BRIDGE)
        if network:
            is_on_bridge = network == "bridge"
        # Podman's driver advertises a container's address in every mode, even an empty one (StartTask in its driver.go).
        is_automatic = is_podman or (not network and drivers_network not in {*_DOCKERS_BRIDGE, "host"})
        for block in _rows(owner.get("Services")):
            mode = block.get("AddressMode") or "auto"
            if block.get("Address") or mode == "host":
                continue
            if mode != "auto" or is_automatic:
                yield _text(block.get("PortLabel", "")), is_on_bridge


def _drivers_network(task: Any, group: Any) -> str:
    """A task's ``network_mode``. With Podman, ``task:NAME`` joins the network of another task of its group."""
    mode = _text(_config(task).get("network_mode", ""))
    for other in _rows(group.get("Tasks")):
        if mode == f"task:{other.get('Name')}":
            return _text(_config(other).get("network_mode", ""))
    return mode


def _unmapped(group: Any) -> Iterator[str]:
    for task in _rows(group.get("Tasks")):
        if _drivers_network(task, group) == "host":
            yield from (_text(block.get("PortLabel", "")) for block in _rows(task.get("Services")))


def _published(group: Any) -> Iterator[tuple[str, str]]:
    for task in _rows(group.get("Tasks")):
        if _config(task).get("network_mode") != "host":
            yield from ((_text(label), _text(task["Driver"])) for label in _rows(_config(task).get("ports")))


def _config(task: Any) -> Any:
    """The settings of a container. Other drivers may mean anything by the same words."""
    return (task.get("Config") or {}) if task.get("Driver") in {"docker", "podman"} else {}


def read_versions(answer: Any) -> dict[str, int]:
    """The version of each allocation in a list."""
    return {_text(row["ID"]): int(row["ModifyIndex"]) for row in _rows(answer)}


def read_job(answer: Any) -> Wanted:
    """What a job should run. A service that Nomad has given up on is dead too, but nobody has stopped it."""
    if answer.get("Stop") or (answer["Status"] == "dead" and answer.get("Type") in {"batch", "sysbatch"}):
        return Wanted()
    groups = [group for group in _rows(answer["TaskGroups"]) if group.get("Count")]
    blocks = (
        block for group in groups for owner in (group, *_rows(group.get("Tasks"))) for block in _rows(owner.get("Services"))
    )
    return Wanted(
        frozenset((_pattern(block["Name"]), _pattern(tag)) for block in blocks for tag in own_tags(_rows(block.get("Tags"))))
    )


def _pattern(template: object) -> str:
    """Only a task's client knows what its variables stand for."""
    return "*".join(map(glob.escape, _VARIABLE.split(_text(template))))


def read_events(frame: Any) -> Frame:
    """A line of the stream. A heartbeat is an empty one."""
    payloads = [event["Payload"] for event in _rows(frame.get("Events"))]
    rows = [payload["Service"] for payload in payloads if "Service" in payload]
    allocations = [payload["Allocation"] for payload in payloads if "Allocation" in payload]
    return Frame(
        int(frame.get("Index", 0)) if rows else 0,
        [Service(_text(row["Namespace"]), _text(row["ServiceName"])) for row in rows],
        {_text(allocation["ID"]): _report(allocation) for allocation in allocations},
    )


def _rows(value: object) -> list[Any]:
    if value is None:  # Go's empty list
        return []
    if not isinstance(value, list):
        raise TypeError("not a list")
    return value


def _text(value: object) -> str:
    if not isinstance(value, str):
        raise TypeError("not a string")
    return value
