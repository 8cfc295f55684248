"""Packets as bytes, built without the product's code."""

import socket
import struct

Endpoint = tuple[str, int]


def packed(address: str) -> bytes:
    return socket.inet_pton(socket.AF_INET6 if ":" in address else socket.AF_INET, address)


def ones_complement_sum(data: bytes) -> int:
    total = sum(struct.unpack(f">{len(data) // 2}H", data))
    while total >> 16:
        total = (total & 0xFFFF) + (total >> 16)
    return total


def ip(source: str, destination: str, protocol: int, payload: bytes) -> bytes:
    """An IPv4 header has an option, so that it is longer than usual."""
    addresses = packed(source) + packed(destination)
    if ":" in source:
        return struct.pack(">IHBB", 6 << 28, len(payload), protocol, 64) + addresses + payload
    return struct.pack(">BxH5xB2x", 0x46, 24 + len(payload), protocol) + addresses + bytes(4) + payload


def tcp(source: Endpoint, destination: Endpoint, flags: int, sequence: int = 1, data: bytes = b"") -> bytes:
    header = struct.pack(">HHIIBB6x", source[1], destination[1], sequence, 0, 0x50, flags)
    return ip(source[0], destination[0], socket.IPPROTO_TCP, header + data)


def udp(source: Endpoint, destination: Endpoint) -> bytes:
    return ip(source[0], destination[0], socket.IPPROTO_UDP, struct.pack(">HHH2x", source[1], destination[1], 8))


def icmp_error(quoted: bytes) -> bytes:
    """The message "port unreachable" about a packet, without an IP header. The kernel adds the checksum of ICMPv6."""
    if quoted[0] >> 4 == 6:
        return struct.pack(">BB6x", 1, 4) + quoted
    return struct.pack(">BBH4x", 3, 3, 0xFFFF - ones_complement_sum(b"\3\3" + quoted)) + quoted
