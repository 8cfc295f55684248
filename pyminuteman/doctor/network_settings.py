"""Checks network settings that other software depends on too: they are reported, never changed."""

import sys
from collections.abc import Collection, Iterable
from ipaddress import IPv4Network, ip_network
from typing import Final

from pyminuteman.host.findings import Finding, Severity
from pyminuteman.host.interfaces.links import Links
from pyminuteman.host.netns.namespaces import in_namespace
from pyminuteman.host.sysctls import REUSE_FIXED, kernel_version, read_of_devices, read_sysctl

MTU_LEAST: Final = 1280
"""The IPv6 minimum (RFC 8200, section 5); it also fits gossip's 1,200-byte datagrams with headers."""
_SHOWN: Final = 3
_MASK: Final = 7
"""The netmask's column in /proc/net/route."""
_NO_GATEWAY: Final = "00000000"
_WHY_BRIDGE: Final = (
    "when this is on, traffic between containers on one bridge also passes through iptables. A connection to a VIP "
    "within one bridge is then translated once in each direction, and may break. Kubernetes and Docker's isolation "
    "need it to be 1"
)
_WHY_REVERSE: Final = (
    "with direct routing or a tunnel, a packet for a VIP may arrive on a different interface than its reply leaves by. "
    "A strict filter (1) drops such a packet silently. Masquerading is not affected"
)
_WHY_REUSE: Final = (
    "before Linux 5.9, both values of conn_reuse_mode cause trouble for a client that reuses a port. With 1 it waits "
    "for a second, and with 0 it stays with a backend that is drained or gone"
)
_ESTIMATION: Final = "net.ipv4.vs.run_estimation"
_WHY_COUNTERS: Final = "with 0 the kernel does not update its totals, so statistics and rates do not change"
_WHY_ARP: Final = (
    "every host has the VIP addresses, so every host answers ARP for them (see arp_ignore in ip-sysctl.rst). A client "
    "in the hosts' network reaches any one of them, and may switch to another when its neighbour entry is renewed"
)
_WHY_MTU: Final = "with an MTU below 1,280 bytes, IPv6 does not work and the largest gossip datagrams do not get through"


def check_bridge() -> Finding:
    """Check ``bridge-nf-call-iptables``."""
    identity = "network.bridge"
    value = read_sysctl("net.bridge.bridge-nf-call-iptables")
    if value in {None, "0"}:
        what = "bridged packets do not go through iptables" if value else "there is no bridge filter"
        return Finding(identity, Severity.OK, what, _WHY_BRIDGE)
    what = "bridged packets go through iptables (net.bridge.bridge-nf-call-iptables is 1)"
    fix = (
        "containers that the daemon finds by their labels need nothing. If another container cannot reach its own VIP, "
        "set hairpin mode on its bridge port: bridge link set dev PORT hairpin on"
    )
    return Finding(identity, Severity.INFO, what, _WHY_BRIDGE, fix)


def check_reverse_path(*, routed: bool, netns: str | None = None) -> Finding:
    """Check ``rp_filter``. ``routed`` is whether any VIP is forwarded by route or tunnel."""
    everywhere = "net.ipv4.conf.all.rp_filter"
    values = read_of_devices("net.ipv4.conf", "rp_filter", netns)
    # The kernel uses the maximum of "all" and the device's own value (ip-sysctl.rst).
    strict = [everywhere] if values.get(everywhere) == "1" else []
    if values.get(everywhere) == "0":
        strict = [name for name, value in values.items() if value == "1" and ".default." not in name]
    if strict:
        severity = Severity.WARNING if routed else Severity.INFO
        what = f"the reverse path filter is strict ({', '.join(strict[:_SHOWN])} is 1)"
        return Finding("network.rp_filter", severity, what, _WHY_REVERSE, f"sysctl -w {everywhere}=2")
    what = f"the reverse path filter is not strict ({values.get(everywhere)})"
    return Finding("network.rp_filter", Severity.OK, what, _WHY_REVERSE)


