"""The entries of ``host.ports``. Pure."""

from __future__ import annotations

from typing import NamedTuple, Self

from pyminuteman._util.strings import parse_digits
from pyminuteman.addresses import PORT_MAX, parse_endpoint
from pyminuteman.ipvs import Protocol
from pyminuteman.vips.model import VIPKey


class PortEntry(NamedTuple):
    """A port of this host, and the VIP that it leads to. An empty ``address`` stands for the node's own."""

    address: str
    port: int
    vip: VIPKey

    @classmethod
    def parse(cls, place: str, target: str) -> Self:
        """Read a key of the table, and its value. Raises ValueError."""
        if place.startswith(("*", ":")) and place.count(":") <= 1:
            raise ValueError("a port cannot be opened at all addresses. Name one, or write only the port for the node's own")
        address, port = parse_endpoint(place) if ":" in place else ("", parse_digits(place, PORT_MAX))
        if not port:
            raise ValueError(f'expected one port from 1 to {PORT_MAX}, as in "80", "10.0.0.1:80" or "[fd00::1]:80"')
        vip = VIPKey.parse(target)
        if vip.protocol is Protocol.SCTP:
            raise ValueError("a port can lead only to a VIP of TCP or UDP")
        return cls(address, port, vip)
