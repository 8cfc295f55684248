"""Says which services of a resolution need a twin (:mod:`pyminuteman.ipvs.port_groups`). Pure."""

from collections.abc import Container
from dataclasses import replace
from typing import Final

from pyminuteman.ipvs.service import Protocol
from pyminuteman.vips.choosing.places import place_of_backend
from pyminuteman.vips.ports import FTP_PORT, Together, is_sticky_ftp, persistence_of
from pyminuteman.vips.resolution import Reason, Resolution

_KEEPS_SESSIONS: Final = frozenset(
    {Reason.DRAINED, Reason.OPERATOR, Reason.SOURCE, Reason.HALTED, Reason.BACKUP, Reason.REPLACED, Reason.FAR}
)
"""Nothing speaks against the server itself."""


def with_twins(resolution: Resolution, own_addresses: Container[str]) -> Resolution:
    """The resolution with its ``twins``. A host port leads only to the VIP's first port."""
    vip = resolution.vip
    if vip.settings.persistence is None and not vip.settings.more_ports:
        return resolution
    out = {exclusion.backend for exclusion in resolution.exclusions if exclusion.reason not in _KEEPS_SESSIONS}
    failing = frozenset(place_of_backend(vip, backend, own_addresses).address for backend in vip.backends if backend.key in out)
    services, twins, persistence = [], [], persistence_of(vip)
    for service, rows in resolution.services:
        key, own = service.key, persistence
        if vip.settings.more_ports and key not in resolution.host_ports:
            twins.append(Together(key, vip.ports, persistence, failing))
        elif is_sticky_ftp(key, vip.settings):
            twins.append(Together(key, ((key.port, key.port),), persistence, frozenset(row.address for row in rows)))
        if (key.protocol, key.port) == (Protocol.TCP, FTP_PORT) and (
            vip.settings.more_ports or is_sticky_ftp(key, vip.settings)
        ):
            own = None
        services.append((replace(service, persistence=own), rows))
    return replace(resolution, services=tuple(services), twins=tuple(twins))
