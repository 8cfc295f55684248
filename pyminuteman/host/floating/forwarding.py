"""Whether this host forwards the replies to outside clients (Documentation/networking/ip-sysctl.rst). Calls block."""

from collections.abc import Iterable
from typing import Final

from pyminuteman.host.floating.arp import sysctl_of
from pyminuteman.host.sysctls import how_to_set, read_sysctl

PORTS_HANG: Final = (
    "outside clients of host.ports hang unless the backend is a program of this host, although a test here works"
)
MAKES_A_ROUTER: Final = "Forwarding makes this host a router, so limit it in the firewall"


def why_not_forwarding(address: str, devices: Iterable[str] = ()) -> str:
    """Why this host cannot pass the replies of other hosts' backends on to clients, with the fix; empty if it can.

    ``devices`` lead to the backends. In IPv4, the device on which a packet arrives decides (IN_DEV_FORWARD in
    net/ipv4/route.c).
    """
    if ":" in address:
        name = "net.ipv6.conf.all.forwarding"
        # 'doctor --fix' also keeps the routes from router advertisements, which IPv6 forwarding would remove.
        return f"{name} is 0. Type: minuteman doctor --fix --forward" if read_sysctl(name) == "0" else ""
    for name in ("net.ipv4.ip_forward", *(sysctl_of(device, "forwarding") for device in devices)):
        if read_sysctl(name) == "0":
            return f"{name} is 0. Type: {how_to_set({name: '1'})}"
    return ""
