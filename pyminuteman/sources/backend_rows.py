"""Reads the backends of one VIP in a document. Pure.

A backend is a table, or a string with its address and an optional port. Only a file may have a host name for the address.
"""

import re
from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import Any, Final, NamedTuple

from pyminuteman._util.urls import hide_secrets
from pyminuteman.addresses import PORT_MAX, WILDCARDS, is_host_name, parse_address, parse_endpoint
from pyminuteman.ipvs.destination import Destination, ForwardingMethod
from pyminuteman.ipvs.errors import IPVSError
from pyminuteman.parsing import typed
from pyminuteman.parsing.fields import Invalid, Place, as_table, get, ip_address, number, short, tables
from pyminuteman.parsing.ipvs_words import check_port
from pyminuteman.vips.model import ONLY_IN_FILES, WEIGHT_MAX, Backend, BackendKey, InvalidVIPError, VIPKey

BACKENDS_MAX: Final = 10_000
"""Per VIP."""
KEYS: Final = frozenset({"address", "port", "weight", "agent", "local", "backup"})

_WITH_PORT: Final = re.compile(r"(\[[^\]]*\]|[^:]*):([^:]*)")
"""An IPv6 address has several colons, so it has a port only behind brackets."""
_USUAL: Final = re.compile(r"((?:[1-9][0-9]?|1[0-9]{2})\.[0-9.]{5,11}):([0-9]{1,5})")
"""An IPv4 address that can only be unicast, and a port. Most backends are written so, and then take a third of the time."""
_LIKE_ADDRESS: Final = re.compile(r"[0-9./]*|(?:[0-9]+\.){3}[^.]*|.*:.*")
_OF_OTHER_VIP: Final = object()
"""Takes the place of a backend in a list, so that messages still count the others as the document does."""


class NamedBackend(NamedTuple):
    """A backend with a host name. ``template`` has all its settings, and a placeholder for the address."""

    name: str
    template: Backend


def read_backends(
    row: Mapping[str, Any], key: VIPKey, forward: ForwardingMethod, place: Place, *, takes_names: bool
) -> tuple[tuple[Backend, ...], tuple[NamedBackend, ...]]:
    """A VIP's backends with addresses, and those with names. Raises Invalid."""
    items = listed(row) or tables(row, "backend", place)
    if len(items) > BACKENDS_MAX:
        raise Invalid((*place, "backend"), f"there are {len(items)} backends; a VIP may have at most {BACKENDS_MAX}")
    seen: set[tuple[str, int]] = set()
    backends: list[Backend] = []
    named: list[NamedBackend] = []
    strangers: list[tuple[str, Place]] = []
    for index, item in enumerate(items):
        if item is _OF_OTHER_VIP:
            continue
        here: Place = (*place, "backend", index)
        name, backend = _read(item, key, here, takes_names=takes_names)
        check_port(forward, backend.port, key.port, here)
        host = name or backend.address
        if name:
            named.append(NamedBackend(name, backend))
        else:
            if isinstance(key.host, str) and (":" in host) != (":" in key.host):
                strangers.append((host, here))
            backends.append(backend)
        if (host, backend.port) in seen:
            raise Invalid(here, f"{key} has backend {BackendKey(host, backend.port)} twice")
        seen.add((host, backend.port))
    # A tunnel that has usable backends too stays valid, because such files are in use. The others are reported as left out.
    if strangers and (forward is not ForwardingMethod.TUNNEL or len(strangers) == len(seen)):
        host, here = strangers[0]
        raise Invalid((*here, "address"), other_family(key, host))
    return tuple(backends), tuple(named)


def read_backend(row: Mapping[str, object], key: VIPKey) -> Backend:
    """One backend, which may then take the place of its row in a document. Raises Invalid."""
    return _read(row, key, (), takes_names=False)[1]


def _read(item: object, key: VIPKey, place: Place, *, takes_names: bool) -> tuple[str, Backend]:
    """The host name, if it has one, and the backend."""
    if isinstance(item, Backend):
        return "", item
    if isinstance(item, str) and (usual := _USUAL.fullmatch(item)):
        try:
            return "", Backend(usual[1], int(usual[2]))
        except InvalidVIPError:
            pass  # the general way words the error
    table = _table_of(item, place)
    host = ip_address(table, "address", place)
    if not _address_refusal(host):
        return "", _backend(table, host, key, place)
    return _name(host, place, takes_names=takes_names), _backend(table, WILDCARDS[0], key, place)


