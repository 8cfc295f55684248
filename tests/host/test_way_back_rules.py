"""The text of the rules for the way back. tests/kernel/test_kept_clients.py shows that they work."""

from dataclasses import replace
from ipaddress import ip_address, ip_network

from pyminuteman.host.interfaces.routing import Hop
from pyminuteman.host.way_back import rules
from pyminuteman.host.way_back.plan import Attachment, Neighbour, Offer, Plan, Ports, routed_elsewhere

IPV4, IPV6 = (Attachment((address,), "eth0", 2, bytes(6), 1500) for address in ("192.0.2.10", "2001:db8::10"))
OTHER = Neighbour(IPV4.lan, "n2", Offer("192.0.2.2", (b"\2" * 6,), ("192.0.2.2",)), 1)
PLAN = Plan((IPV4, IPV6), (OTHER,), frozenset(["192.0.2.2"]), insisting=frozenset([Ports("2001:db8::10", "tcp", "25")]))


def test_a_lone_node_needs_no_rules() -> None:
    assert (Plan((IPV4,)).is_needed, PLAN.is_needed) == (False, True)


def test_a_neighbour_gets_rules_only_on_its_lan_and_with_a_number() -> None:
    assert OTHER.version == 4
    assert rules.install(PLAN).count("goto arrived") == 1
    assert "ether saddr" not in rules.install(replace(PLAN, neighbours=(OTHER._replace(number=0),)))


def test_a_host_that_lacks_a_setting_answers_no_probe() -> None:
    assert rules.install(replace(PLAN, attachments=(IPV4._replace(answers=False), IPV6))).count("goto probe") == 1


def test_a_listing_is_read_without_what_traffic_changes() -> None:
    hosts = {"set": {"name": "tcp_hosts4", "elem": ["192.0.2.2"]}}
    listing = {"nftables": [{"metainfo": {}}, {"set": {"name": "lease", "elem": [2]}}, hosts]}
    assert rules.outline(listing) == [hosts]
    assert rules.returning_in(listing) == PLAN.returning


def test_networks_that_a_host_reaches_in_another_way_are_offered_and_stay_few() -> None:
    own, second = ip_address("192.0.2.1"), ip_address("10.1.0.1")
    ways = ("0.0.0.0/0", 3, None), ("192.0.2.0/24", 2, own), ("10.1.0.0/24", 2, second), ("10.9.0.0/24", 3, None)
    hops = [Hop(ip_network(network), device, source=source) for network, device, source in (*ways, ("fd00::/64", 3, None))]
    assert routed_elsewhere(hops, IPV4, str(own)) == ("10.1.0.0/24", "10.9.0.0/24")
    pods = [Hop(ip_network(f"10.244.0.{4 * number}/32"), 9) for number in range(64)]
    assert routed_elsewhere(pods, IPV4, str(own)) == ("10.244.0.0/24",)


def test_only_a_strict_host_cannot_serve_those_clients_by_tcp() -> None:
    for is_strict in (False, True):
        other = OTHER._replace(offer=OTHER.offer._replace(elsewhere=("10.9.0.0/24",), is_strict=is_strict))
        text = rules.install(replace(PLAN, neighbours=(other,)))
        assert [f"192.0.2.2 . {protocol} . 10.9.0.0/24" in text for protocol in ("udp", "tcp")] == [True, is_strict]
