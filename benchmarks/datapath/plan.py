"""What is compared: the paths from a client to a server, and the loads that are sent along them."""

from dataclasses import dataclass
from typing import Literal

MEGABYTE = 1_000_000
SERVER_PORT = 8000
MANY_VIPS = tuple(f"11.0.{number // 250}.{number % 250 + 1}" for number in range(1000))
VIP = MANY_VIPS[0]
"""The one that is measured."""


@dataclass(frozen=True)
class Lane:
    title: str
    packet_filter: str | None = None
    """`host.masquerade` of the lane's daemon; None if it has no daemon."""
    second_chance: bool = False
    vips: tuple[str, ...] = (VIP,)
    has_udp: bool = True
    has_ranges: bool = False
    """Whether each VIP has 10,000 further ports."""


LANES = {
    "direct": Lane("direct"),
    "dnat": Lane("nftables DNAT"),
    "ipvs": Lane("plain IPVS"),
    "haproxy": Lane("HAProxy", has_udp=False),
    "nft-retry": Lane("pyminuteman", "nft", second_chance=True),
    "nft": Lane("pyminuteman, no second chance", "nft"),
    "nft-many": Lane("pyminuteman, 1,000 VIPs", "nft", second_chance=True, vips=MANY_VIPS),
    "nft-range": Lane("pyminuteman, more_ports", "nft", second_chance=True, has_ranges=True),
    "nft-ranges": Lane(
        "pyminuteman, 100 VIPs with more_ports", "nft", second_chance=True, vips=MANY_VIPS[:100], has_ranges=True
    ),
    "iptables-retry": Lane("pyminuteman, iptables", "iptables", second_chance=True),
    "iptables": Lane("pyminuteman, iptables, no second chance", "iptables"),
}
DEFAULTS = "nft-retry"
"""The lane that users get."""


@dataclass(frozen=True)
class Load:
    """One batch."""

    title: str
    mode: Literal["new", "kept", "udp"]
    """See traffic.c."""
    requests: int
    client: Literal["host", "container", "server"] = "host"
    target: Literal["vip", "server", "host", "loopback"] = "vip"
    bytes_each: int = 100
    offload: bool = True
    """Whether the server hands over segments of up to 64 KB, as to a network card that cuts them up itself."""
    per_second: int = 0
    """0 sends each request as soon as the last one is answered."""

    @property
    def units(self) -> int:
        """A figure is for one request, or for one megabyte of a large answer."""
        return self.requests * max(1, self.bytes_each // MEGABYTE)

    @property
    def ports(self) -> int:
        return 1 if self.mode == "kept" else self.requests

    def suits(self, lane: Lane) -> bool:
        return lane.has_udp or self.mode != "udp"


LOADS = {
    "request": Load("a request on an open connection", "kept", 100),
    "connection": Load("a new connection", "new", 200),
    "udp": Load("a UDP query", "udp", 100),
    "container": Load("a new connection from a container", "new", 200, client="container"),
    "megabyte": Load("a megabyte in large segments", "new", 1, bytes_each=16 * MEGABYTE),
    "megabyte-mtu": Load("a megabyte in packets of 1,500 bytes", "new", 1, bytes_each=2 * MEGABYTE, offload=False),
    "outbound": Load("an unrelated connection from the host", "new", 50, target="server"),
    "inbound": Load("an unrelated connection to the host", "new", 50, client="server", target="host"),
    "outbound-request": Load("an unrelated request on an open connection", "kept", 100, target="server"),
    "loopback-request": Load("an unrelated request over loopback", "kept", 100, target="loopback"),
}
FLOATING_LOADS = {
    "kept": "from outside, whose server on another node sees the client",
    "masqueraded": "from outside, which is masqueraded to the same server",
    "other": "from the holder, through another VIP",
    "unrelated": "from the holder, without a VIP",
}
"""New connections on two nodes that share a floating address."""
PORTS = range(SERVER_PORT + 1, 32768)
"""Of a lane's clients. Each is used once, so that no connection meets what an earlier one left; HAProxy's own are above."""
ROUNDS = 5  # the lower quartile is right if two of them are undisturbed
MOST_ROUNDS = len(PORTS) // sum(load.ports for load in LOADS.values())

RATES = (0, 10, 200, 1000)
"""New connections a second, at which the daemon's own cost is measured."""
WINDOW_SECONDS = 2  # the default interval of checks, so that each window has equally many
WINDOWS = 5  # a reading of the connection table can spoil two
