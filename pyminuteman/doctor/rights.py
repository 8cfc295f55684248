"""Checks the capabilities of this process."""

from collections.abc import Iterable
from pathlib import Path
from typing import Final

from pyminuteman._system.capabilities import Capability, Privileges
from pyminuteman.host.findings import Finding, Severity

_WHY_ADMIN: Final = (
    "CAP_NET_ADMIN is needed to change IPVS, addresses, routes, the packet filter and net.* settings. Without it, IPVS "
    "cannot even be read"
)
_WHY_RAW: Final = "iptables-legacy opens a raw socket, which needs CAP_NET_RAW; nft does not"
_WHY_FLOATING: Final = (
    "floating addresses need CAP_NET_RAW to send ARP and NDP. This checks only doctor's own process. "
    "The service gets the right from minuteman.service.d/floating.conf, and `minuteman status` says if the daemon lacks it"
)
_WHY_BIND: Final = "listening on a low port such as 53 needs CAP_NET_BIND_SERVICE (see net.ipv4.ip_unprivileged_port_start)"
_WHY_RESETS: Final = (
    "when a backend is removed, the waiting clients of a VIP on a low port such as 80 or 443 get their reset only if the "
    "daemon has CAP_NET_BIND_SERVICE. This checks only doctor's own process. The shipped unit has that right"
)
_WHY_SYS: Final = "entering another network namespace, for containers or --netns, needs CAP_SYS_ADMIN"


def check_rights(
    *, iptables: bool = False, namespaces: bool = False, ports: Iterable[int] = (), floating: bool = False
) -> Iterable[Finding]:
    """Check the effective capabilities: those of the unit, and those that the arguments call for. ``ports`` are listened on."""
    privileges = Privileges.now()
    if privileges.may(Capability.NET_ADMIN):
        yield Finding("rights.net_admin", Severity.OK, "CAP_NET_ADMIN is there", _WHY_ADMIN)
    else:
        fix = "run as root, or AmbientCapabilities=CAP_NET_ADMIN in the service's unit"
        yield Finding("rights.net_admin", Severity.ERROR, "CAP_NET_ADMIN is missing", _WHY_ADMIN, fix)
    if floating:
        yield _right("rights.net_raw", Capability.NET_RAW, privileges, _WHY_FLOATING, Severity.ERROR)
    elif iptables:
        yield _right("rights.net_raw", Capability.NET_RAW, privileges, _WHY_RAW, Severity.ERROR)
    if any(0 < port < first_free_port() for port in ports):
        yield _right("rights.net_bind_service", Capability.NET_BIND_SERVICE, privileges, _WHY_BIND, Severity.ERROR)
    elif first_free_port() > 1:  # an engine opens all ports in a container's own network
        yield _right("rights.net_bind_service", Capability.NET_BIND_SERVICE, privileges, _WHY_RESETS, Severity.WARNING)
    severity = Severity.ERROR if namespaces else Severity.INFO
    yield _right("rights.sys_admin", Capability.SYS_ADMIN, privileges, _WHY_SYS, severity)


def first_free_port() -> int:
    """The lowest unprivileged port; 1024 by default."""
    return int(Path("/proc/sys/net/ipv4/ip_unprivileged_port_start").read_text(encoding="ascii"))


def _right(identity: str, name: Capability, privileges: Privileges, why: str, severity: Severity) -> Finding:
    if privileges.may(name):
        return Finding(identity, Severity.OK, f"{name} is there", why)
    fix = "" if severity is Severity.INFO else f"run as root, or add {name} to AmbientCapabilities in the service's unit"
    if fix and name is Capability.SYS_ADMIN:
        fix += ": minuteman.service.d/namespaces.conf does that"
    return Finding(identity, severity, f"{name} is missing", why, fix)
