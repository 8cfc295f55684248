"""Reads the host's firewall, and follows outside clients of floating and exported addresses through it. Calls block."""

import re
import socket
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cache, partial
from ipaddress import ip_address
from typing import Final, NamedTuple

from pyminuteman.addresses import Endpoint
from pyminuteman.host.trace import advice, kernel, rules
from pyminuteman.host.trace.legs import LOOPBACK, End, legs
from pyminuteman.host.trace.rules import Drop, Packet
from pyminuteman.host.trace.station import Station
from pyminuteman.ipvs import ServiceKey

_CLIENT: Final = {4: Endpoint("198.51.100.254", 49152), 6: Endpoint("2001:db8:ffff::1", 49152)}
"""Addresses for documentation (RFC 5737 and 3849)."""
_BACKENDS_MAX: Final = 32
_INNER_DEVICE: Final = re.compile(r"lo|minuteman|docker\w+|br-[0-9a-f]{12}|(?:veth|cni|podman|virbr|lx[cd]br|cali).*")
"""The devices that lead to this host's own containers and machines. Their engines allow traffic there, and nowhere else."""


class Way(NamedTuple):
    """The device by which clients reach a service, if that is known, and some of the backends whose replies pass this host."""

    device: str
    backends: frozenset[Endpoint]
    is_routed: bool = False


def blocked_services(ways: Mapping[ServiceKey, Way]) -> dict[ServiceKey, str]:
    """The services whose connections the firewall is certain to drop, whoever the client is; each with the cause and the fix.

    Raises:
        HostSetupError: The host's routes cannot be read.
    """
    station_of = cache(partial(Station, "this host", None))
    blocked = {}
    for key, way in ways.items():
        host = station_of(ip_address(key.address).version)
        if drop := next(filter(None, _drops(host, key, way)), None):
            blocked[key] = _cause(key, drop)
    return blocked


def devices_to_backends(ways: Iterable[Way]) -> list[str]:
    """The devices on which the replies of IPv4 backends on other hosts arrive."""
    addresses = {backend.address for way in ways for backend in way.backends if ":" not in backend.address}
    routes = filter(None, map(kernel.route_to, addresses))
    return sorted({route.device for route in routes} - {LOOPBACK})


def way_from_routers(backends: Sequence[Endpoint], *, is_routed: bool) -> Way:
    """The way to an exported service with these backends. Of many, it has a sample from all their networks."""
    sample = () if is_routed else sorted(backends)[:: 1 + len(backends) // _BACKENDS_MAX]
    return Way("", frozenset(sample), is_routed)


def closed_services(ways: Mapping[ServiceKey, Way]) -> dict[ServiceKey, str]:
    """The services for which :func:`drop_of_all_clients` finds a rule; each with the cause and the fix.

    Raises:
        HostSetupError: The host's routes cannot be read.
    """
    station_of = cache(partial(Station, "this host", None))
    drops = {key: drop_of_all_clients(station_of(ip_address(key.address).version), key, way) for key, way in ways.items()}
    return {key: _cause(key, drop) for key, drop in drops.items() if drop is not None}


def drop_of_all_clients(host: Station, key: ServiceKey, way: Way) -> Drop | None:
    """A rule that stops a service, if no client from a router gets through. Such a client may arrive on any device.

    Backends on this host count only if there are no others. Their replies are not forwarded, so they would hide a drop.
    """
    if not host.tables:
        return None
    devices = _outer_devices(host)
    reached = frozenset(backend for backend in way.backends if host.device_to(backend.address))
    backends = frozenset(backend for backend in reached if host.device_to(backend.address) in devices) or reached
    first = None
    for device in devices:
        for drop in _drops(host, key, way._replace(device=device, backends=backends)):
            if drop is None:
                return None
            first = first or drop
    return first


def _outer_devices(host: Station) -> list[str]:
    """The devices that may lead to a router. That of the default route comes first."""
    names = [name for _, name in host.inside(socket.if_nameindex) if not _INNER_DEVICE.fullmatch(name)]
    uplink = host.device_to(_CLIENT[host.version].address)
    return list(dict.fromkeys([uplink, *names])) if uplink else names


def _drops(host: Station, key: ServiceKey, way: Way) -> Iterator[Drop | None]:
    """For each backend, the rule that drops a connection to it, or None."""
    assert key.protocol is not None  # an address for outside clients has no firewall mark
    protocol, vip = key.protocol.name.lower(), Endpoint(key.address, key.port)
    client = End(_CLIENT[host.version], way.device)
    if way.is_routed:  # no reply passes this host
        yield _routed_drop(host, legs(protocol, client, End(vip, LOOPBACK), vip).to_ipvs)
    for backend in sorted(way.backends):
        to_ipvs, to_server, back = legs(protocol, client, End(backend, host.device_to(backend.address)), vip)
        yield _drop(host, [*to_ipvs, *to_server, *back])


def _routed_drop(host: Station, packets: list[Packet]) -> Drop | None:
    """Routing needs no conntrack, so a director may keep its clients out of it."""
    is_untracked = rules.is_untracked(host.tables, replace(packets[0], is_of_any_client=True))
    if is_untracked is False:
        return _drop(host, packets)
    if is_untracked is None and _drop(host, packets) is None:
        return None
    return _drop(host, [replace(packet, is_untracked=True) for packet in packets])


def _drop(host: Station, packets: Iterable[Packet]) -> Drop | None:
    drops = host.certain_drops([replace(packet, is_of_any_client=True) for packet in packets])
    # Our own rules are checked where they are written.
    return next((drop for drop in drops if advice.owner(drop) != "minuteman"), None)


def _cause(key: ServiceKey, drop: Drop) -> str:
    traffic = "the replies to connections" if drop.packet.is_reply else "connections"
    return (
        f"the firewall drops {traffic} to {drop.packet.protocol}://{Endpoint(key.address, key.port)}: "
        f"{advice.culprit(drop)}. Type: {advice.remedy(drop, key.address)}"
    )
