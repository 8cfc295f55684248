"""The rules that given answers of the kernel lead to."""

from ipaddress import ip_address, ip_interface, ip_network
from socket import AF_INET, AF_INET6

import pytest

from pyminuteman.host.filter.sources import SOURCES_MAX, Fixing, Source, SourcePlan
from pyminuteman.host.interfaces.routing import Assigned, Device, Hop, Span

LO, WAN, VPN, ODD, GONE = range(1, 6)
DEVICES = {LO: Device("lo", False), WAN: Device("wan", False), VPN: Device("vpn", True), ODD: Device("@odd", False)}
ADDRESSES = [
    Assigned(device, ip_interface(text).ip, ip_interface(text).network)
    for device, texts in {WAN: "192.0.2.2/24 192.0.2.9/32 203.0.113.7/32 fd01::2/64", VPN: "10.9.0.2/24"}.items()
    for text in texts.split()
]


def note(plan, text, device=None, source=None, gateway=None):
    network = ip_network(text)
    span = Span.of(AF_INET if network.version == 4 else AF_INET6, int(network.network_address), network.prefixlen)
    plan.note(span, [Hop(network, device, gateway and ip_address(gateway), source and ip_address(source))] if device else [])


def fixed(plan):
    return [source for source in plan.sources() if source.device != "lo"]


@pytest.mark.parametrize(
    ("fixing", "expected"),
    [
        (Fixing.ALL, {"192.0.2.9", "203.0.113.7", "10.255.0.1", "10.9.0.2", "fd02::1"}),
        (Fixing.LASTING, {"203.0.113.7", "10.255.0.1", "fd02::1"}),
    ],
)
def test_which_addresses_become_fixed(fixing, expected):
    plan = SourcePlan(DEVICES, ADDRESSES, fixing)
    for number, source in enumerate([None, "192.0.2.2", "192.0.2.9", "203.0.113.7", "10.255.0.1"]):
        note(plan, f"10.{number}.0.0/16", WAN, source)
    note(plan, "fd08::/64", WAN, "fd02::1")
    note(plan, "10.9.0.0/24", VPN)
    for device in (LO, ODD, GONE):
        note(plan, f"10.20.{device}.0/24", device, "10.255.0.2")
    assert {source.address for source in fixed(plan)} == expected
    assert plan.odd_names == {"@odd"}


def test_many_routes_with_one_source_need_one_rule_and_an_exception_comes_and_goes():
    plan, usual = SourcePlan(DEVICES, ADDRESSES, Fixing.ALL), Source("wan", "0.0.0.0/0", "10.255.0.1")
    for number in range(200):
        note(plan, f"10.8.{number}.0/24", WAN, usual.address, "192.0.2.1")
    assert fixed(plan) == [usual]
    note(plan, "10.8.7.0/25", WAN)
    assert fixed(plan) == [Source("wan", "10.8.7.0/25", ""), usual]
    note(plan, "10.8.7.0/25")
    assert fixed(plan) == fixed(plan) == [usual]
    for number in range(200):
        note(plan, f"10.8.{number}.0/24")
    assert fixed(plan) == []


def test_the_search_for_rules_ends_soon_after_the_limit():
    plan = SourcePlan(DEVICES, ADDRESSES, Fixing.ALL)
    for number in range(1, SOURCES_MAX + 9):
        note(plan, f"{ip_address(number << 8)}/24", WAN, number)
    assert len(fixed(plan)) == SOURCES_MAX + 1


def test_open_flows_are_looked_at_only_if_a_network_gets_another_source():
    plan = SourcePlan(DEVICES, ADDRESSES, Fixing.ALL)
    note(plan, "10.8.0.0/16", WAN, "10.255.0.1")
    plan.has_moved = False
    note(plan, "10.7.0.0/16", WAN)
    note(plan, "10.8.1.0/24", WAN, "10.255.0.1")
    note(plan, "10.8.0.7/32", GONE)
    note(plan, "10.8.0.7/32", WAN, "10.255.0.1")
    note(plan, "10.8.0.0/16")
    assert not plan.has_moved
    note(plan, "10.8.2.1/32", VPN)
    assert plan.has_moved
