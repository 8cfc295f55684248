"""The ports of VIPs that have several, and what their services need for that. Pure.

The kernel gives a persistent TCP service at port 21 the port 20 and all unprivileged ports of its address, for FTP
(ip_vs_service_find in net/netfilter/ipvs/ip_vs_ctl.c). So a masqueraded one is never persistent. With ``more_ports``, its
twin is (:mod:`pyminuteman.ipvs.port_groups`), and otherwise it hashes. The only other such case is port 0, which no VIP has.
"""

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from pyminuteman._util.port_ranges import Ranges, common, texts
from pyminuteman.ipvs.destination import ForwardingMethod
from pyminuteman.ipvs.service import Persistence, Protocol, ServiceKey
from pyminuteman.vips.model import VIP, VIPKey, VIPSettings

FTP_PORT: Final = 21
OWN_PORT: Final = "with more_ports, each connection keeps its port, so a backend cannot have a port of its own"
_IMPLIED: Final = Persistence(300)


class Together(NamedTuple):
    """What the twin of a service is to be.

    Attributes:
        failing: The addresses of the destinations of weight 0 that must lose their sticky clients at once.
    """

    key: ServiceKey
    ranges: Ranges
    persistence: Persistence | None
    failing: frozenset[str] = frozenset()


class Overlap(NamedTuple):
    """Two VIPs that have the same ports."""

    one: VIPKey
    other: VIPKey
    ports: Ranges

    def __str__(self) -> str:
        return (
            f"{self.one} and {self.other} both have port {', '.join(texts(self.ports))}. "
            "On each host, the VIP that had it first keeps it. Take it out of one of them"
        )


def persistence_of(vip: VIP) -> Persistence | None:
    """The VIP's own, or the one that ``more_ports`` implies."""
    settings = vip.settings
    if settings.persistence is not None or not settings.more_ports:
        return settings.persistence
    # All clients of a relay must share one server, and sticky ones would not follow the others back to the first.
    return None if (settings.scheduler, vip.key.protocol) == ("fo", Protocol.UDP) else _IMPLIED


def is_sticky_ftp(key: VIPKey | ServiceKey, settings: VIPSettings) -> bool:
    """Whether the kernel would open further ports for a masqueraded service with these settings."""
    if key.port != FTP_PORT or key.protocol is not Protocol.TCP:
        return False
    return settings.persistence is not None and settings.forward is ForwardingMethod.MASQUERADE


def ftp_warning(vip: VIP) -> str:
    """What to tell the owner of a VIP whose data connections no longer pass; empty for any other."""
    if vip.settings.more_ports or not is_sticky_ftp(vip.key, vip.settings):
        return ""
    return (
        f"{vip.key} leads only to port 21, so the data connections of FTP are refused. "
        'Give it the servers\' passive ports in place of persistence, as in more_ports = ["30000-30099"]'
    )


def overlaps(vips: Iterable[VIP]) -> Iterator[Overlap]:
    """Each pair of VIPs that have a port in common."""
    neighbours: dict[tuple[Protocol, object], list[VIP]] = {}
    for vip in vips:
        neighbours.setdefault((vip.key.protocol, vip.key.host), []).append(vip)
    for alike in neighbours.values():
        for at, vip in ((at, vip) for at, vip in enumerate(alike) if vip.settings.more_ports):
            others = (*(other for other in alike[:at] if not other.settings.more_ports), *alike[at + 1 :])
            for other in others:
                if ports := common(vip.ports, other.ports):
                    yield Overlap(vip.key, other.key, ports)
