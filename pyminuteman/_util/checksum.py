"""The checksum of IP, TCP and ICMP. Pure."""


def with_checksum(header: bytes, at: int, pseudo_header: bytes = b"") -> bytes:
    """Fill in the two zero bytes at an offset. The data must have an even length."""
    # The one's complement sum of 16-bit words (RFC 1071) is the remainder of their number by 2^16 - 1.
    checksum = -int.from_bytes(pseudo_header + header) % 0xFFFF
    return header[:at] + checksum.to_bytes(2) + header[at + 2 :]
