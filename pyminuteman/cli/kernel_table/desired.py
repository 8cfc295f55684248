"""Conversion of services and destinations to and from plain data (JSON, TOML). Pure.

The format (docs/without-a-daemon.md, desired.schema.json) covers everything the kernel can hold, and :func:`to_plain`
round-trips through :func:`from_plain`. ``statistics`` and ``kernel`` are ignored on input.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final

from pyminuteman.addresses import IPV4, IPV6, PORT_MAX
from pyminuteman.ipvs import WEIGHT_MAX, Destination, ForwardingMethod, IPVSError, Service, ServiceKey, Tunnel, TunnelType
from pyminuteman.ipvs.destination import CHECKSUM_NAMES
from pyminuteman.ipvs.validation import U32_MAX
from pyminuteman.parsing.fields import Invalid, Place, as_table, choice, get, ip_address, number, short, tables
from pyminuteman.parsing.ipvs_words import (
    FORWARD_WORDS,
    FORWARDS,
    PERSISTENCE_KEYS,
    PROTOCOLS,
    read_flags,
    read_persistence,
    read_scheduler,
)

KEYS: Final[Mapping[str, frozenset[str]]] = {
    "": frozenset({"version", "scope", "service", "kernel"}),
    "scope": frozenset({"networks", "fwmarks", "everything"}),
    "service": frozenset(
        {
            *("protocol", "address", "port", "fwmark", "family", "scheduler"),
            *("flags", "persistence", "engine", "destination", "statistics"),
        }
    ),
    "persistence": PERSISTENCE_KEYS,
    "destination": frozenset(
        {
            *("address", "port", "weight", "forward", "upper_threshold", "lower_threshold", "tunnel", "statistics"),
        }
    ),
    "tunnel": frozenset({"type", "port", "checksum"}),
}
"""The allowed keys of each kind of table."""

_FAMILIES: Final = {"ipv4": IPV4, "ipv6": IPV6}
_PORTS: Final = (0, PORT_MAX)


@dataclass(frozen=True)
class DesiredTable:
    """The contents of a desired-state file."""

    services: Mapping[Service, tuple[Destination, ...]]
    scope: tuple[str, ...] = ()
    """In the syntax of ``--scope``; empty if the file sets none."""


def to_plain(services: Iterable[tuple[Service, Collection[Destination]]]) -> Iterator[dict[str, Any]]:
    """Convert to the elements of ``service``. Unset settings are None, not omitted."""
    for service, destinations in services:
        yield service.to_dict() | {"destination": [destination.to_dict() for destination in destinations]}


def from_plain(data: object) -> DesiredTable:
    """Parse decoded JSON or TOML.

    Raises:
        Invalid: A key, its place or its value is wrong.
    """
    table = as_table(data, (), KEYS[""])
    if get(table, "version", (), int, 1) != 1:
        raise Invalid(("version",), f"version {short(table['version'])} is not known here; this reads version 1")
    services: dict[Service, tuple[Destination, ...]] = {}
    first: dict[ServiceKey, int] = {}
    for index, item in enumerate(tables(table, "service", ())):
        place: Place = ("service", index)
        row = as_table(item, place, KEYS["service"])
        service = _service(row, place)
        if service.key in first:
            raise Invalid(place, f"{service.key} is described twice, first as service[{first[service.key]}]")
        first[service.key] = index
        services[service] = _destinations(row, service.key, place)
    return DesiredTable(services, _scope(table))


def _service(row: Mapping[str, Any], place: Place) -> Service:
    scheduler = read_scheduler(row, place)
    key = _key(row, place)
    try:
        engine = get(row, "engine", place, str, "")
        return Service(key, scheduler, read_flags(row, place, scheduler), read_persistence(row, place), engine)
    except IPVSError as error:
        raise Invalid(place, str(error)) from None


def _key(row: Mapping[str, Any], place: Place) -> ServiceKey:
    try:
        if row.get("fwmark") is not None:
            for name in ("protocol", "address", "port"):
                if row.get(name) is not None:
                    raise Invalid((*place, name), f"a service with a fwmark has no {name}")
            mark = number(row, "fwmark", place, (1, U32_MAX))
            return ServiceKey.fwmark(mark, choice(row, "family", place, _FAMILIES, "ipv4"))
        if row.get("family") is not None:
            raise Invalid((*place, "family"), "family is for fwmark services only; for others it follows from the address")
        protocol = choice(row, "protocol", place, PROTOCOLS)
        address = ip_address(row, "address", place)
        port = number(row, "port", place, _PORTS)
        return ServiceKey(protocol, address, port)
    except IPVSError as error:
        raise Invalid((*place, "address"), str(error)) from None


def _destinations(row: Mapping[str, Any], key: ServiceKey, place: Place) -> tuple[Destination, ...]:
    destinations: dict[bytes, Destination] = {}
    for index, item in enumerate(tables(row, "destination", place)):
        here: Place = (*place, "destination", index)
        destination = _destination(as_table(item, here, KEYS["destination"]), here, key.port)
        if destination.key in destinations:
            raise Invalid(here, f"{key} has destination {destination} twice")
        if destination.family != key.family and destination.forward != ForwardingMethod.TUNNEL:
            raise Invalid(here, f"{key} can reach {destination} only by a tunnel, because it is of the other address family")
        destinations[destination.key] = destination
    return tuple(destinations.values())


def _destination(row: Mapping[str, Any], place: Place, port: int) -> Destination:
    tunnel = None
    try:
        if row.get("tunnel") is not None:
            inner: Place = (*place, "tunnel")
            rest = as_table(row["tunnel"], inner, KEYS["tunnel"])
            kind = choice(rest, "type", inner, {kind.name.lower(): kind for kind in TunnelType}, "ipip")
            flags = choice(rest, "checksum", inner, CHECKSUM_NAMES, "none")
            tunnel = Tunnel(kind, number(rest, "port", inner, _PORTS, 0), flags)
        return Destination(
            ip_address(row, "address", place),
            number(row, "port", place, _PORTS, port),
            number(row, "weight", place, (0, WEIGHT_MAX), 1),
            choice(row, "forward", place, FORWARDS, "masquerade", also=FORWARD_WORDS),
            number(row, "upper_threshold", place, (0, U32_MAX), 0),
            number(row, "lower_threshold", place, (0, U32_MAX), 0),
            tunnel,
        )
    except IPVSError as error:
        raise Invalid(place, str(error)) from None


def _scope(table: Mapping[str, Any]) -> tuple[str, ...]:
    if table.get("scope") is None:
        return ()
    place: Place = ("scope",)
    scope = as_table(table["scope"], place, KEYS["scope"])
    words: list[str] = []
    for at, network in enumerate(get(scope, "networks", place, list, [])):
        if not isinstance(network, str):
            raise Invalid((*place, "networks", at), f"network {short(network)} is not a string")
        words.append(network)
    for at, mark in enumerate(get(scope, "fwmarks", place, list, [])):
        if isinstance(mark, bool) or not isinstance(mark, int | str):
            raise Invalid((*place, "fwmarks", at), f'fwmark {short(mark)} is neither a number nor a range as in "1-9"')
        words.append(f"fwmark:{mark}")
    if get(scope, "everything", place, bool, default=False):
        words.append("everything")
    if not words:
        raise Invalid(place, "the scope is empty: give it networks, fwmarks or everything = true, or leave it out")
    return tuple(words)
