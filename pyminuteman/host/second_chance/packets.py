"""Reads the packets that the rules report (RFC 791, 792, 4443, 8200 and 9293). Pure.

The kernel could add each packet's conntrack entry, which would name the VIP as well. But that needs an option that not every
kernel has (``CONFIG_NETFILTER_NETLINK_GLUE_CT``), and the backend is enough.
"""

from __future__ import annotations

from struct import Struct
from typing import Final, NamedTuple

from pyminuteman.addresses import format_address
from pyminuteman.host.nfnetlink import RawEndpoint

COPY_BYTES: Final = 160
"""Enough for an ICMP error with the longest IPv4 headers, and the ports of the packet that it quotes."""
_TCP: Final = 6
_ICMP: Final = frozenset({1, 58})
_ICMP_HEADER_BYTES: Final = 8
_PORTS: Final = Struct(">HH")
_SEQUENCE, _FLAGS, _RST = slice(4, 8), slice(13, 14), 0x04


class Attempt(NamedTuple):
    """A client's attempt to connect. ``server`` is the backend, or the VIP if IPVS has not addressed the packet yet."""

    client: RawEndpoint
    server: RawEndpoint


def attempt_of(packet: bytes) -> Attempt | None:
    """The attempt that a SYN makes, or that a reset or an ICMP error refuses; None for any other packet."""
    protocol, source, destination, rest = _ip(packet)
    if is_quoted := protocol in _ICMP:
        protocol, source, destination, rest = _ip(rest[_ICMP_HEADER_BYTES:])
    if protocol != _TCP or len(rest) < _PORTS.size:
        return None
    sender, receiver = zip((source, destination), _PORTS.unpack_from(rest), strict=True)
    if is_quoted or not int.from_bytes(rest[_FLAGS]) & _RST:
        return Attempt(sender, receiver)
    # The reset of a SYN has the sequence number 0 (RFC 9293, 3.10.7.1).
    # Any other ends a connection that the backend has accepted.
    return None if any(rest[_SEQUENCE]) else Attempt(receiver, sender)


def is_icmp(packet: bytes) -> bool:
    """Whether a refusal is an ICMP error, and not a reset."""
    return _ip(packet)[0] in _ICMP


def _ip(packet: bytes) -> tuple[int, str, str, bytes]:
    """Protocol, source, destination and payload. The protocol is 0 if the packet is too short."""
    if len(packet) >= 20 and packet[0] >> 4 == 4:  # noqa: PLR2004 - IPv4 and its shortest header
        return packet[9], format_address(packet[12:16]), format_address(packet[16:20]), packet[(packet[0] & 0xF) * 4 :]
    if len(packet) >= 40:  # noqa: PLR2004 - the header of IPv6
        return packet[6], format_address(packet[8:24]), format_address(packet[24:40]), packet[40:]
    return 0, "", "", b""
