"""Which rule drops a packet, who owns it, and which line is advised, for rules in the shapes that firewall managers write."""

from dataclasses import replace
from typing import Any

import pytest

from pyminuteman.addresses import Endpoint
from pyminuteman.host.trace import advice, iptables_save, nft_listing
from pyminuteman.host.trace.legs import End, legs
from pyminuteman.host.trace.rules import Drop, Table, drops

WAY = legs(
    "tcp", End(Endpoint("172.17.0.2", 40000), "dock0"), End(Endpoint("10.0.0.5", 8080), "eth0"), Endpoint("11.0.0.1", 80)
)


def met(tables: list[Table]) -> list[Drop]:
    return list(drops(tables, [packet for leg in WAY for packet in leg]))


def iptables(closed: str, *rules: str) -> list[Drop]:
    """``closed`` is the chain whose policy is DROP."""
    policies = {chain: "DROP" if chain == closed else "ACCEPT" for chain in ("INPUT", "FORWARD", "OUTPUT")}
    chains = [f":{chain} {policies.get(chain, '-')} [0:0]" for chain in {*policies, *(rule.split()[0] for rule in rules)}]
    return met(
        iptables_save.parse_tables("\n".join(["*filter", *chains, *(f"[0:0] -A {rule}" for rule in rules)]), "iptables", 4)
    )


@pytest.mark.parametrize(
    ("rule", "certainties"),
    [
        ("-i dock+ -p tcp -m multiport --dports 22,70:90 -j ACCEPT", []),
        ("! -i dock0 -j ACCEPT", [True]),
        ("-p udp -m udp --dport 80 -j ACCEPT", [True]),
        ('-m comment --comment "not -j DROP" -m addrtype --dst-type LOCAL -j ACCEPT', []),
        ("-m iprange --src-range 172.17.0.1-172.17.0.9 -p tcp -m tcp --tcp-flags SYN,ACK SYN -j ACCEPT", []),
        ("-m state --state RELATED,ESTABLISHED -j ACCEPT", [True]),
        ("-m set --match-set friends src -j ACCEPT", [False]),
        ("-m limit --limit 3/min -j LOG", [True]),
    ],
)
def test_a_policy_is_certain_only_if_no_rule_may_accept(rule: str, certainties: list[bool]) -> None:
    assert [drop.is_certain for drop in iptables("INPUT", f"INPUT {rule}")] == certainties


def test_a_jump_comes_back_and_a_goto_does_not() -> None:
    assert iptables("INPUT", "INPUT -j sub", "INPUT -j ACCEPT", "sub -j RETURN", "sub -j DROP") == []
    assert len(iptables("INPUT", "INPUT -g sub", "INPUT -j ACCEPT", "sub -j RETURN")) == 1


@pytest.mark.parametrize(
    ("closed", "rules", "owner", "line"),
    [
        ("INPUT", ["INPUT -j ufw-before-input", "ufw-before-input -i lo -j ACCEPT"], "ufw", "ufw allow to 11.0.0.0/8"),
        ("", ["INPUT -j ufw-user-input", "ufw-user-input -j DROP"], "ufw", "ufw prepend allow to 11.0.0.0/8"),
        ("OUTPUT", ["OUTPUT -j ufw-before-output", "ufw-before-output -o lo -j ACCEPT"], "ufw", "ufw allow out to 10.0.0.5"),
        (
            "",
            ["INPUT -j INPUT_ZONES", "INPUT -j REJECT", "INPUT_ZONES -i lo -j ACCEPT"],
            "firewalld",
            "firewall-cmd --permanent",
        ),
        (
            "",
            [
                "FORWARD -j DOCKER-USER",
                "FORWARD -j DOCKER-ISOLATION",
                "DOCKER-USER -j RETURN",
                "DOCKER-ISOLATION -o dock0 -j DROP",
            ],
            "Docker",
            "iptables -I DOCKER-USER -m conntrack --ctorigdst 11.0.0.0/8 -j ACCEPT",
        ),
        ("", ["INPUT -j LOG", "INPUT -j DROP"], "iptables", "iptables -I INPUT 2 "),
    ],
)
def test_the_owner_and_its_line(closed: str, rules: list[str], owner: str, line: str) -> None:
    (drop,) = iptables(closed, *rules)
    assert advice.owner(drop) == owner
    assert advice.remedy(drop, "11.0.0.0/8").startswith(line)


@pytest.mark.parametrize(
    ("left", "right", "certainties"),
    [
        ({"payload": {"protocol": "ip", "field": "daddr"}}, {"prefix": {"addr": "11.0.0.0", "len": 8}}, []),
        ({"payload": {"protocol": "ip6", "field": "daddr"}}, "fd01::1", [True]),
        ({"payload": {"protocol": "tcp", "field": "dport"}}, {"set": [22, {"range": [81, 90]}]}, [True]),
        ({"ct": {"key": "status"}}, "dnat", [True]),
        ({"meta": {"key": "mark"}}, 7, [False]),
    ],
)
def test_a_table_of_firewalld(left: Any, right: Any, certainties: list[bool]) -> None:
    place = {"family": "inet", "table": "firewalld"}
    accept = [{"match": {"op": "==", "left": left, "right": right}}, {"accept": None}]
    listing = [
        {"chain": {**place, "name": "filter_INPUT", "type": "filter", "hook": "input", "prio": 10, "policy": "accept"}},
        {"rule": {**place, "chain": "filter_INPUT", "handle": 4, "expr": accept}},
        {"rule": {**place, "chain": "filter_INPUT", "handle": 5, "expr": [{"reject": {"type": "icmpx"}}]}},
    ]
    found = met(nft_listing.parse_tables({"nftables": listing}))
    assert [drop.is_certain for drop in found] == certainties
    assert all(advice.owner(drop) == "firewalld" and "address=11.0.0.1 " in advice.remedy(drop, "11.0.0.1") for drop in found)


def test_a_firewall_that_admits_some_clients_is_not_certain_to_drop_any_client() -> None:
    saved = (
        "*filter\n:INPUT DROP [0:0]\n:FORWARD DROP [0:0]\n[0:0] -A INPUT -s 10.7.0.0/16 -j ACCEPT\n"
        "[0:0] -A FORWARD -s 10.7.0.0/16 -j ACCEPT"
    )
    place = {"family": "inet", "table": "filter"}
    friends = {
        "op": "==",
        "left": {"payload": {"protocol": "ip", "field": "saddr"}},
        "right": {"prefix": {"addr": "10.7.0.0", "len": 16}},
    }
    listing = []
    for handle, hook in enumerate(("input", "forward")):
        listing.append({"chain": {**place, "name": hook, "type": "filter", "hook": hook, "prio": 0, "policy": "drop"}})
        listing.append({"rule": {**place, "chain": hook, "handle": handle, "expr": [{"match": friends}, {"accept": None}]}})
    packets = [replace(packet, is_of_any_client=True) for leg in WAY for packet in leg]
    for tables in (iptables_save.parse_tables(saved, "iptables", 4), nft_listing.parse_tables({"nftables": listing})):
        assert [drop.is_certain for drop in met(tables)] == [True, True]
        # The source of a reply is the backend, which is known.
        assert [(drop.packet.hook, drop.is_certain) for drop in drops(tables, packets)] == [("input", False), ("forward", True)]
