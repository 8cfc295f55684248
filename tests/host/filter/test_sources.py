"""Which routes get a fixed source. The kernel says what a direct connection has, in a network namespace of the test's own."""

import socket
from ipaddress import ip_address, ip_network
from types import SimpleNamespace

import pytest

from pyminuteman.host import source_rules
from pyminuteman.host.filter.sources import SOURCES_MAX, Source, sources_for
from pyminuteman.host.interfaces import routing
from pyminuteman.host.interfaces.routing import Device, Hop, Routing, is_news, read_routing, watch_routing
from tests.support.cluster.cluster_namespaces import ClusterNamespaces, why_no_cluster_namespaces
from tests.support.cluster.owned_namespaces import run_lines
from tests.support.tools import needs

LAN = """link add wan up type veth peer name other; link set other up
    address add 192.0.2.2/24 dev wan; address add fd00:1::2/64 dev wan nodad"""
RACK = f"""{LAN}; address add 10.255.0.1/32 dev lo; address add fd00:ff::1/128 dev lo nodad
    link add up1 up type veth peer name tor; link set tor up; address add 10.1.0.1/31 dev up1"""


@pytest.fixture
def ip():
    """Runs commands in a namespace that has only lo, and that the test is in."""
    with ClusterNamespaces(1, ipv6=True) as namespaces, namespaces.inside(0):

        def run(text):
            run_lines(filter(None, map(str.strip, text.replace("\n", ";").split(";"))), namespace=namespaces.namespace(0))

        run("link delete eth0")
        yield run


def found(*, is_followed=True):
    return [" ".join(source).strip() for source in sources_for(read_routing(None), is_followed=is_followed)]


def direct_source(address):
    with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM) as probe:
        probe.connect((address, 9))
        return probe.getsockname()[0]


@needs(why_no_cluster_namespaces())
@pytest.mark.parametrize(
    ("commands", "expected"),
    [
        pytest.param(f"{LAN}; route add default via 192.0.2.1 src 192.0.2.2; route add default via fd00:1::1", [], id="lan"),
        pytest.param(f"{LAN}; address add 192.0.2.3/24 dev wan; address add 198.18.0.1 dev lo scope host", [], id="aliases"),
        pytest.param(f"{LAN}; address add 10.0.0.2/24 dev other", ["lo 192.0.2.2/32 192.0.2.2"], id="two interfaces"),
        pytest.param(
            f"{LAN}; address add 192.0.2.3/24 dev wan; route add 10.8.0.0/16 via 192.0.2.1 src 192.0.2.3",
            ["wan 10.8.0.0/16 192.0.2.3"],
            id="a second address",
        ),
        pytest.param(
            f"""{RACK}; route add default src 10.255.0.1 nexthop via 192.0.2.1 nexthop via 10.1.0.0
            route add default via fd00:1::1 src fd00:ff::1""",
            [
                *("lo 192.0.2.2/32 192.0.2.2", "lo 10.1.0.1/32 10.1.0.1", "wan 192.0.2.0/24", "wan 0.0.0.0/0 10.255.0.1"),
                *("up1 10.1.0.0/31", "up1 0.0.0.0/0 10.255.0.1", "wan fd00:1::/64", "wan ::/0 fd00:ff::1"),
            ],
            id="a rack with two uplinks",
        ),
        pytest.param(
            f"""{LAN}; address add 192.0.2.3/24 dev wan; route add default via 192.0.2.1
            route add 10.7.0.0/16 via 192.0.2.1 src 192.0.2.3 table 7; rule add fwmark 7 lookup 7
            route add 10.8.0.0/16 via 192.0.2.1 src 192.0.2.3 table 1008; rule add lookup 1008""",
            ["wan 10.8.0.0/16 192.0.2.3"],
            id="further tables",
        ),
    ],
)
def test_only_routes_on_which_masquerading_is_wrong_get_a_source(ip, commands, expected):
    ip(commands)
    assert sorted(found()) == sorted(expected)
    sources = sources_for(read_routing(None), is_followed=True)
    for source in (source for source in sources if source.address):
        network = ip_network(source.network)
        assert direct_source(str(network[network.num_addresses // 3])) == source.address


@needs(why_no_cluster_namespaces())
def test_a_tunnel_gets_one_only_while_its_address_is_followed(ip):
    ip("link add vpn up type vxlan id 1 dstport 4789; address add 10.9.0.2/24 dev vpn; address add fd00:9::2/64 dev vpn nodad")
    assert (found(), found(is_followed=False)) == (["vpn 0.0.0.0/0 10.9.0.2", "vpn ::/0 fd00:9::2"], [])


@needs(why_no_cluster_namespaces())
@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("route add 10.8.0.0/16 via 192.0.2.1", True),
        ("address add 192.0.2.3/24 dev wan", True),
        ("address change fd00:1::2/64 dev wan nodad preferred_lft 0", True),
        ("rule add lookup 7", True),
        ("address change 192.0.2.2/24 dev wan valid_lft 900 preferred_lft 900", False),
        ("address add 198.18.0.1 dev lo scope host", False),
        ("link add box up type veth peer name inside; link set inside up", False),
    ],
)
def test_only_changes_that_may_matter_cause_a_reading(ip, command, expected):
    ip(LAN)
    known = read_routing(None)
    with watch_routing() as watch:
        ip(command)
        datagrams = []
        with pytest.raises(BlockingIOError):
            datagrams.extend(iter(lambda: watch.recv(65536), b""))
    assert any(is_news(datagram, known) for datagram in datagrams) is expected


def test_many_routes_with_one_source_need_one_rule_and_too_many_rules_are_reported(monkeypatch):
    def hops(sources):
        return [Hop(ip_network((number << 8, 24)), 2, None, ip_address(source)) for number, source in enumerate(sources, 1)]

    devices = {2: Device("eth0", is_tunnel=False)}
    assert sources_for(Routing(devices, [], hops([1] * 5000)), is_followed=True) == (Source("eth0", "0.0.0.0/0", "0.0.0.1"),)
    for many, words in (hops(range(1, SOURCES_MAX + 9)), "rules"), (None, f"{routing.ROUTES_MAX:,} routes"):
        monkeypatch.setattr(source_rules, "read_routing", lambda _netns, many=many: Routing(devices, [], many))
        rules, written = source_rules.SourceRules(None), []
        rules.write(SimpleNamespace(set_sources=written.append), reread=True)
        assert written == [()]
        assert words in rules.status()[0].reason


@needs(why_no_cluster_namespaces())
@pytest.mark.parametrize("prefix", [24, 32])
def test_without_a_daemon_an_address_that_may_float_is_no_fixed_source(ip, prefix):
    ip(f"{LAN}; address add 192.0.2.100/{prefix} dev wan; route add 10.8.0.0/16 via 192.0.2.1 src 192.0.2.100")
    fixed = "wan 10.8.0.0/16 192.0.2.100"
    assert (fixed in found(), fixed in found(is_followed=False)) == (True, False)
