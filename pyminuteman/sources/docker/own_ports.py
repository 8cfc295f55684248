"""IPVS services that stand in for published ports while the engine restarts. Pure.

dockerd leaves its packet filter rules in place when it exits. On startup it flushes its chains and republishes the ports one by
one, before it serves its API (moby, daemon/libnetwork); meanwhile the host refuses connections to them. IPVS catches only
those, because its LOCAL_IN hook runs after destination NAT (ip_vs_ops in net/netfilter/ipvs/ip_vs_core.c).
"""

from collections.abc import Iterable

from pyminuteman.vips.model import VIP, Backend, VIPKey


def own_ports(vips: Iterable[VIP]) -> tuple[VIP, ...]:
    """Return one VIP for each published port among these VIPs' backends, with its container as the only backend."""
    targets: dict[VIPKey, Backend] = {}
    for vip in vips:
        for backend in vip.backends:
            if backend.local is not None and backend.weight:
                targets[VIPKey(vip.key.protocol, backend.address, backend.port)] = Backend(
                    backend.local.address, backend.local.port
                )
    return tuple(VIP(key, (targets[key],)) for key in sorted(targets, key=lambda key: key.sort_key))
