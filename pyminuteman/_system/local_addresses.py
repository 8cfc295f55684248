"""Finds this host's source addresses from its routing table. No packet is sent."""

import errno
import socket
from contextlib import suppress
from typing import Final

from pyminuteman.addresses import IPV4, IPV6, WILDCARDS, canonical_address

REMOTE_ADDRESSES: Final = {IPV4: "192.0.2.1", IPV6: "2001:db8::1"}
"""A remote address per family, from the documentation ranges (RFC 5737, RFC 3849)."""
_DISCARD: Final = 9


def is_loopback(address: str) -> bool:
    """Whether an address is in 127.0.0.0/8 or is ::1, however it is spelled. A name is not."""
    try:
        canonical = canonical_address(address)
    except ValueError:
        return False
    return canonical.startswith("127.") or canonical == "::1"


def address_towards(address: str) -> str | None:
    """The source address for a destination; None without a route, or if the destination could not reach that address."""
    family = IPV6 if ":" in address else IPV4
    with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
        probe.connect((address, _DISCARD))
        local = str(probe.getsockname()[0])
        if local not in WILDCARDS and not local.startswith("fe80:") and (is_loopback(address) or not is_loopback(local)):
            return local
    return None


def outward_addresses() -> tuple[str, ...]:
    """This host's source addresses for outbound traffic, at most one per family."""
    return tuple(local for address in REMOTE_ADDRESSES.values() if (local := address_towards(address)) is not None)


def is_own(address: str) -> bool:
    """Whether this host has an address. Linux refuses to bind to any other, unless ``ip_nonlocal_bind`` is set."""
    try:
        with socket.socket(IPV6 if ":" in address else IPV4, socket.SOCK_DGRAM) as probe:
            probe.bind((address, 0))
    except OSError as error:
        return error.errno != errno.EADDRNOTAVAIL
    return True


def is_assigned(address: str) -> bool:
    """Whether a device of this host has an address. Unlike :func:`is_own`, it does not depend on ``ip_nonlocal_bind``."""
    if ":" in address:
        return address_towards(address) == address  # RFC 6724, section 5, rule 1
    with suppress(OSError), socket.socket(IPV4, socket.SOCK_DGRAM) as probe:
        probe.bind((address, 0))
        probe.connect((address, _DISCARD))  # Linux finds no route from an address that it does not have
        return True
    return False
