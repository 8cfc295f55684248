"""The packets by which nodes ask who has an address, in ARP (RFC 826 and 5227) and in NDP (RFC 4861). Pure.

They are ordinary packets, which any machine that has the address answers. A node's own questions also carry a mark with its
rank, in a field that other machines ignore: the target hardware address in ARP, and a nonce option (RFC 3971) in NDP.
"""

import struct
from collections.abc import Collection
from enum import Enum, auto
from typing import Final, NamedTuple

from pyminuteman._util.checksum import with_checksum
from pyminuteman.addresses import format_address, parse_address

ARP: Final = 0x0806
IPV6: Final = 0x86DD
"""The Ethernet types."""
_MARK: Final = b"\x02mm1\0"
_BROADCAST: Final = b"\xff" * 6
_ARP_HEAD: Final = struct.pack("!HHBB", 1, 0x0800, 6, 4)  # Ethernet, IPv4, and the sizes of their addresses
_ARP_BODY: Final = struct.Struct("!H6s4s6s4s")
_REQUEST, _REPLY = 1, 2
_NO_ADDRESS: Final = bytes(4)
_ICMPV6, _SOLICITATION, _ADVERTISEMENT = 58, 135, 136
_HOP_LIMIT: Final = 255
"""It proves that no router has forwarded the packet (RFC 4861, section 7.1)."""
_IPV6_HEAD: Final = struct.Struct("!IHBB16s16s")
_NDP_BODY: Final = struct.Struct("!BBHI16s")
_SOLICITED, _OVERRIDE = 1 << 30, 1 << 29
_SOURCE_MAC, _TARGET_MAC, _NONCE = 1, 2, 14
_OPTION_BYTES: Final = 8
_ALL_NODES: Final = parse_address("ff02::1")[1]
_SOLICITED_NODE: Final = parse_address("ff02::1:ff00:0")[1][:13]


class Kind(Enum):
    """What a packet says about its address."""

    QUESTION = auto()
    """Who has it?"""
    ANSWER = auto()
    """The sender has it, and has heard a question."""
    ANNOUNCEMENT = auto()
    """The sender has it, and says so without being asked."""


class Packet(NamedTuple):
    """A packet. ``sender`` is a MAC address. Only a node's question about a floating address has a ``rank``, from 0 to 255."""

    kind: Kind
    address: str
    sender: bytes
    rank: int | None = None


def encode(packet: Packet, own_address: str) -> tuple[bytes, bytes]:
    """The destination MAC address and the payload of a question or an announcement."""
    target, own = parse_address(packet.address)[1], parse_address(own_address)[1]
    if ":" in packet.address:
        return _encode_ndp(packet, target, own)
    if packet.kind is Kind.ANNOUNCEMENT:
        source, mark = target, bytes(6)
    elif packet.rank is None:
        source, mark = own, bytes(6)
    else:
        # A probe has no sender address, so that it changes nobody's cache (RFC 5227, section 2.1.1).
        source, mark = _NO_ADDRESS, _MARK + bytes([packet.rank])
    return _BROADCAST, _ARP_HEAD + _ARP_BODY.pack(_REQUEST, packet.sender, source, mark, target)


def group_of(address: str) -> str:
    """The multicast group in which an IPv6 address is asked for (RFC 4291, section 2.7.1)."""
    return format_address(_SOLICITED_NODE + parse_address(address)[1][13:])


