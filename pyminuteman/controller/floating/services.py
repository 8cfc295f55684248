"""What the desired state says of the services at floating addresses. Pure."""

from collections.abc import Collection
from typing import Final, NamedTuple

from pyminuteman.addresses import Endpoint
from pyminuteman.ipvs import ForwardingMethod, ServiceKey
from pyminuteman.vips.model import VIPKey
from pyminuteman.vips.resolution import Resolution
from pyminuteman.vips.table.desired import DesiredState

_BACKENDS_MAX: Final = 4


class FloatingService(NamedTuple):
    """A service at a floating address.

    Attributes:
        has_working_backend: Weights do not tell that, because a service whose backends all fail keeps using them.
        backends: Some of the backends whose replies pass this host, in use or not.
        routed_backends: Some of the backends whose replies bypass this host. Those in use come first.
    """

    has_working_backend: bool
    backends: frozenset[Endpoint]
    routed_backends: tuple[Endpoint, ...] = ()


def services_at(addresses: Collection[str], state: DesiredState) -> dict[ServiceKey, FloatingService]:
    """The desired services at these addresses."""
    found = {}
    for key, resolution in state.resolutions.items():
        if key.host not in addresses:
            continue
        for service, rows in resolution.services:
            if service.key in resolution.host_ports:  # that copy of the service is at the host's own address
                continue
            is_in_use = any(row.weight for row in rows)
            masqueraded = sorted(Endpoint(row.address, row.port) for row in rows if row.forward is ForwardingMethod.MASQUERADE)
            found[service.key] = FloatingService(
                has_working_backend=is_in_use and not resolution.failed_open,
                backends=frozenset(masqueraded[:_BACKENDS_MAX]),
                routed_backends=_routed_backends(service.key, resolution),
            )
    return found


def _routed_backends(key: ServiceKey, resolution: Resolution) -> tuple[Endpoint, ...]:
    if resolution.vip.settings.forward is ForwardingMethod.MASQUERADE:
        return ()
    out = {exclusion.backend for exclusion in resolution.exclusions}
    backends = [backend.key for backend in resolution.vip.backends if backend.family == key.family]
    backends.sort(key=out.__contains__)
    return tuple(Endpoint(backend.address, backend.port) for backend in backends[:_BACKENDS_MAX])


def name_of(key: ServiceKey) -> str:
    """The service's VIP, as the command line takes it."""
    assert key.protocol is not None  # a floating address has no firewall mark
    return str(VIPKey(key.protocol, key.address, key.port))
