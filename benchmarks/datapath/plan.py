"""What is compared: the paths from a client to a server, and the loads that are sent along them."""

from __future__ import annotations

from dataclasses import dataclass

MEGABYTE = 1_000_000


@dataclass(frozen=True)
class Lane:
    title: str
    packet_filter: str | None = None
    """`host.masquerade` of the lane's daemon; None if it has no daemon."""
    second_chance: bool = False
    baseline: str | None = None
    """The lane that differs from this one by the rules of the second chance alone."""


LANES = {
    "direct": Lane("direct"),
    "nft": Lane("VIP, nftables, no second chance", "nft"),
    "nft-retry": Lane("VIP, nftables", "nft", second_chance=True, baseline="nft"),
    "iptables": Lane("VIP, iptables, no second chance", "iptables"),
    "iptables-retry": Lane("VIP, iptables", "iptables", second_chance=True, baseline="iptables"),
    "haproxy": Lane("HAProxy"),
}


@dataclass(frozen=True)
class Load:
    """One batch."""

    title: str
    connections: int
    bytes_each: int
    units: int
    """How many of what the title names there are in a batch."""
    offload: bool = True
    """Whether the server hands over segments of up to 64 KB, as to a network card that cuts them up itself."""


LOADS = {
    "connection": Load("a new connection", connections=200, bytes_each=100, units=200),
    "megabyte": Load("a megabyte in large segments", connections=1, bytes_each=16 * MEGABYTE, units=16),
    "megabyte-mtu": Load(
        "a megabyte in packets of 1,500 bytes", connections=1, bytes_each=2 * MEGABYTE, units=2, offload=False
    ),
}
PORTS = range(1024, 32768)
"""Of a client. Each is used once, so that no connection meets what an earlier one left; HAProxy's own are above."""
MOST_ROUNDS = len(PORTS) // sum(load.connections for load in LOADS.values()) - 1  # one more warms up
