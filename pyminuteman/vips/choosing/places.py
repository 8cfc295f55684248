"""Where this host reaches a backend. Pure.

An address on a container's bridge means something only on its own host. Hosts with the same Compose file give the same
addresses to different containers. So code that looks for a backend in this host's kernel asks here, and never reads
``Backend.local`` itself.
"""

from collections.abc import Container

from pyminuteman.ipvs.destination import ForwardingMethod
from pyminuteman.vips.model import VIP, Backend, BackendKey


def place_inside(backend: Backend, own_addresses: Container[str]) -> BackendKey | None:
    """The endpoint of a backend's container, if that runs on this host."""
    return backend.local if backend.agent in own_addresses else None


def possible_places(backend: Backend, own_addresses: Container[str]) -> tuple[BackendKey, ...]:
    """The endpoints under which this host's kernel may have a backend, whatever its VIP's settings are or were."""
    inside = place_inside(backend, own_addresses)
    return (backend.key,) if inside is None else (backend.key, inside)


def place_of_backend(vip: VIP, backend: Backend, own_addresses: Container[str]) -> BackendKey:
    """The endpoint at which this host reaches a backend."""
    if backend.local is None:
        return backend.key
    if vip.settings.forward is not ForwardingMethod.MASQUERADE:  # only masquerading can change the port
        return backend.key
    if backend.local.family != backend.key.family:
        return backend.key
    if vip.settings.more_ports and backend.local.port != backend.port:  # no port of such a VIP can change
        return backend.key
    return place_inside(backend, own_addresses) or backend.key
