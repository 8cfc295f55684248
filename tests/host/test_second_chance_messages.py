"""What the kernel reports and lists, and the texts of the rules. tests/kernel/test_second_chance.py has them at work."""

from __future__ import annotations

import socket
import struct

import pytest

from pyminuteman.addresses import IPV4, IPV6
from pyminuteman.host import netlink, nfnetlink
from pyminuteman.host.filter.iptables_rules import parse_saved
from pyminuteman.host.netlink import NESTED, attribute
from pyminuteman.host.nfnetlink import Flow
from pyminuteman.host.second_chance import rules
from pyminuteman.host.second_chance.nudge import Nudge, packet_of
from pyminuteman.host.second_chance.packets import Attempt, attempt_of, is_icmp

SYN, REFUSAL = 0x02, 0x14
PAIRS = [(("10.0.0.1", 40000), ("10.0.0.2", 80)), (("fd00::1", 40000), ("fd00::2", 80))]


def packed(address: str) -> bytes:
    return socket.inet_pton(IPV6 if ":" in address else IPV4, address)


def ip(source: str, destination: str, protocol: int, payload: bytes) -> bytes:
    if ":" in source:
        return struct.pack(">IHBB", 6 << 28, len(payload), protocol, 64) + packed(source) + packed(destination) + payload
    return struct.pack(">B8xB2x", 0x46, protocol) + packed(source) + packed(destination) + bytes(4) + payload  # with an option


def tcp(source, destination, flags: int, sequence: int) -> bytes:
    return ip(source[0], destination[0], 6, struct.pack(">HHIIBB6x", source[1], destination[1], sequence, 0, 0x50, flags))


@pytest.mark.parametrize(("client", "server"), PAIRS)
def test_a_syn_its_reset_and_its_icmp_error_name_one_attempt(client, server) -> None:
    syn = tcp(client, server, SYN, 77)
    error = ip(server[0], client[0], 58 if ":" in client[0] else 1, bytes(8) + syn[:-12])  # only 8 bytes of TCP need be quoted
    assert {attempt_of(packet) for packet in (syn, tcp(server, client, REFUSAL, 0), error)} == {Attempt(client, server)}
    assert (is_icmp(error), is_icmp(tcp(server, client, REFUSAL, 0))) == (True, False)


def ones_complement_sum(data: bytes) -> int:
    total = sum(struct.unpack(f">{len(data) // 2}H", data))
    while total >> 16:
        total = (total & 0xFFFF) + (total >> 16)
    return total


@pytest.mark.parametrize(("client", "vip"), PAIRS)
def test_a_nudge_is_a_reset_that_acknowledges_0_with_right_checksums(client, vip) -> None:
    packet = packet_of(Nudge(vip, client))
    header, segment = packet[:-20], packet[-20:]
    assert attempt_of(packet) == Attempt(client, vip)
    assert struct.unpack(">4xIIBB6x", segment) == (0, 0, 0x50, REFUSAL)
    assert ones_complement_sum(packed(vip[0]) + packed(client[0]) + struct.pack(">II", 20, 6) + segment) == 0xFFFF
    assert ":" in vip[0] or ones_complement_sum(header) == 0xFFFF


@pytest.mark.parametrize(("client", "server"), PAIRS)
def test_other_packets_are_no_attempt(client, server) -> None:
    others = tcp(server, client, REFUSAL, 5), ip(client[0], server[0], 17, bytes(20)), tcp(client, server, SYN, 1)[:-17], b""
    assert [attempt_of(packet) for packet in others] == [None] * 4


def entry(client, target, server, status: int) -> dict[int, bytes]:
    def ends(source, destination) -> bytes:
        first = 3 if ":" in source[0] else 1
        addresses = attribute(first, packed(source[0])) + attribute(first + 1, packed(destination[0]))
        ports = attribute(1, b"\x11") + attribute(2, source[1].to_bytes(2)) + attribute(3, destination[1].to_bytes(2))
        return attribute(1 | NESTED, addresses) + attribute(2 | NESTED, ports)

    return {1: ends(client, target), 2: ends(server, client), 3: status.to_bytes(4), 12: b"abcd"}


