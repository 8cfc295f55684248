"""Finds the VIPs that share a backend, whose replies iptables cannot tell apart. Pure."""

from typing import Final

from pyminuteman._util.strings import abbreviate
from pyminuteman.host.filter.sets import Listed, Port
from pyminuteman.ipvs import ForwardingMethod, Snapshot

_NAMED_MAX: Final = 20


def describe_sharing(table: Snapshot, content: Listed) -> str:
    """Name each group of masqueraded VIPs that have a backend in common; empty if there is none.

    A backend of weight 0 counts, since it keeps its connections.
    """
    users: dict[Port, list[str]] = {}
    for service, backends in table.items():
        port = Port.of(service.key)
        if port is None or not content.masquerades(port):
            continue
        for backend in backends:
            if backend.forward is ForwardingMethod.MASQUERADE:  # any other answers from the VIP by itself
                users.setdefault(Port(backend.address, port.protocol, backend.port), []).append(str(service.key))
    groups = sorted({abbreviate(sorted(vips), _NAMED_MAX) for vips in users.values() if len(vips) > 1})
    if not groups:
        return ""
    return f"with iptables, connections can hang at VIPs that share a backend: {abbreviate(groups, _NAMED_MAX, '; ')}"
