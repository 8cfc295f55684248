"""The capabilities that a daemon keeps when it gives up root."""

from __future__ import annotations

from pyminuteman._system.capabilities import Capability
from pyminuteman.config.settings import Configuration
from pyminuteman.daemon.privileges import needed
from pyminuteman.host.doctor.rights import first_free_port
from pyminuteman.host.filter.firewall import takes_raw_sockets


def rights_of(config: Configuration) -> frozenset[Capability]:
    """The capabilities that a configuration needs."""
    host, places = config.host.wanted, (config.node.bind, config.api.tcp, config.names.dns_bind)
    return needed(
        namespaces=config.namespaces.directory is not None,
        low_ports=any(place is not None and 0 < place.port < first_free_port() for place in places),
        legacy_iptables=host.masquerade != "none" and takes_raw_sockets(host.masquerade),
        floating=bool(host.floating),
    )
