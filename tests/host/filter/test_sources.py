"""Which routes get a fixed source. The kernel says what a direct connection has, in a network namespace of the test's own."""

import socket
from ipaddress import ip_address, ip_network
from random import Random
from types import SimpleNamespace

import pytest

from pyminuteman._system.local_addresses import address_towards
from pyminuteman.host.filter import source_rules
from pyminuteman.host.filter import sources as planning
from pyminuteman.host.filter.source_rules import SourceRules
from pyminuteman.host.interfaces import route_map, routing
from pyminuteman.host.interfaces.route_map import RouteMap, watch_routing
from pyminuteman.host.kernel_calls.netlink import receive_all
from tests.support.cluster.cluster_namespaces import ClusterNamespaces, why_no_cluster_namespaces
from tests.support.cluster.owned_namespaces import run_command, run_lines
from tests.support.tools import needs
from tests.support.waiting import until

IFF_RUNNING = 0x40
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


def wanted(*, is_followed=True):
    rules = SourceRules(None)
    if is_followed:
        rules.follow(None)
    rules.write(SimpleNamespace(set_sources=lambda _sources: None))
    assert rules.status() == []
    return rules.wanted


def found(*, is_followed=True):
    return [" ".join(source).strip() for source in wanted(is_followed=is_followed)]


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
    for source in (source for source in wanted() if source.address):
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
        ("route add 10.8.0.0/16 via 192.0.2.1", 1),
        ("route replace default via 192.0.2.9", 2),  # it covers 127.0.0.0/8, which is in another table
        ("route add blackhole 10.8.0.0/16", 1),
        ("link add box up type veth peer name inside; route add 10.8.0.1 dev box; link delete box", 1),
        ("address add 192.0.2.3/24 dev wan", "all"),
        ("address change fd00:1::2/64 dev wan nodad preferred_lft 0", "all"),
        ("rule add lookup 7", "all"),
        ("address change 192.0.2.2/24 dev wan valid_lft 900 preferred_lft 900", 0),
        ("address add 198.18.0.1 dev lo scope host", 0),
        ("link add box up type veth peer name inside; link set inside up", 0),
        ("nexthop add id 1 via 192.0.2.1 dev wan", 0),
    ],
)
def test_a_change_is_followed_by_questions_only_about_what_it_may_concern(ip, command, expected):
    ip(f"{LAN}; route add default via 192.0.2.1;" + ";".join(f"route add 10.7.{n}.0/24 via 192.0.2.1" for n in range(20)))
    with watch_routing(None) as watch:
        until(lambda: all(device.state & IFF_RUNNING for device in RouteMap(None).devices.values() if device.state))
        receive_all(watch)
        routes = RouteMap(None)
        list(routes.answers())
        ip(command)
        assert (len(list(routes.answers())) if routes.note(receive_all(watch)) else "all") == expected


@needs(why_no_cluster_namespaces())
@pytest.mark.parametrize("version", [4, 6])
def test_rules_that_follow_random_changes_give_the_sources_of_direct_connections(ip, version, monkeypatch):
    monkeypatch.setattr(planning, "_QUICKLY_REDONE", 0)  # as in a large table
    if version == 4:
        start, bits, gateway, usable = "10.8.{}.", 16, "192.0.2.1", ["192.0.2.2", "10.255.0.1", "10.255.0.2"]
    else:
        start, bits, gateway, usable = "fd08:0:{:x}::", 40, "fd00:1::1", ["fd00:1::2", "fd00:ff::1", "fd00:ff::2"]
    ip(f"{RACK}; address add 10.255.0.2/32 dev lo; address add fd00:ff::2/128 dev lo nodad")
    run_command(["ip", f"-{version}", "rule", "add", "to", f"{start.format(64)}0/{bits + 2}", "lookup", "7"])
    dice, rules, present = Random(version), SourceRules(None), set()  # noqa: S311 - a repeatable order
    with watch_routing(None) as watch:
        for _ in range(60):
            network = ip_network((f"{start.format(dice.randrange(128))}0", bits + dice.randrange(4)), strict=False)
            route = f"{network} table {dice.choice([7, 254])}"
            if route in present and dice.random() < 0.5:
                ip(f"route delete {route}")
                present.remove(route)
            else:
                way = "throw {}" if dice.random() < 0.15 else f"{{}} via {gateway} src {dice.choice(usable)}"
                ip(f"route replace {way.format(route)}")
                present.add(route)
            assert rules.follow(receive_all(watch)) is not None
            for address in (f"{start.format(number)}9" for number in range(0, 256, 32)):
                fitting = (rule for rule in rules.wanted if ip_address(address) in ip_network(rule.network))
                assert address_towards(address) in {None, next((rule.address for rule in fitting), "") or usable[0]}


@needs(why_no_cluster_namespaces())
def test_faults_and_limits_show_in_the_status(ip, monkeypatch):
    def reason():
        rules.write(firewall, reread=True)
        return "".join(step.reason for step in rules.status())

    ip(f"{RACK}; route add default via 192.0.2.1 src 10.255.0.1; address add 10.7.0.1 peer 0.0.0.0/32 dev tor")
    rules, written = SourceRules(None), []
    firewall = SimpleNamespace(set_sources=written.append)
    with monkeypatch.context() as patch:
        patch.setattr(routing, "decode_device", lambda _payload: {}["unforeseen"])
        assert ("cannot be read" in reason(), written) == (True, [])
    assert reason() == ""
    ip("link set wan down; link set wan name wan+; link set wan+ up; route add default via 192.0.2.1 src 10.255.0.1")
    assert "cannot name the device wan+" in reason()
    monkeypatch.setattr(route_map, "ROUTES_MAX", 1)
    assert reason().endswith(" routes")
    monkeypatch.setattr(source_rules, "SOURCES_MAX", 1)
    assert (reason().endswith(" rules"), written[-1]) == (True, ())


@needs(why_no_cluster_namespaces())
@pytest.mark.parametrize("prefix", [24, 32])
def test_without_a_daemon_an_address_that_may_float_is_no_fixed_source(ip, prefix):
    ip(f"{LAN}; address add 192.0.2.100/{prefix} dev wan; route add 10.8.0.0/16 via 192.0.2.1 src 192.0.2.100")
    fixed = "wan 10.8.0.0/16 192.0.2.100"
    assert (fixed in found(), fixed in found(is_followed=False)) == (True, False)
