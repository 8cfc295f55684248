"""Takes the flag ``ops`` off a service where this host's masquerading would lose datagrams with it. Pure.

With that flag, IPVS keeps no connection for a datagram, but all datagrams of a socket still share one conntrack entry.
The scheduler stays as it is, because the kernel refuses datagrams while it changes one.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import NamedTuple

from pyminuteman.addresses import IPV4
from pyminuteman.ipvs.destination import Destination, ForwardingMethod
from pyminuteman.ipvs.service import Service, ServiceFlags
from pyminuteman.vips.model import VIP, BackendKey
from pyminuteman.vips.resolution import Resolution


class Masquerading(NamedTuple):
    """How a host masquerades. It is asked only about VIPs that have ``ops``, and by default it does not masquerade."""

    tool: Callable[[], str | None] = lambda: None
    """Returns ``nft`` or ``iptables``."""
    device_towards: Callable[[str], int | None] = lambda _address: None
    """Returns the index of the device that leads to an address, if there is a route."""


def without_lossy_ops(resolution: Resolution, host: Masquerading, own_addresses: frozenset[str]) -> Resolution:
    """The resolution as this host can serve it."""
    vip = resolution.vip
    if not vip.settings.flags & ServiceFlags.ONE_PACKET:
        return resolution
    if vip.settings.forward is not ForwardingMethod.MASQUERADE:
        return resolution
    services, why = [], ""
    for service, rows in resolution.services:
        flags = service.flags
        if loss := _loss(vip, service, rows, host, own_addresses):
            flags &= ~ServiceFlags.ONE_PACKET
            why = f"{vip.key}: this host leaves out the flag ops, so each socket keeps to one backend. {loss}"
        services.append((replace(service, flags=flags), rows))
    return replace(resolution, services=tuple(services), why_without_ops=why)


def _loss(vip: VIP, service: Service, rows: Sequence[Destination], host: Masquerading, own_addresses: frozenset[str]) -> str:
    """Why the flag would lose datagrams, and the remedy. Empty if it would not."""
    in_use = [BackendKey(row.address, row.port) for row in rows if row.weight]
    tool = host.tool()
    if tool == "nft":
        return _loss_between_devices(in_use, host)
    if tool != "iptables":
        return ""
    if service.key.family != IPV4:
        return ""  # IPv6 accepts a packet whose source is the receiver's own address
    return _loss_at_a_node(vip, frozenset(in_use), own_addresses)


def _loss_between_devices(in_use: Sequence[BackendKey], host: Masquerading) -> str:
    """The kernel drops a masqueraded datagram that leaves by another device than the one before it (nf_nat_oif_changed)."""
    by_device = {host.device_towards(address): address for address in sorted({backend.address for backend in in_use})}
    if len(by_device) <= 1:
        return ""
    one, other, *_ = by_device.values()
    return (
        f"nftables would drop datagrams, because different network devices lead to {one} and {other}. "
        "Remove the flag, and send from several sockets"
    )


def _loss_at_a_node(vip: VIP, in_use: frozenset[BackendKey], own_addresses: frozenset[str]) -> str:
    """The match ``ipvs`` finds no connection, so a local sender's source stays the VIP, which every node has as its own.

    This asks the claim and not the membership, because a host keeps its VIPs while its daemon is stopped.
    """
    for backend in vip.backends:
        if not backend.agent:
            continue
        if backend.agent in own_addresses:
            continue
        if backend.key in in_use:
            return (
                f"iptables cannot masquerade such datagrams, and a node at {backend.agent} would drop them. "
                "Use nftables (host.masquerade), or remove the flag"
            )
    return ""