def _encode_ndp(packet: Packet, target: bytes, own: bytes) -> tuple[bytes, bytes]:
    if packet.kind is Kind.ANNOUNCEMENT:
        group = _ALL_NODES
        body = _NDP_BODY.pack(_ADVERTISEMENT, 0, 0, _OVERRIDE, target) + bytes([_TARGET_MAC, 1]) + packet.sender
    else:
        group = _SOLICITED_NODE + target[13:]
        body = _NDP_BODY.pack(_SOLICITATION, 0, 0, 0, target) + bytes([_SOURCE_MAC, 1]) + packet.sender
    if packet.rank is not None:
        body += bytes([_NONCE, 1]) + _MARK + bytes([packet.rank])
    pseudo_header = own + group + struct.pack("!II", len(body), _ICMPV6)  # RFC 8200, section 8.1
    body = with_checksum(body, 2, pseudo_header)
    head = _IPV6_HEAD.pack(6 << 28, len(body), _ICMPV6, _HOP_LIMIT, own, group)
    return b"\x33\x33" + group[12:], head + body  # RFC 2464, section 7


def decode_arp(data: bytes) -> Packet | None:
    """Decode a payload of ARP; None if it is no request or reply for IPv4 on Ethernet, or is cut short."""
    if not data.startswith(_ARP_HEAD) or len(data) < len(_ARP_HEAD) + _ARP_BODY.size:
        return None
    operation, sender, source, mark, target = _ARP_BODY.unpack_from(data, len(_ARP_HEAD))
    if operation not in {_REQUEST, _REPLY}:
        return None
    if operation == _REPLY and source != target:  # some programs announce with a reply, which proves nothing about our link
        return Packet(Kind.ANSWER, format_address(source), sender)
    if source == _NO_ADDRESS:
        return Packet(Kind.QUESTION, format_address(target), sender, _rank(mark))
    # Any other packet tells the LAN that the sender has its source address, whatever it asks for.
    return Packet(Kind.ANNOUNCEMENT, format_address(source), sender)


def decode_ndp(data: bytes, sender: bytes) -> Packet | None:
    """Decode an IPv6 packet from this MAC address; None if it is no valid solicitation or advertisement."""
    start = _IPV6_HEAD.size + _NDP_BODY.size
    if len(data) < start:
        return None
    _, _, protocol, hops, _, _ = _IPV6_HEAD.unpack_from(data)
    kind, code, _, flags, target = _NDP_BODY.unpack_from(data, _IPV6_HEAD.size)
    if protocol != _ICMPV6 or hops != _HOP_LIMIT or code != 0:
        return None
    address = format_address(target)
    if kind == _ADVERTISEMENT:
        return Packet(Kind.ANSWER if flags & _SOLICITED else Kind.ANNOUNCEMENT, address, sender)
    if kind == _SOLICITATION:
        return Packet(Kind.QUESTION, address, sender, _rank(data[start + _OPTION_BYTES + 2 :][:6]))
    return None


def _rank(mark: bytes) -> int | None:
    if len(mark) > len(_MARK) and mark.startswith(_MARK):
        return mark[-1]
    return None


def socket_filter(addresses: Collection[str], witnesses: Collection[str]) -> bytes:
    """An SO_ATTACH_FILTER program that passes only packets about these addresses and from these witnesses, all of one family.

    Without it, every ARP broadcast of a busy LAN would wake the process, and so would every IPv6 packet. The instructions are
    those of Documentation/networking/filter.rst. Of an IPv6 address, only the last four bytes are compared.
    """
    load_word, load_byte, jump_if_equal, result = 0x20, 0x30, 0x15, 0x06
    accept, refuse = (result, 0, 0, 256), (result, 0, 0, 0)
    sources = [*addresses, *witnesses]
    if ":" in sources[0]:
        program = [(load_byte, 0, 0, 6), (jump_if_equal, 1, 0, _ICMPV6), refuse]
        fields = {_IPV6_HEAD.size + _NDP_BODY.size - 4: sources}
    else:
        program = []
        fields = {14: sources, 24: [*addresses]}  # the offsets of the sender's and of the target's address
    for offset, wanted in fields.items():
        program.append((load_word, 0, 0, offset))
        for address in wanted:
            program += [(jump_if_equal, 0, 1, int.from_bytes(parse_address(address)[1][-4:])), accept]
    return b"".join(struct.pack("=HBBI", *instruction) for instruction in [*program, refuse])
