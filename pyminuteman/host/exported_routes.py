"""The routes from which BIRD or FRR learn the addresses of ``host.export``. Calls block, and may raise HostSetupError.

No rule leads to their table, so they carry no traffic. They outlast the daemon, as the IPVS table does, but not a reboot.
Routes of other programs in that table have another protocol number, and are left alone.
"""

import os
from collections.abc import Iterable
from socket import AF_INET, AF_INET6
from typing import Final

from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.interfaces.links import Links
from pyminuteman.host.interfaces.messages import LOOPBACK_INDEX, Route, route_request

TABLE: Final = 77
STEP: Final = "exported routes"


def read_exported(netns: str | None = None) -> frozenset[str]:
    """The addresses that have a route."""
    with Links(netns) as links:
        return _listed(links)


def write_exported(addresses: frozenset[str], netns: str | None = None) -> bool:
    """Leave a route for exactly these addresses, and return whether that has changed anything."""
    with Links(netns) as links:
        found = _listed(links)
        failed = _change(links, found - addresses, add=False) | _change(links, addresses - found, add=True)
    if failed:
        address, errno = min(failed.items())
        raise HostSetupError(STEP, f"the route to {address} in table {TABLE} cannot be changed: {os.strerror(errno)}")
    return found != addresses


def prune_exported(listed: Iterable[str]) -> frozenset[str]:
    """Remove the routes of addresses that are no longer listed, and return the addresses that keep theirs."""
    found = read_exported()
    kept = found.intersection(listed)
    if kept != found:
        write_exported(kept)
    return kept


def _listed(links: Links) -> frozenset[str]:
    return frozenset(route.address for family in (AF_INET, AF_INET6) for route in links.routes(family, LOOPBACK_INDEX, TABLE))


def _change(links: Links, addresses: Iterable[str], *, add: bool) -> dict[str, int]:
    requests = [(address, route_request(Route(address, LOOPBACK_INDEX, TABLE), add=add)) for address in addresses]
    return links.carry_out(requests, add=add) if requests else {}
