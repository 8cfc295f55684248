"""Makes the services of a resolution lead to exactly their VIP's ports (:mod:`pyminuteman.vips.ports`). Pure."""

from collections.abc import Container
from dataclasses import replace
from typing import Final

from pyminuteman.ipvs.service import Protocol, Service, ServiceFlags
from pyminuteman.vips.choosing.places import place_of_backend
from pyminuteman.vips.ports import FTP_PORT, Together, is_sticky_ftp, persistence_of
from pyminuteman.vips.resolution import Reason, Resolution

_KEEPS_SESSIONS: Final = frozenset(
    {Reason.DRAINED, Reason.OPERATOR, Reason.SOURCE, Reason.HALTED, Reason.BACKUP, Reason.REPLACED, Reason.FAR}
)
"""Nothing speaks against the server itself."""


def with_own_ports(resolution: Resolution, own_addresses: Container[str]) -> Resolution:
    """The resolution with its ``twins``. A host port leads only to the VIP's first port, and has none."""
    vip = resolution.vip
    if vip.settings.persistence is None and not vip.settings.more_ports:
        return resolution
    out = {exclusion.backend for exclusion in resolution.exclusions if exclusion.reason not in _KEEPS_SESSIONS}
    failing = frozenset(place_of_backend(vip, backend, own_addresses).address for backend in vip.backends if backend.key in out)
    persistence = persistence_of(vip)
    twins = {key: Together(key, vip.ports, persistence, failing) for key in resolution.own_keys if vip.settings.more_ports}

    def amended(service: Service) -> Service:
        key = service.key
        if key in twins:
            return replace(service, persistence=None if (key.protocol, key.port) == (Protocol.TCP, FTP_PORT) else persistence)
        return _by_hash(service) if is_sticky_ftp(key, vip.settings) else service

    services = tuple((amended(service), rows) for service, rows in resolution.services)
    return replace(resolution, services=services, twins=tuple(twins.values()))


def _by_hash(service: Service) -> Service:
    """A service that keeps a client on one server without persistence."""
    if service.scheduler == "fo":
        return replace(service, persistence=None)
    # The kernels of Raspberry Pi OS have no mh.
    return Service(service.key, "mh" if service.scheduler == "mh" else "sh", ServiceFlags.SH_FALLBACK)
