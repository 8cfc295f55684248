"""Finds the backends that a drain or a weight stands for, and the VIPs that a text may mean. Pure."""

from pyminuteman._util.strings import parse_digits
from pyminuteman.addresses import PORT_MAX, is_host_name
from pyminuteman.controller.status.index import in_order
from pyminuteman.controller.status.snapshot import Observation
from pyminuteman.vips.choosing.containers import BoundKey, as_given, covers
from pyminuteman.vips.model import Backend, BackendKey, ContainerKey, VIPKey
from pyminuteman.vips.resolution import BackendTarget, Resolution


def keys_of(observation: Observation, called: BackendKey) -> set[BackendKey]:
    """The addresses and ports that an address, a host name, a container or the order for containers stands for."""
    if isinstance(called, BoundKey):
        return {as_given(called), *called.fixed_ports}.union(
            *(keys_of(observation, container) for container in called.containers)
        )
    if isinstance(called, ContainerKey) or is_host_name(called.address):
        return observation.index.backends.keys_of(observation.desired.resolutions, called)
    return {called}


def places_of(observation: Observation, target: BackendTarget) -> list[tuple[Resolution, Backend]]:
    """A backend behind each of the VIPs that are meant. A host name means the backends at all of its addresses."""
    only, called = target
    resolutions, keys = observation.desired.resolutions, keys_of(observation, called)
    vips = observation.index.backends.vips_with(resolutions, keys)
    if only is not None:
        vips &= {only}
    addresses = {key.address for key in keys}  # comparing these is far quicker than comparing keys
    places = []
    for vip in in_order(vips):
        resolution = resolutions[vip]
        near = [backend for backend in resolution.vip.backends if backend.address in addresses]
        places += [(resolution, backend) for backend in near if covers(called, keys, backend)]
    return places


def vips_called(observation: Observation, text: str) -> set[VIPKey]:
    """The VIPs with this key, address, name or label. The protocol and the port may be left out."""
    scheme, separator, place = text.partition("://")
    found = _vips_at(observation, text)  # a label may look like anything
    if separator:
        found |= {key for key in _vips_at(observation, place) if key.protocol.name.lower() == scheme}
    return found


def _vips_at(observation: Observation, place: str) -> set[VIPKey]:
    before, _, digits = place.rpartition(":")
    readings: list[tuple[str, int | None]] = [(place, None)]
    if port := parse_digits(digits, PORT_MAX):
        readings.append((before, port))
    resolutions, zone = observation.desired.resolutions, observation.full_name("")
    found: set[VIPKey] = set()
    for host, port in readings:
        for spelling in {host, host.strip("[]"), host.removesuffix(zone)}:
            found.update(observation.index.vips.at(resolutions, spelling, port))
    return found
