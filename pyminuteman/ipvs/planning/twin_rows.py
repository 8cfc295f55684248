"""The service and the destinations of a twin (:mod:`pyminuteman.ipvs.port_groups`). Pure.

Weight 0 would end the persistence of a draining server's clients (``expire_quiescent_template``), and so send their next
connection elsewhere. So while such a server has connections, its copy keeps a weight, and gets an upper threshold of 1.
The schedulers skip a destination beyond its threshold, and persistence does not. Many kernels notice that only at its next
connection (ip_vs_bind_dest in net/netfilter/ipvs/ip_vs_conn.c), so the others' weights are raised too.
"""

from collections.abc import Container, Iterable
from dataclasses import replace
from typing import Final

from pyminuteman.ipvs.destination import Destination
from pyminuteman.ipvs.port_groups import PortGroup
from pyminuteman.ipvs.service import Persistence, Service, ServiceFlags

_WEIGHTED: Final = {"rr": "wrr", "lc": "wlc"}
"""With equal weights, these choose alike. A service cannot change its scheduler without refusing clients."""
_BY_SHARE: Final = frozenset({"wlc", "wrr", "sed", "fo", "mh", "twos"})
"""Only the ratio of the weights matters to them."""
_FACTOR: Final = 256


def twin_of(
    group: PortGroup, service: Service, rows: Iterable[Destination], persistence: Persistence | None, held: Container[str]
) -> tuple[Service, list[Destination]]:
    """The twin of a service. The destinations at the addresses in ``held`` keep their sessions."""
    scheduler = _WEIGHTED.get(service.scheduler, service.scheduler)
    flags = service.flags | ServiceFlags.SH_FALLBACK if scheduler in {"sh", "mh"} else service.flags  # the labels have weight 0
    factor = _FACTOR if held and scheduler in _BY_SHARE else 1
    copies = []
    for row in rows:
        if row.port != group.key.port:  # it drains from the time when the VIP had only one port
            continue
        weight = min(row.weight, 1) if service.scheduler in _WEIGHTED else row.weight
        copy = replace(row, port=0, weight=weight * factor)
        copies.append(replace(copy, weight=1, upper_threshold=1) if row.address in held else copy)
    return Service(group.twin, scheduler, flags, persistence), [*copies, *group.labels()]
