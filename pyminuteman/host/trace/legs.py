"""The hooks that the first packet of a connection and its reply pass in one network namespace.

IPVS takes a packet from outside at the end of ``input``, and a local one early in ``output``, before the filter. It sends both
through ``output`` again, now addressed to the backend. A reply keeps the backend's address until it has passed the filter of
``forward`` or ``input`` (ip_vs_ops in net/netfilter/ipvs/ip_vs_core.c, and ip_vs_nat_send_or_cont in ip_vs_xmit.c).
"""

from dataclasses import replace
from typing import Final, NamedTuple

from pyminuteman.addresses import Endpoint
from pyminuteman.host.trace.rules import Packet

_IPVS_INPUT, _IPVS_OUTPUT = 98, -98
LOOPBACK: Final = "lo"


class End(NamedTuple):
    """One end of a connection, and the device that leads to it: ``lo`` if it is in this namespace."""

    place: Endpoint
    device: str


class Legs(NamedTuple):
    """The packets at each hook: on the way to IPVS, on the way to the server, and on the way back."""

    to_ipvs: list[Packet]
    to_server: list[Packet]
    back: list[Packet]


def legs(protocol: str, client: End, server: End, vip: Endpoint | None = None) -> Legs:
    """The way of a connection that this namespace balances at ``vip``, or that goes straight to the server."""
    local = frozenset(end.place.address for end in (client, server) if end.device == LOOPBACK)
    request = Packet(protocol, client.place, server.place, vip or server.place, local=local | {vip.address} if vip else local)
    reply = replace(request, source=server.place, destination=client.place, is_reply=True)
    if vip is None:
        return Legs([], _hooks(request, client.device, server.device), _hooks(reply, server.device, client.device))
    first = _hooks(replace(request, destination=vip), client.device, LOOPBACK)
    if client.device == LOOPBACK:
        to_ipvs = [replace(first[0], before=_IPVS_OUTPUT)]
    else:
        to_ipvs = [first[0], replace(first[1], before=_IPVS_INPUT)]
    if server.device != LOOPBACK:
        return Legs(to_ipvs, _hooks(request, LOOPBACK, server.device), _hooks(reply, server.device, client.device))
    to_server = _hooks(request, LOOPBACK, LOOPBACK) if client.device == LOOPBACK else []
    return Legs(to_ipvs, to_server, _hooks(replace(reply, source=vip), LOOPBACK, client.device))


def _hooks(packet: Packet, device_in: str, device_out: str) -> list[Packet]:
    arriving, leaving = replace(packet, device_in=device_in), replace(packet, device_out=device_out)
    if device_in == LOOPBACK:
        sent = [replace(leaving, hook="output"), replace(leaving, hook="postrouting")]
        return sent + [replace(arriving, hook=hook) for hook in ("prerouting", "input") if device_out == LOOPBACK]
    if device_out == LOOPBACK:
        return [replace(arriving, hook="prerouting"), replace(arriving, hook="input")]
    forwarded = replace(arriving, hook="forward", device_out=device_out)
    return [replace(arriving, hook="prerouting"), forwarded, replace(leaving, hook="postrouting")]
