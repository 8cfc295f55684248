"""Asks other hosts whether they send replies back. Calls block, and may raise OSError.

A probe comes from a foreign address, as a kept request does, so a switch that drops those drops it too. It goes to one host's
MAC address, but to the IP address of all hosts. No kernel answers or forwards that (RFC 1122, section 3.2.2), so a host without
our rules stays silent. With them, it answers with an ICMP error that takes the way of a reply, and has a TTL of 1.
"""

import os
import socket
import struct
from collections.abc import Collection, Iterator
from contextlib import suppress
from itertools import cycle
from time import monotonic  # noqa: TID251 - this is a driver
from typing import Final

from pyminuteman._util.checksum import with_checksum
from pyminuteman.addresses import parse_address
from pyminuteman.host.kernel_calls.socket_filter import attach_filter
from pyminuteman.host.way_back.plan import KEPT, PROBE_PORT, SIGN, Attachment

OUTSIDERS: Final = {
    4: tuple(f"198.51.100.{number}" for number in range(128, 255)),
    6: tuple(f"2001:db8:ffff::{number:x}" for number in range(128, 255)),
}
"""Addresses for documentation (RFC 5737 and 3849). They are many, because a host sends each only one ICMP error a second."""
_TRIES, _TRY_SECONDS = 3, 0.1
_ETHERNET_TYPE: Final = {4: 0x0800, 6: 0x86DD}
_TTL_AT: Final = {4: 8, 6: 7}
_EVERYBODY: Final = {4: "255.255.255.255", 6: "ff02::1"}
_TOKEN_BYTES: Final = 8


def probe(attachment: Attachment, macs: Collection[bytes], sources: Collection[str]) -> set[bytes]:
    """Those of the hosts that answer. The socket is open only meanwhile, because each packet of the device passes it."""
    place = attachment.device, _ETHERNET_TYPE[attachment.version]
    waiting, source = {os.urandom(_TOKEN_BYTES): mac for mac in macs}, cycle(sources)
    with socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, 0) as wire:
        _accept_only_answers(wire, attachment.version)
        wire.bind(place)
        for _ in range(_TRIES):
            for token, mac in waiting.items():
                wire.sendto(_packet(next(source), attachment.version, token), socket.MSG_DONTWAIT, (*place, 0, 0, mac))
            for answer in _answers(wire, monotonic() + _TRY_SECONDS):
                waiting.pop(answer[-_TOKEN_BYTES:], None)  # an ICMP error ends with the packet that has caused it
                if not waiting:
                    return set(macs)
    return set(macs).difference(waiting.values())


def _accept_only_answers(wire: socket.socket, version: int) -> None:
    # Load the TTL; keep the packet if that is 1, and otherwise drop it (Documentation/networking/filter.rst).
    program = (0x30, 0, 0, _TTL_AT[version]), (0x15, 0, 1, 1), (0x06, 0, 0, 256), (0x06, 0, 0, 0)
    attach_filter(wire, program)


def _answers(wire: socket.socket, until: float) -> Iterator[bytes]:
    while (seconds := until - monotonic()) > 0:
        wire.settimeout(seconds)
        with suppress(TimeoutError):
            data, (_, _, direction, *_) = wire.recvfrom(256)
            if direction == socket.PACKET_HOST:  # a promiscuous device also gets an answer that was sent to the gateway
                yield data


def _packet(source: str, version: int, token: bytes) -> bytes:
    addresses = parse_address(source)[1] + parse_address(_EVERYBODY[version])[1]
    size = 8 + len(token)
    datagram = struct.pack("!HHH2x", PROBE_PORT, PROBE_PORT, size) + token
    # A sum of 0 would be invalid in IPv6, which costs one of 65,535 probes.
    datagram = with_checksum(datagram, 6, addresses + struct.pack("!HH", socket.IPPROTO_UDP, size))
    if ":" in source:
        return struct.pack("!IHBB", 6 << 28, size, socket.IPPROTO_UDP, SIGN) + addresses + datagram
    return with_checksum(struct.pack("!BxH4xBB2x", 0x45, 20 + size, SIGN, socket.IPPROTO_UDP) + addresses, 10) + datagram


def renew_lease(version: int) -> None:
    """Tell this host's rules that a daemon watches the other hosts. A packet costs far less than a transaction."""
    family, loopback, level, ttl = {
        4: (socket.AF_INET, "127.0.0.1", socket.IPPROTO_IP, socket.IP_TTL),
        6: (socket.AF_INET6, "::1", socket.IPPROTO_IPV6, socket.IPV6_UNICAST_HOPS),
    }[version]
    with socket.socket(family, socket.SOCK_DGRAM) as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, struct.pack("I", KEPT))  # as a number it would need a sign
        sock.setsockopt(level, ttl, SIGN)
        sock.sendto(b"", socket.MSG_DONTWAIT, (loopback, PROBE_PORT))
