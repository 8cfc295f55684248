"""Resolves host names with the system's resolver."""

import socket
from itertools import islice
from typing import Final

from pyminuteman.addresses import Endpoint, HostPort

_ADDRESSES_MAX: Final = 64
"""Addresses used per name. A few that answer are enough to join."""


def addresses_of(name: HostPort) -> tuple[Endpoint, ...]:
    """Resolve a name, or raise OSError. Blocks."""
    rows = socket.getaddrinfo(name.host, name.port, type=socket.SOCK_DGRAM)
    addresses = dict.fromkeys(str(row[4][0]) for row in rows if "%" not in str(row[4][0]))  # skip link-local addresses
    return tuple(Endpoint(address, name.port) for address in islice(addresses, _ADDRESSES_MAX))
