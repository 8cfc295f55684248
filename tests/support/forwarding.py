"""Repeats scenarios with direct routing and with a tunnel. The fixture ``forward`` gives a test the VIP's setting."""

from collections.abc import Iterable

import pytest

from pyminuteman.ipvs import ForwardingMethod
from tests.support.cluster.owned_namespaces import run_command, run_lines

MASQUERADE, ROUTE, TUNNEL = FORWARDS = ("masquerade", "route", "tunnel")

also_routed = pytest.mark.forwards(*FORWARDS)
also_routed_in_ci = pytest.mark.forwards(*FORWARDS, in_ci=ROUTE)
also_with_route = pytest.mark.forwards(MASQUERADE, ROUTE)


def method_of(forward: str) -> ForwardingMethod:
    return ForwardingMethod[forward.upper()]


def prepare_real_server(forward: str, vips: Iterable[str]) -> None:
    """Let the caller's namespace accept the packets of these VIPs, without answering ARP or NDP for them."""
    run_command(["sysctl", "-w", "net.ipv4.conf.all.arp_ignore=1", "net.ipv4.conf.all.arp_announce=2"])
    run_lines(f"address add {vip} dev lo" + (" nodad preferred_lft 0" if ":" in vip else "") for vip in vips)
    if forward == TUNNEL:
        open_tunnels()


def open_tunnels() -> None:
    """Let the caller's namespace unpack IP in IP, in both versions."""
    run_command(["sysctl", "-w", "net.ipv4.conf.all.rp_filter=0", "net.ipv4.conf.tunl0.rp_filter=0"])
    run_lines(["link set tunl0 up", "link add tunnel6 up type ip6tnl external"])
