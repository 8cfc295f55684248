"""Checks that the replies to the clients of ``host.ports`` are forwarded."""

from functools import partial
from typing import Final

from pyminuteman.addresses import Endpoint
from pyminuteman.host.findings import Finding, Severity
from pyminuteman.host.floating.forwarding import MAKES_A_ROUTER, PORTS_HANG, why_not_forwarding
from pyminuteman.host.netns.namespaces import in_namespace
from pyminuteman.host.options import HostSettings
from pyminuteman.host.ports import PortEntry

_WHY: Final = f"this host must forward the replies of containers and of other hosts. {MAKES_A_ROUTER}"


def check_host_ports(host: HostSettings, bind: Endpoint | None, netns: str | None = None) -> list[Finding]:
    """An error for each address family that has a port and is not forwarded."""
    if not host.ports:
        return []
    own = "" if bind is None else bind.address
    addresses = {PortEntry.parse(*entry).address or own for entry in host.ports}
    reasons = {in_namespace(netns, partial(why_not_forwarding, address)) for address in addresses}
    errors = []
    for reason in sorted(filter(None, reasons)):
        cause, _, fix = reason.partition(". Type: ")
        errors.append(Finding("network.host_ports", Severity.ERROR, f"{PORTS_HANG}: {cause}", _WHY, fix))
    return errors or [Finding("network.host_ports", Severity.OK, "forwarding is on for the clients of host.ports", _WHY)]
