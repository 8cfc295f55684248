"""What the other settings say against an entry of ``host.ports``. Pure."""

from collections.abc import Iterator

from pyminuteman.config.settings import Configuration
from pyminuteman.host.ports import PortEntry
from pyminuteman.ipvs import ServiceKey
from pyminuteman.vips.model import VIPKey
from pyminuteman.vips.policy import Networks, Policy, forbidden_kind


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


def port_remarks(config: Configuration) -> Iterator[tuple[str, str]]:
    """Warnings with their keys. They are no errors, because one useless port must not keep the daemon from starting."""
    if config.host.drain_ports and not config.host.ports:
        yield "host.drain_ports", "it has no effect without host.ports"
    networks = [text for rule in config.policy.rules for text in rule.vip_networks.texts]
    if config.policy.rules == Policy().rules:  # without rules, a VIP may have any managed address
        networks = list(config.ipvs.networks)
    for place, target in config.host.ports:
        address = PortEntry.parse(place, target).vip.host
        if not isinstance(address, str):
            continue
        if address in config.policy.denied or address not in Networks(*networks):
            what = (
                f"{place} leads to {target}, but no VIP can have that address. If it is a backend's, "
                "give that backend a VIP, and write the VIP here as 'minuteman vips list' does"
            )
            yield "host.ports", what
