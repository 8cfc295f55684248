"""The capabilities that a daemon keeps when it gives up root."""

from pyminuteman._system.capabilities import Capability, Privileges
from pyminuteman.config.settings import Configuration
from pyminuteman.daemon.privileges import needed
from pyminuteman.doctor.rights import first_free_port
from pyminuteman.host.filter.firewall import takes_raw_sockets


def rights_of(config: Configuration) -> frozenset[Capability]:
    """The capabilities that a configuration needs, and the rights to low ports and leases if the process has them."""
    host, places = config.host.wanted, (config.node.bind, config.api.tcp, config.names.dns_bind)
    listens_low = any(place is not None and 0 < place.port < first_free_port() for place in places)
    # A VIP on a low port may come at any time, and its resets need this right. All else works, so it is not demanded.
    may_bind_low = Privileges.now().may(Capability.NET_BIND_SERVICE)
    # With this one, the kernel says whether another user's file of VIPs is being written. Without it, inotify mostly does.
    leases = {Capability.LEASE} if Privileges.now().may(Capability.LEASE) else set()
    required = needed(
        namespaces=config.namespaces.directory is not None,
        low_ports=listens_low or may_bind_low,
        legacy_iptables=host.masquerade != "none" and takes_raw_sockets(host.masquerade),
        floating=bool(host.floating),
    )
    return required | leases
