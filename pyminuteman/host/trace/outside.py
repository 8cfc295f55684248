"""Reads the host's firewall, and follows imagined connections from the LAN to floating addresses through it. Calls block."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from ipaddress import ip_address
from typing import Final, NamedTuple

from pyminuteman.addresses import Endpoint
from pyminuteman.host.trace import advice, kernel
from pyminuteman.host.trace.legs import LOOPBACK, End, legs
from pyminuteman.host.trace.rules import Packet
from pyminuteman.host.trace.station import Station
from pyminuteman.ipvs import ServiceKey

_CLIENT: Final = {4: Endpoint("198.51.100.254", 49152), 6: Endpoint("2001:db8:ffff::1", 49152)}
"""Addresses for documentation (RFC 5737 and 3849)."""


class Way(NamedTuple):
    """The device by which clients reach a service, and some of the service's backends."""

    device: str
    backends: frozenset[Endpoint]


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
        causes = [_cause(stations[version], key, way.device, backend) for backend in sorted(way.backends)]
        if cause := next(filter(None, causes), ""):
            blocked[key] = cause
    return blocked


def devices_to_backends(ways: Iterable[Way]) -> list[str]:
    """The devices on which the replies of IPv4 backends on other hosts arrive."""
    addresses = {backend.address for way in ways for backend in way.backends if ":" not in backend.address}
    routes = filter(None, map(kernel.route_to, addresses))
    return sorted({route.device for route in routes} - {LOOPBACK})


def _cause(host: Station, key: ServiceKey, device: str, backend: Endpoint) -> str:
    assert key.protocol is not None  # a floating address has no firewall mark
    client, server = End(_CLIENT[host.version], device), End(backend, host.device_to(backend.address))
    protocol, vip = key.protocol.name.lower(), Endpoint(key.address, key.port)
    ways: Iterable[list[Packet]] = legs(protocol, client, server, vip)
    packets = [replace(packet, is_of_any_client=True) for way in ways for packet in way]
    for drop in host.certain_drops(packets):
        if advice.owner(drop) != "minuteman":  # our own rules are checked where they are written
            traffic = "the replies to connections" if drop.packet.is_reply else "connections"
            return (
                f"the firewall drops {traffic} to {protocol}://{vip}: {advice.culprit(drop)}. "
                f"Type: {advice.remedy(drop, key.address)}"
            )
    return ""