@pytest.mark.parametrize(("client", "server"), PAIRS)
def test_a_listed_flow_is_deleted_by_its_tuple_and_its_id(client, server) -> None:
    listed = entry(client, (server[0], 53), server, 0b1010)
    flow = nfnetlink.flow_of(listed)
    assert flow[:5] == (17, client, (server[0], 53), server, True)
    ((kind, payload),) = netlink.messages(nfnetlink.delete_flow(flow))
    assert (kind, payload[0]) == (0x102, IPV6 if ":" in client[0] else IPV4)
    assert nfnetlink.attributes_of_message(payload) == {1: listed[1], 12: b"abcd"}
    assert nfnetlink.flow_of({1: listed[1]}) is None


@pytest.mark.parametrize(("client", "server"), PAIRS)
def test_a_listed_flow_is_read_again_by_its_tuple(client, server) -> None:
    listed = entry(client, (server[0], 53), server, 0)
    ((kind, payload),) = netlink.messages(nfnetlink.get_flow(nfnetlink.flow_of(listed)))
    assert (kind, payload[0]) == (0x101, IPV6 if ":" in client[0] else IPV4)
    assert nfnetlink.attributes_of_message(payload)[1] == listed[1]


def test_no_request_can_flush_the_whole_table() -> None:
    with pytest.raises(ValueError, match="does not come from the kernel"):
        nfnetlink.delete_flow(Flow(6, *PAIRS[0], PAIRS[0][1]))


def test_a_listing_asks_for_unanswered_entries_only_if_told_to() -> None:
    asked = [next(netlink.messages(nfnetlink.list_flows(IPV4, 6, unanswered=one)))[1] for one in (False, True)]
    assert [set(nfnetlink.attributes_of_message(payload)) for payload in asked] == [{1, 25}, {1, 3, 25, 26}]
    assert netlink.errno_of(struct.pack("=i", -2)) == 2


SERVICES = {("11.0.0.1", 80), ("fd01::1", 80)}


@pytest.mark.parametrize("version", [4, 6])
def test_iptables_chains_are_replaced_and_removed_without_touching_others(version: int) -> None:
    other = "*mangle\n-A INPUT -j ACCEPT\nCOMMIT\n" + rules.iptables_install(1, version, SERVICES, {})[:-7]
    first = rules.iptables_install(0, version, SERVICES, parse_saved(other))
    saved = parse_saved(other + first.removeprefix("*mangle\n"))
    assert (first.count("--ctorigdst "), "\n-D " in first) == (1, False)
    assert rules.iptables_is_whole(0, version, SERVICES, saved)
    assert not rules.iptables_is_whole(0, version, (), saved)
    assert not rules.iptables_is_whole(0, version, {(address, port + 1) for address, port in SERVICES}, saved)
    assert not rules.iptables_is_whole(0, version, SERVICES, parse_saved(other))
    assert rules.iptables_install(0, version, SERVICES, saved).count("\n-D ") == 4
    removal = rules.iptables_remove(0, saved)
    assert (removal.count("\n-D "), removal.count("\n-X "), "RETRY1" in removal, "ACCEPT" in removal) == (4, 4, False, False)
    assert rules.iptables_remove(2, saved) == ""


def test_the_nft_table_is_updated_without_deleting_it() -> None:
    text = rules.nft_install(0, {("11.0.0.1", 80)})
    assert ("delete table" in text, text.count("add element")) == (False, 1)
    assert rules.nft_remove(3).endswith("delete table inet minuteman_retry3\n")
    listing = {
        "nftables": [
            {"set": {"name": "services4", "elem": [{"concat": ["11.0.0.1", 80]}]}},
            *[{"rule": {}}] * text.count("add rule"),
        ]
    }
    assert [rules.nft_is_whole(0, services, listing) for services in ({("11.0.0.1", 80)}, SERVICES)] == [True, False]
    assert not rules.nft_is_whole(0, {("11.0.0.2", 80)}, listing)
