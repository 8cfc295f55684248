"""Reads the host's firewall, and follows imagined connections from the LAN to floating addresses through it. Calls block."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from ipaddress import ip_address
from typing import Final, NamedTuple

from pyminuteman.addresses import Endpoint
from pyminuteman.host.trace import advice, kernel, rules
from pyminuteman.host.trace.legs import LOOPBACK, End, legs
from pyminuteman.host.trace.rules import Packet
from pyminuteman.host.trace.station import Station
from pyminuteman.ipvs import ServiceKey

_CLIENT: Final = {4: Endpoint("198.51.100.254", 49152), 6: Endpoint("2001:db8:ffff::1", 49152)}
"""Addresses for documentation (RFC 5737 and 3849)."""


class Way(NamedTuple):
    """The device by which clients reach a service, and some of the backends whose replies pass this host."""

    device: str
    backends: frozenset[Endpoint]
    is_routed: bool = False


def blocked_services(ways: Mapping[ServiceKey, Way]) -> dict[ServiceKey, str]:
    """The services whose connections the firewall is certain to drop, whoever the client is; each with the cause and the fix.

    Raises:
        HostSetupError: The host's routes cannot be read.
    """
    stations: dict[int, Station] = {}
    blocked = {}
    for key, way in ways.items():
        version = ip_address(key.address).version
        if version not in stations:
            stations[version] = Station("this host", None, version)
        if cause := next(filter(None, _causes(stations[version], key, way)), ""):
            blocked[key] = cause
    return blocked


def devices_to_backends(ways: Iterable[Way]) -> list[str]:
    """The devices on which the replies of IPv4 backends on other hosts arrive."""
    addresses = {backend.address for way in ways for backend in way.backends if ":" not in backend.address}
    routes = filter(None, map(kernel.route_to, addresses))
    return sorted({route.device for route in routes} - {LOOPBACK})


def _causes(host: Station, key: ServiceKey, way: Way) -> Iterator[str]:
    """For each backend, why the firewall drops a connection to it, or ""."""
    assert key.protocol is not None  # a floating address has no firewall mark
    protocol, vip = key.protocol.name.lower(), Endpoint(key.address, key.port)
    client = End(_CLIENT[host.version], way.device)
    if way.is_routed:  # no reply passes this host
        yield _routed_cause(host, key, legs(protocol, client, End(vip, LOOPBACK), vip).to_ipvs)
    for backend in sorted(way.backends):
        to_ipvs, to_server, back = legs(protocol, client, End(backend, host.device_to(backend.address)), vip)
        yield _cause(host, key, [*to_ipvs, *to_server, *back])


def _routed_cause(host: Station, key: ServiceKey, packets: list[Packet]) -> str:
    """Routing needs no conntrack, so a director may keep its clients out of it."""
    is_untracked = rules.is_untracked(host.tables, replace(packets[0], is_of_any_client=True))
    if is_untracked is False:
        return _cause(host, key, packets)
    if is_untracked is None and not _cause(host, key, packets):
        return ""
    return _cause(host, key, [replace(packet, is_untracked=True) for packet in packets])


def _cause(host: Station, key: ServiceKey, packets: Iterable[Packet]) -> str:
    for drop in host.certain_drops([replace(packet, is_of_any_client=True) for packet in packets]):
        if advice.owner(drop) != "minuteman":  # our own rules are checked where they are written
            traffic = "the replies to connections" if drop.packet.is_reply else "connections"
            return (
                f"the firewall drops {traffic} to {drop.packet.protocol}://{Endpoint(key.address, key.port)}: "
                f"{advice.culprit(drop)}. Type: {advice.remedy(drop, key.address)}"
            )
    return ""
