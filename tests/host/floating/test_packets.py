"""The packets of ARP and NDP, compared with layouts that are written out from their RFCs."""

import ctypes
import socket
import struct
from ipaddress import ip_address

import pytest

from pyminuteman.host.floating.packets import Kind, Packet, decode_arp, decode_ndp, encode, group_of, socket_filter

MAC = bytes.fromhex("020000000007")
FLOATING, OWN, GATEWAY, OTHER = "192.0.2.10", "192.0.2.7", "192.0.2.1", "192.0.2.99"
FLOATING6, OWN6, GATEWAY6 = "2001:db8::12:3456", "fe80::7", "fe80::1"
NOBODY = str(ip_address(0))
MARK = b"\x02mm1\0"
SO_ATTACH_FILTER = 26


def packed(address: str) -> bytes:
    return ip_address(address).packed


def arp(operation: int, source: str, target: str, target_mac: bytes = bytes(6)) -> bytes:
    """RFC 826: the types and lengths of both kinds of address, the operation, the sender, and the target."""
    return bytes.fromhex("0001 0800 06 04 00") + bytes([operation]) + MAC + packed(source) + target_mac + packed(target)


def ndp(kind: int, target: str, to: str = "ff02::1", flags: int = 0, options: bytes = b"") -> bytes:
    """RFC 4861, sections 4.3 and 4.4, with the checksum of RFC 1071 added up word by word."""
    body = bytes([kind, 0, 0, 0, flags, 0, 0, 0]) + packed(target) + options
    addresses = packed(OWN6) + packed(to)
    total = len(body) + 58 + sum(word for (word,) in struct.iter_unpack("!H", addresses + body))
    while total > 0xFFFF:
        total = (total & 0xFFFF) + (total >> 16)
    head = b"\x60\0\0\0" + len(body).to_bytes(2) + bytes([58, 255]) + addresses
    return head + body[:2] + (total ^ 0xFFFF).to_bytes(2) + body[4:]


def changed(data: bytes, offset: int, value: int) -> bytes:
    return data[:offset] + bytes([value]) + data[offset + 1 :]


@pytest.mark.parametrize(
    ("packet", "expected"),
    [
        (Packet(Kind.QUESTION, FLOATING, MAC, 3), arp(1, NOBODY, FLOATING, MARK + b"\3")),  # RFC 5227, section 2.1.1
        (Packet(Kind.ANNOUNCEMENT, FLOATING, MAC), arp(1, FLOATING, FLOATING)),  # section 2.3
        (Packet(Kind.QUESTION, GATEWAY, MAC), arp(1, OWN, GATEWAY)),
    ],
)
def test_arp_layout(packet: Packet, expected: bytes) -> None:
    assert encode(packet, OWN) == (b"\xff" * 6, expected)


@pytest.mark.parametrize(("rank", "nonce"), [(None, b""), (0, b"\x0e\1" + MARK + b"\0"), (255, b"\x0e\1" + MARK + b"\xff")])
def test_a_solicitation_goes_to_the_group_of_its_address(rank: int | None, nonce: bytes) -> None:
    assert group_of(FLOATING6) == "ff02::1:ff12:3456"
    expected = ndp(135, FLOATING6, "ff02::1:ff12:3456", options=b"\1\1" + MAC + nonce)
    assert encode(Packet(Kind.QUESTION, FLOATING6, MAC, rank), OWN6) == (bytes.fromhex("3333ff123456"), expected)


def test_an_advertisement_overrides_the_caches_of_all_nodes() -> None:
    expected = ndp(136, FLOATING6, flags=0x20, options=b"\2\1" + MAC)
    assert encode(Packet(Kind.ANNOUNCEMENT, FLOATING6, MAC), OWN6) == (bytes.fromhex("333300000001"), expected)


def test_a_checksum_of_zero_and_its_neighbours() -> None:
    word = int.from_bytes(ndp(136, "2001:db8::", flags=0x20, options=b"\2\1" + MAC)[42:44])
    for last in (word - 1, word, word + 1):
        address = f"2001:db8::{last:x}"
        assert encode(Packet(Kind.ANNOUNCEMENT, address, MAC), OWN6)[1] == ndp(136, address, flags=0x20, options=b"\2\1" + MAC)