def check_connection_reuse(netns: str | None = None) -> Finding | None:
    """Warn about ``conn_reuse_mode`` before Linux 5.9; None on newer kernels, where set-up handles it."""
    if kernel_version() >= REUSE_FIXED:
        return None
    value = read_sysctl("net.ipv4.vs.conn_reuse_mode", netns)
    fix = "upgrade to Linux 5.9 or later. Until then, set it to 0 if clients open many connections, and allow drains more time"
    return Finding(
        "network.conn_reuse_mode",
        Severity.WARNING,
        f"net.ipv4.vs.conn_reuse_mode is {value}, on an old kernel",
        _WHY_REUSE,
        fix,
    )


def check_counters(netns: str | None = None) -> Finding | None:
    """Check ``run_estimation``, which sums the counters (ip_vs_est.c); None on kernels that always do."""
    value = read_sysctl(_ESTIMATION, netns)
    if value is None:
        return None
    severity = Severity.OK if value != "0" else Severity.WARNING
    fix = "" if severity is Severity.OK else f"sysctl -w {_ESTIMATION}=1"
    return Finding("network.counters", severity, f"{_ESTIMATION} is {value}", _WHY_COUNTERS, fix)


def check_uplink_mtu(netns: str | None = None) -> Iterable[Finding]:
    """Check the MTU of the devices that have a default route."""
    names = sorted(_uplinks(netns))
    if not names:
        yield Finding("network.mtu", Severity.INFO, "there is no default route", _WHY_MTU)
        return
    with Links(netns) as links:
        for name in names:
            link = links.get(name)
            if link is None:
                continue
            severity = Severity.OK if link.mtu >= MTU_LEAST else Severity.ERROR
            fix = (
                "" if severity is Severity.OK else f"ip link set {name} mtu 1500, or the largest MTU that the network supports"
            )
            yield Finding("network.mtu", severity, f"{name} has an MTU of {link.mtu} bytes", _WHY_MTU, fix)


def check_vip_networks(managed: Iterable[str], netns: str | None = None, *, floating: Collection[str] = ()) -> Finding:
    """Warn if a VIP range overlaps a network that this host is directly attached to. Floating addresses belong there."""
    identity = "network.arp"
    wanted = [network for text in managed if isinstance(network := ip_network(text), IPv4Network)]
    wanted = [network for network in wanted if not all(str(address) in floating for address in network)]
    for device, network, gateway in _routes(netns):
        if gateway == _NO_GATEWAY and network.prefixlen and any(map(network.overlaps, wanted)):
            what = f"VIPs may be in {network}, the network of {device}"
            fix = (
                "choose VIP addresses from a range outside the hosts' networks, and route that range to the hosts. For clients "
                "in this network, list single addresses in host.floating instead, so that only one node answers for each"
            )
            return Finding(identity, Severity.WARNING, what, _WHY_ARP, fix)
    return Finding(identity, Severity.OK, "the VIP networks do not overlap this host's networks", _WHY_ARP)


def _uplinks(netns: str | None) -> set[str]:
    return {device for device, network, _ in _routes(netns) if not network.prefixlen}


def _routes(netns: str | None) -> list[tuple[str, IPv4Network, str]]:
    """The main routing table: device, destination, and gateway in the kernel's notation."""

    def read() -> list[list[str]]:
        try:
            with open("/proc/thread-self/net/route", encoding="ascii", errors="replace") as lines:  # noqa: PTH123 - a file of the kernel
                return [line.split("\t") for line in lines][1:]  # a name may have what Python takes for a space
        except OSError:
            return []

    rows = [row for row in in_namespace(netns, read) if len(row) > _MASK]
    return [(row[0], IPv4Network((_number(row[1]), _number(row[_MASK]).bit_count())), row[2]) for row in rows]


def _number(text: str) -> int:
    """Parse an address of /proc/net/route: network-order bytes printed as a native word (fib_route_seq_show, fib_trie.c)."""
    return int.from_bytes(int(text, 16).to_bytes(4, sys.byteorder), "big")
