"""The IPv4 address that a namespace's own connections come from, as the kernel chooses it."""

import fcntl
import os
import socket
import struct
from collections.abc import Iterable
from typing import Final

from pyminuteman.host.interfaces.links import LOOPBACK
from pyminuteman.host.netns.namespaces import in_namespace

_SIOCGIFADDR: Final = 0x8915  # linux/sockios.h
_REQUEST: Final = struct.Struct("16s24x")  # struct ifreq of linux/if.h
_ADDRESS_AT: Final = slice(20, 24)  # sin_addr within struct ifreq
_PROBE_DESTINATION: Final = ("192.0.2.1", 9)
"""TEST-NET-1 (RFC 5737), so that the default route applies. Nothing is sent there."""


def source_address(netns: str | None, device: str) -> str | None:
    """The default route's source, else the first address of a device other than lo and ``device``, else None.

    Raises:
        HostSetupError: There is no such namespace, or we may not enter it.
    """
    return in_namespace(netns, lambda: _default_source(device))


def with_other_source(netns: str | None, device: str, destinations: Iterable[str]) -> frozenset[str]:
    """The IPv4 destinations whose route has a source other than :func:`source_address`; empty if that is None.

    Raises:
        HostSetupError: There is no such namespace, or we may not enter it.
    """
    ordered = sorted(destinations)

    def find_stale() -> frozenset[str]:
        source = _default_source(device)
        return frozenset(address for address in ordered if source is not None and _source_to((address, 9)) != source)

    return in_namespace(netns, find_stale)


def _source_to(destination: tuple[str, int]) -> str:
    """The source address for a destination; empty if there is no route, or its source is not local."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as sock:
        try:
            sock.connect(destination)
            source: str = sock.getsockname()[0]
        except OSError:
            return ""
    return source


def _default_source(device: str) -> str | None:
    source = _source_to(_PROBE_DESTINATION)
    if source and not source.startswith("127."):
        return source
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as sock:
        for _, name in socket.if_nameindex():
            if name in {LOOPBACK, device}:
                continue
            try:
                answer = fcntl.ioctl(sock, _SIOCGIFADDR, _REQUEST.pack(os.fsencode(name)))
            except OSError:
                continue  # it has none
            return socket.inet_ntoa(answer[_ADDRESS_AT])
    return None
