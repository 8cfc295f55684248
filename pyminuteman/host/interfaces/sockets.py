"""Reads the sockets of this host's own programs (Documentation/networking/proc_net_tcp.rst). Calls block."""

import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from pyminuteman.addresses import format_address
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.netns.namespaces import in_namespace

_UNCONNECTED: Final = frozenset({"06", "07", "0A"})
"""TCP_TIME_WAIT, TCP_CLOSE and TCP_LISTEN of include/net/tcp_states.h. UDP has the same numbers."""
_IPV4_MAPPED: Final = bytes(10) + b"\xff\xff"
_VRRP_PROTOCOLS: Final = frozenset({112, 51})
"""VRRP, and the authentication header that may wrap it (RFC 2338, sections 5.2.4 and 5.3.6.3)."""


def sources_in_use(netns: str | None) -> frozenset[str]:
    """The local addresses of the TCP and UDP sockets that are connected to another address.

    Raises:
        HostSetupError: The sockets cannot be listed.
    """
    try:
        return frozenset(map(_decode, in_namespace(netns, _read)))
    except OSError as error:
        raise HostSetupError("addresses", f"the open sockets cannot be listed: {error}") from error


def unbound_udp_ports() -> frozenset[int]:
    """The ports of the UDP sockets without a local address. Each of their datagrams gets its route's source. Raises OSError."""
    places = (local.partition(":") for local, _, _ in _sockets("udp", "udp6"))
    return frozenset(int(port, 16) for address, _, port in places if not int(address, 16))


def runs_vrrp() -> bool:
    """Whether a program such as keepalived speaks VRRP here. A standby has its socket too, though not the address."""
    for name in ("raw", "raw6"):
        with suppress(OSError), Path("/proc/thread-self/net", name).open(encoding="ascii") as lines:
            next(lines, None)  # the headings
            for line in lines:
                protocol = line.split()[1].partition(":")[2]  # it stands in the place of the local port (raw_sock_seq_show)
                if int(protocol, 16) in _VRRP_PROTOCOLS:
                    return True
    return False


def _read() -> set[str]:
    sources = set()
    for local, remote, state in _sockets("tcp", "udp", "tcp6", "udp6"):
        source = local.partition(":")[0]
        if state in _UNCONNECTED:
            continue
        if source != remote.partition(":")[0]:
            sources.add(source)
    return sources


def _sockets(*names: str) -> Iterator[tuple[str, str, str]]:
    for name in names:
        # A kernel without IPv6 lacks some of them.
        with suppress(FileNotFoundError), Path("/proc/thread-self/net", name).open(encoding="ascii") as lines:
            next(lines, None)  # the headings
            for line in lines:
                _, local, remote, state, _ = line.split(maxsplit=4)
                yield local, remote, state


def _decode(text: str) -> str:
    """The kernel prints each four bytes as a number in the host's byte order."""
    packed = b"".join(int(text[start : start + 8], 16).to_bytes(4, sys.byteorder) for start in range(0, len(text), 8))
    return format_address(packed.removeprefix(_IPV4_MAPPED))
