"""What the other settings say against an entry of ``host.ports``. Pure."""

from __future__ import annotations

from pyminuteman.config.settings import Configuration
from pyminuteman.ipvs import ServiceKey
from pyminuteman.vips.model import VIPKey
from pyminuteman.vips.policy import forbidden_kind


def why_refused(config: Configuration, address: str, port: int, vip: VIPKey) -> str:
    """Why this port may not lead to the VIP; empty if it may. ``address`` is empty while the node's own is not known."""
    listeners = (config.node.bind, config.node.advertise, config.api.tcp)
    if port in config.policy.guarded_ports.union(at.port for at in listeners if at is not None):
        return f"port {port} is the daemon's own, or is in policy.guarded_ports. Choose another port"
    if not address:
        return ""
    if kind := forbidden_kind(address):
        return f"{address} is {kind}. Write the address at which clients reach this host before the port"
    if isinstance(vip.host, str) and (":" in vip.host) != (":" in address):
        return f"{address} is of another address family than {vip}. Write an address of the VIP's family"
    if ServiceKey(vip.protocol, address, port) in config.ipvs.services:
        return f"{address} is managed as an address for VIPs. If it is the host's own, add it to ipvs.exclude"
    return ""