def listed(row: Mapping[str, Any]) -> Sequence[object]:
    """The items in an entry's ``backend``, which may be a single string. Anything else has none."""
    value = row.get("backend")
    if isinstance(value, str):
        return [value]
    return value if isinstance(value, list) else ()


def of_family(items: Sequence[object], *, is_ipv6: bool) -> list[object]:
    """The items for a VIP of one family. If it would have none, all stay, so that it is refused instead of emptied."""
    kept = [item if _may_be(item, is_ipv6=is_ipv6) else _OF_OTHER_VIP for item in items]
    return list(items) if all(item is _OF_OTHER_VIP for item in kept) else kept


def _may_be(item: object, *, is_ipv6: bool) -> bool:
    try:
        address = typed.address(get(_table_of(item, ()), "address", (), str))
    except Invalid:
        return True
    return not address or (":" in address) == is_ipv6


def other_family(key: VIPKey, address: str) -> str:
    """The message for a backend that its VIP cannot use."""
    has, needs = ("IPv6", "IPv4") if ":" in address else ("IPv4", "IPv6")
    return f"{key} and {address} are in different address families: use the backend's {needs} address, or an {has} VIP"


def refuse_login(value: object, place: Place, advice: str = "") -> None:
    """Refuse an address with a login or a query now, because later messages would quote parts of it."""
    if isinstance(value, str) and ("@" in value or "?" in value):
        raise Invalid(place, f"{short(hide_secrets(value))} has a login or a query, which an address does not take{advice}")


def _table_of(item: object, place: Place) -> Mapping[str, Any]:
    refuse_login(item, place)
    if isinstance(item, dict):
        for name in ("address", "agent", "local"):
            refuse_login(item.get(name), (*place, name))
        return _with_port_apart(as_table(item, place, KEYS), place)
    text = item.strip() if isinstance(item, str) else None
    if text is None or "://" in text or " " in text:
        advice = 'write "10.0.0.5:8080", or a table such as { address = "10.0.0.5", port = 8080, weight = 2 }'
        raise Invalid(place, f"{short(item)} is not a backend: {advice}")
    match = _WITH_PORT.fullmatch(text)
    return {"address": text} if match is None else {"address": match[1], "port": match[2]}


def _with_port_apart(table: Mapping[str, Any], place: Place) -> Mapping[str, Any]:
    text = get(table, "address", place, str)
    match = _WITH_PORT.fullmatch(text.strip())
    if match is None or "://" in text:
        return table
    port = number({"port": match[2]}, "port", place, (1, PORT_MAX))
    if number(table, "port", place, (1, PORT_MAX), port) != port:
        raise Invalid(
            (*place, "port"), f"port {short(table['port'])} differs from the port in {short(text)}; remove one of them"
        )
    return {**table, "address": match[1], "port": port}


def _name(text: str, place: Place, *, takes_names: bool) -> str:
    """The host name in a text that is no usable address."""
    name = text.strip().lower()
    if not is_host_name(name):
        reason = _address_refusal(text)
        if takes_names and not _LIKE_ADDRESS.fullmatch(name):
            reason = (
                f"{short(text)} is neither a host name nor an IP address. A host name has parts of 1 to 63 letters, digits "
                "and inner hyphens, with single dots between them"
            )
        raise Invalid((*place, "address"), reason)
    if not takes_names:
        raise Invalid((*place, "address"), f"{_address_refusal(text)}; {ONLY_IN_FILES}")
    return name


@lru_cache(4096)
def _address_refusal(address: str) -> str:
    """Why IPVS would not take an address. It is cached, because making the object is slow."""
    try:
        Destination(address, 1)
    except IPVSError as error:
        return str(error)
    return ""


def _backend(row: Mapping[str, Any], address: str, key: VIPKey, place: Place) -> Backend:
    port = number(row, "port", place, (1, PORT_MAX), key.port)
    weight = number(row, "weight", place, (0, WEIGHT_MAX), 1)
    agent = ip_address(row, "agent", place, "")
    try:
        if agent:
            parse_address(agent)
    except ValueError as error:
        raise Invalid((*place, "agent"), f"agent {error}; agent must be the address of the backend's host") from None
    return Backend(address, port, weight, agent, _local(row, place), backup=get(row, "backup", place, bool, default=False))


def _local(row: Mapping[str, Any], place: Place) -> BackendKey | None:
    text = get(row, "local", place, str, "")
    if not text:
        return None
    try:
        address, port = parse_endpoint(text)
    except ValueError as error:
        raise Invalid((*place, "local"), f"local {error}") from None
    if not port:
        raise Invalid((*place, "local"), f"local {short(text)} is not ADDRESS:PORT")
    return BackendKey(address, port)
