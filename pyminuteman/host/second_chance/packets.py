"""Reads the packets that the rules report (RFC 791, 792, 4443, 8200 and 9293). Pure.

The kernel could add each packet's conntrack entry, which would name the VIP as well. But that needs an option that not every
kernel has (``CONFIG_NETFILTER_NETLINK_GLUE_CT``), and the backend is enough.
"""

from enum import Enum, auto
from struct import Struct
from typing import Final, NamedTuple

from pyminuteman.addresses import format_address
from pyminuteman.host.kernel_calls.nfnetlink import RawEndpoint

COPY_BYTES: Final = 160
"""Enough for an ICMP error with the longest IPv4 headers, and the ports of the packet that it quotes."""
_TCP, _UDP = 6, 17
_ICMP: Final = frozenset({1, 58})
_ICMP_HEADER_BYTES: Final = 8
_NO_NEIGHBOUR: Final = {1: b"\x03\x01", 58: b"\x01\x03"}
"""The type and code with which Linux reports that a neighbour does not answer (ipv4_link_failure, ip6_link_failure)."""
_PORTS: Final = Struct(">HH")
_SEQUENCE, _DATA_OFFSET, _FLAGS = slice(4, 8), 12, slice(13, 14)
_FIN, _SYN, _RST, _ACK = 0x01, 0x02, 0x04, 0x10
_TCP_HEADER_BYTES: Final = 20


class Attempt(NamedTuple):
    """A client's attempt to connect. ``server`` is the backend, or the VIP if IPVS has not addressed the packet yet."""

    client: RawEndpoint
    server: RawEndpoint


class SegmentKind(Enum):
    """What a sampled packet does."""

    SYN = auto()
    SYN_ACK = auto()
    DATA = auto()
    FIN = auto()
    RESET = auto()
    UNREACHABLE = auto()
    """It is an ICMP error about a UDP datagram, and its sender is the endpoint that cannot be reached."""
    ABSENT = auto()
    """Likewise, but this host has made the error, because that machine does not answer on its link. Nobody can forge that."""


class Segment(NamedTuple):
    """A sampled packet."""

    kind: SegmentKind
    sender: RawEndpoint
    receiver: RawEndpoint


def segment_of(packet: bytes, *, is_own: bool) -> Segment | None:
    """Read a sampled packet; None if it says nothing. ``is_own`` tells whether this host has made it."""
    protocol, source, destination, rest = _ip(packet)
    if protocol in _ICMP:
        error = SegmentKind.ABSENT if is_own and rest.startswith(_NO_NEIGHBOUR[protocol]) else SegmentKind.UNREACHABLE
        return _error(error, rest[_ICMP_HEADER_BYTES:], None if is_own else source)
    if protocol != _TCP or len(rest) < _TCP_HEADER_BYTES:
        return None
    sender, receiver = zip((source, destination), _PORTS.unpack_from(rest), strict=True)
    # The copy is cut short, so the IP header must tell the length. It says 0 for a packet above 64 KiB (BIG TCP).
    size = int.from_bytes(packet[4:6]) if ":" in source else int.from_bytes(packet[2:4]) - (packet[0] & 0xF) * 4
    kind = _kind(int.from_bytes(rest[_FLAGS]), has_data=size != (rest[_DATA_OFFSET] >> 4) * 4)
    return None if kind is None else Segment(kind, sender, receiver)


def _kind(flags: int, *, has_data: bool) -> SegmentKind | None:
    if flags & _RST:
        return SegmentKind.RESET
    if flags & _SYN:
        return SegmentKind.SYN_ACK if flags & _ACK else SegmentKind.SYN
    if has_data:
        return SegmentKind.DATA
    return SegmentKind.FIN if flags & _FIN else None


def _error(kind: SegmentKind, quoted: bytes, reporter: str | None) -> Segment | None:
    protocol, source, destination, rest = _ip(quoted)
    if protocol != _UDP or len(rest) < _PORTS.size:
        return None
    if reporter not in {None, destination}:
        return None  # anybody can send such an error, so only the backend's host and this one are believed
    client, server = zip((source, destination), _PORTS.unpack_from(rest), strict=True)
    return Segment(kind, server, client)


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