@pytest.mark.parametrize(("kind", "rank"), [(Kind.QUESTION, 0), (Kind.QUESTION, 255), (Kind.ANNOUNCEMENT, None)])
def test_a_node_reads_what_a_node_sends(kind: Kind, rank: int | None) -> None:
    four, six = Packet(kind, FLOATING, MAC, rank), Packet(kind, FLOATING6, MAC, rank)
    assert decode_arp(encode(four, OWN)[1] + bytes(18)) == four  # Ethernet pads short frames
    assert decode_ndp(encode(six, OWN6)[1], MAC) == six


def test_the_arp_of_other_machines() -> None:
    assert decode_arp(arp(2, FLOATING, NOBODY)) == Packet(Kind.ANSWER, FLOATING, MAC)
    assert decode_arp(arp(1, NOBODY, FLOATING)) == Packet(Kind.QUESTION, FLOATING, MAC)
    assert decode_arp(arp(1, OTHER, FLOATING)) == Packet(Kind.ANNOUNCEMENT, OTHER, MAC)


def test_a_reply_that_nobody_asked_for_is_an_announcement() -> None:
    assert decode_arp(arp(2, FLOATING, FLOATING)) == Packet(Kind.ANNOUNCEMENT, FLOATING, MAC)


def test_the_ndp_of_other_machines() -> None:
    assert decode_ndp(ndp(136, FLOATING6, flags=0x60), MAC) == Packet(Kind.ANSWER, FLOATING6, MAC)
    for options in (b"", b"\1\1" + MAC, b"\1\1" + MAC + b"\x0e\1random", b"\1\1" + MAC + b"\x0e\1" + MARK):
        assert decode_ndp(ndp(135, FLOATING6) + options, MAC) == Packet(Kind.QUESTION, FLOATING6, MAC)


def test_cut_packets_are_ignored() -> None:
    four, six = arp(2, FLOATING, OWN), ndp(136, FLOATING6)
    assert {decode_arp(four[:size]) for size in range(len(four))} == {None}
    assert {decode_ndp(six[:size], MAC) for size in range(len(six))} == {None}


@pytest.mark.parametrize(("offset", "value"), [(1, 6), (2, 0x86), (4, 8), (5, 16), (7, 3)])
def test_arp_of_another_network_protocol_or_operation_is_ignored(offset: int, value: int) -> None:
    assert decode_arp(changed(arp(1, FLOATING, OWN), offset, value)) is None


@pytest.mark.parametrize(("offset", "value"), [(6, 17), (7, 254), (40, 128), (41, 1)])
def test_ipv6_of_another_protocol_hop_limit_type_or_code_is_ignored(offset: int, value: int) -> None:
    assert decode_ndp(changed(ndp(136, FLOATING6), offset, value), MAC) is None


def passes(program: bytes, data: bytes) -> bool:
    """Whether the kernel delivers a whole datagram to a socket with this filter."""
    sender, receiver = socket.socketpair(socket.AF_UNIX, socket.SOCK_DGRAM)
    with sender, receiver:
        buffer = ctypes.create_string_buffer(program)
        receiver.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", len(program) // 8, ctypes.addressof(buffer)))
        sender.send(data)
        try:
            return receiver.recv(1000, socket.MSG_DONTWAIT) == data
        except BlockingIOError:
            return False


def test_the_filter_for_arp() -> None:
    many = [f"192.0.2.{number}" for number in range(200, 215)]
    program = socket_filter([*many, FLOATING], [GATEWAY])
    assert passes(program, arp(1, NOBODY, FLOATING))
    assert passes(program, arp(2, FLOATING, NOBODY))
    assert passes(program, arp(1, OTHER, many[0]))
    assert passes(program, arp(2, GATEWAY, OWN))
    assert not passes(program, arp(1, OTHER, GATEWAY))
    assert not passes(program, arp(1, OTHER, OWN))
    assert not passes(program, arp(1, OTHER, FLOATING)[:-1])
    assert not passes(socket_filter([FLOATING], []), arp(2, GATEWAY, OWN))


def test_the_filter_for_ndp() -> None:
    program = socket_filter([FLOATING6], [GATEWAY6])
    assert passes(program, encode(Packet(Kind.QUESTION, FLOATING6, MAC, 1), OWN6)[1])
    assert passes(program, ndp(136, GATEWAY6))
    assert not passes(program, ndp(135, OWN6))
    assert not passes(program, changed(ndp(135, FLOATING6), 6, 17))
    assert not passes(program, ndp(135, FLOATING6)[:-1])
    assert not passes(socket_filter([FLOATING6], []), ndp(136, GATEWAY6))
