"""Requests for the conntrack entries of some destinations, and the entries that come back."""

import struct
import sys
from ipaddress import ip_address

import pytest

from pyminuteman.addresses import IPV4, IPV6
from pyminuteman.host.kernel_calls import nfnetlink
from pyminuteman.host.kernel_calls.netlink import NESTED, attribute, attributes, messages

PLACES = {
    IPV4: (("10.0.0.9", 4711), ("11.0.0.1", 80), ("10.0.0.5", 8080)),
    IPV6: (("fd00::9", 4711), ("fd01::1", 80), ("fd00::5", 8080)),
}


def a_tuple(direction, source, destination):
    from_address, from_port, to_address, to_port = nfnetlink.pack_ends(source, destination)
    first = 1 if len(from_address) == 4 else 3
    addresses = attribute(1 | NESTED, attribute(first, from_address) + attribute(first + 1, to_address))
    ports = attribute(2 | NESTED, attribute(1, b"\6") + attribute(2, from_port) + attribute(3, to_port))
    return attribute(direction | NESTED, addresses + ports)


def tcp_details(state, client_flags=0):
    """As ``tcp_to_nlattr`` writes them. The flags are followed by a mask."""
    return attribute(4 | NESTED, attribute(1 | NESTED, attribute(1, bytes((state,))) + attribute(4, bytes((client_flags, 0)))))


def an_entry(family, state, status, client_flags):
    client, target, server = PLACES[family]
    payload = bytes(4) + a_tuple(1, client, target) + a_tuple(2, server, client) + attribute(3, status.to_bytes(4))
    return nfnetlink.tcp_entry_of(payload + tcp_details(nfnetlink.TCPState[state], client_flags))


@pytest.mark.parametrize("family", PLACES)
def test_an_entry_is_recognised_and_decoded(family):
    client, target, server = PLACES[family]
    payload = bytes(4) + a_tuple(1, client, target) + a_tuple(2, server, client) + attribute(3, (6).to_bytes(4))
    assert nfnetlink.ENDS[family].unpack_from(payload) == nfnetlink.pack_ends(target, server)
    assert nfnetlink.tcp_entry_of(payload) is None
    payload += attribute(7, (99).to_bytes(4)) + tcp_details(nfnetlink.TCPState.ESTABLISHED)
    flow, *rest = nfnetlink.tcp_entry_of(payload)
    assert (flow[1:4], rest) == (PLACES[family], [nfnetlink.TCPState.ESTABLISHED, 99, True, False])


def body_of(request):
    ((_, payload),) = messages(request)
    return payload


@pytest.mark.parametrize("family", PLACES)
def test_the_entries_for_a_knock_at_a_client(family):
    client, target, decoy = PLACES[family]
    ended = nfnetlink.tcp_entry_of(body_of(nfnetlink.add_ended(client, target, 120)))
    assert (ended.flow[1:5], ended[1:4]) == ((client, target, target, True), (nfnetlink.TCPState.TIME_WAIT, 120, True))
    redirection = nfnetlink.flow_of(
        nfnetlink.attributes_of_message(body_of(nfnetlink.add_redirection(target, decoy, client, 1)))
    )
    assert (redirection.client, redirection.target, redirection.seen_as) == (target, decoy, decoy)
    assert body_of(nfnetlink.delete_connection(target, decoy)) == body_of(nfnetlink.get_connection(target, decoy))
    for is_replaceable, details in (
        (True, {4: b"\x0c\x0c", 5: b"\x0c\x0c"}),
        (False, {1: b"\7", 4: b"\x08\x0c", 5: b"\x08\x0c"}),
    ):
        change = body_of(nfnetlink.set_replaceable(client, target, is_replaceable=is_replaceable))
        assert attributes(attributes(nfnetlink.attributes_of_message(change)[4])[1]) == details


@pytest.mark.parametrize(
    ("family", "others", "by_server", "flags"),
    [
        pytest.param(IPV4, [], True, [0b101010, 0b011001], id="all"),
        pytest.param(IPV4, [("10.0.0.5", 9090)], True, [0b101010, 0b001001], id="only what they share"),
        pytest.param(IPV4, [], False, [0b101010], id="an old kernel"),
        pytest.param(IPV6, [], True, [0b101000, 0b011000], id="never an IPv6 address"),
    ],
)
def test_what_the_kernel_filters_by(family, others, by_server, flags):
    _, target, server = PLACES[family]
    wanted = [nfnetlink.pack_ends(target, endpoint) for endpoint in (server, *others)]
    ((_, payload),) = messages(nfnetlink.list_connections(family, wanted, by_server=by_server))
    found = attributes(nfnetlink.attributes_of_message(payload)[25]).values()
    assert [int.from_bytes(value, sys.byteorder) for value in found] == flags


@pytest.mark.parametrize(
    ("state", "status", "client_flags", "is_check"),
    [
        pytest.param("CLOSE", 2, 0b0011, True, id="a check"),
        pytest.param("SYN_RECV", 2, 0b0011, False, id="still opening"),
        pytest.param("CLOSE", 6, 0b0011, False, id="assured"),
        pytest.param("CLOSE", 2, 0b0111, False, id="after a FIN"),
        pytest.param("CLOSE", 2, 0b1010, False, id="picked up after a flush"),
    ],
)
def test_only_a_reset_handshake_is_a_check(state, status, client_flags, is_check):
    assert an_entry(IPV4, state, status, client_flags).is_reset_handshake == is_check


@pytest.mark.parametrize("family", PLACES)
def test_a_check_is_looked_up_and_extended_by_its_original_tuple(family):
    client, target, _ = PLACES[family]
    named = bytes((family, 0, 0, 0)) + a_tuple(1, client, target)
    assert list(messages(nfnetlink.get_connection(client, target))) == [(0x101, named)]
    extension = nfnetlink.set_timeout(an_entry(family, "CLOSE", 2, 0).flow, 70)
    assert list(messages(extension)) == [(0x100, named + attribute(7, (70).to_bytes(4)))]


@pytest.mark.parametrize(("family", "address_type"), [(IPV4, 1), (IPV6, 4)])
def test_a_translation_is_a_new_entry_with_other_ends_and_a_fixed_timeout(family, address_type):
    """The numbers are those of ``nfnetlink_conntrack.h`` and ``nf_conntrack_common.h``."""
    client, seen_as, server = PLACES[family]
    decoy = server[0], 1024
    request = nfnetlink.add_translation(client, decoy, seen_as, server, 5)
    assert struct.unpack_from("=4xHH8xB", request) == (0x100, 0x605, family)  # REQUEST, ACK, EXCL and CREATE
    assert request[20:].startswith(a_tuple(1, client, decoy) + a_tuple(2, decoy, client))
    found = attributes(request[20:])
    for kind, (address, port) in (6, seen_as), (13, server):
        ports = attribute(3 | NESTED, attribute(1, port.to_bytes(2)))
        assert found[kind] == attribute(address_type, ip_address(address).packed) + ports
    assert (int.from_bytes(found[7]), int.from_bytes(found[3])) == (5, 0x408)  # IPS_FIXED_TIMEOUT and IPS_CONFIRMED
