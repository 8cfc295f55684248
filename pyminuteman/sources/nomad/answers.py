"""Parses Nomad's answers. Pure. Each function raises ValueError, TypeError, KeyError or AttributeError for another shape.

Nomad may leave out a field that is empty or 0.

Sources: developer.hashicorp.com/nomad/api-docs: services, allocations and events.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from pyminuteman.addresses import format_endpoint
from pyminuteman.sources.tags import is_claimed, own_tags

MALFORMED: Final = (ValueError, TypeError, KeyError, AttributeError, RecursionError)


class Service(NamedTuple):
    """The key of a service."""

    namespace: str
    name: str

    def __str__(self) -> str:
        return f"{self.namespace}/{self.name}"


class Registration(NamedTuple):
    """An instance of a service. ``tags`` are its ``minuteman.`` tags, without the prefix."""

    allocation: str
    address: str
    port: int
    tags: frozenset[str]


class Allocation(NamedTuple):
    """What a registration does not say.

    Attributes:
        is_lost: Whether Nomad has given its client up. Its tasks may well be running.
        mappings: Its own endpoint behind each mapped one of its host. None until its client has reported its network.
    """

    is_lost: bool
    mappings: Mapping[tuple[str, int], str] | None


def read_services(answer: Any) -> frozenset[Service]:
    """The services that ask for a VIP."""
    return frozenset(
        Service(_text(namespace["Namespace"]), _text(service["ServiceName"]))
        for namespace in _rows(answer)
        for service in _rows(namespace["Services"])
        if is_claimed(_rows(service.get("Tags")))
    )


def read_registrations(answer: Any) -> tuple[Registration, ...]:
    """A service's instances that ask for a VIP, oldest first."""
    return tuple(
        Registration(_text(row["AllocID"]), _text(row.get("Address", "")), int(row.get("Port", 0)), own_tags(row["Tags"]))
        for row in sorted(_rows(answer), key=lambda row: (row["CreateIndex"], row["ID"]))
        if is_claimed(_rows(row.get("Tags")))
    )


def read_allocation(answer: Any) -> Allocation:
    """``unknown`` is the status behind a silent client if the job has a block ``disconnect``."""
    return Allocation(answer["ClientStatus"] in {"lost", "unknown"}, _mappings(answer))


def _mappings(allocation: Any) -> dict[tuple[str, int], str] | None:
    shared = allocation["AllocatedResources"]["Shared"]
    if not any(network.get("Mode", "").startswith(("bridge", "cni/")) for network in _rows(shared.get("Networks"))):
        return {}
    network = allocation.get("NetworkStatus") or {}
    if not network.get("Address") and allocation["ClientStatus"] == "pending":
        return None
    mappings = {}
    for port in _rows(shared.get("Ports")):
        own_port = port["To"] if port.get("To", 0) > 0 else port["Value"]  # -1 means the host's port too
        if address := network.get("AddressIPv6" if ":" in port["HostIP"] else "Address"):
            mappings[port["HostIP"], port["Value"]] = format_endpoint(address, own_port)
    return mappings


def read_events(frame: Any) -> tuple[int, list[Service]]:
    """The index of a line of the stream, and the services that it concerns. A heartbeat has index 0."""
    changed = (event["Payload"]["Service"] for event in _rows(frame.get("Events")))
    return int(frame.get("Index", 0)), [Service(_text(row["Namespace"]), _text(row["ServiceName"])) for row in changed]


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
