"""Who is shown as the holder of a floating address, and which problems are reported."""

from typing import Any

import pytest

from pyminuteman.addresses import NodeId
from pyminuteman.controller.floating.fitness import Fitness
from pyminuteman.controller.floating.peers import PREFIX, Peer, Role, encode
from pyminuteman.controller.floating.report import FloatingStatus, View, of_other_lans, problems
from pyminuteman.kv.store import Entry
from tests.support.controller.member_states import ALIVE, DOWN, members, record

MAC = bytes.fromhex("020000000002")
BROKEN = Fitness(broken=frozenset({"tcp://192.0.2.10:80"}))


def node(number: int, **role: Any) -> Peer:
    return Peer(NodeId(bytes([number]) * 16), f"n{number}", Role(1, **role))


def view(**known: Any) -> View:
    return View(**{"address": "192.0.2.10", "device": "eth0", "me": node(1, is_ready=True), **known})


HOLDER = node(2, holds=True, is_ready=True)


def test_a_standby_names_the_holder_and_has_no_problem() -> None:
    unfit = node(5, is_ready=True, fitness=BROKEN), node(6, is_ready=True, fitness=Fitness(forwards=False))
    seen = view(answerer=MAC, owner=HOLDER, peers=[HOLDER, node(3), node(4, is_ready=True), *unfit])
    assert seen.status() == FloatingStatus("192.0.2.10", "eth0", HOLDER.id, (node(1).id, node(4).id))
    assert list(problems(seen)) == []


def test_the_holder_of_another_lan_is_known_from_its_entry() -> None:
    other = record(2, "10.0.0.2")
    entries = [Entry(f"{PREFIX}192.0.2.{last}", other.id, encode(Role(1, holds=True))) for last in (10, 11)]
    assert list(of_other_lans(entries, members((other, ALIVE)), {"192.0.2.10"})) == [
        FloatingStatus("192.0.2.11", "", other.id, ())
    ]
    assert list(of_other_lans(entries, members((other, DOWN)), ())) == []


def test_a_node_that_answers_without_holding_is_named_and_is_no_holder() -> None:
    standby = node(3, is_ready=True)
    seen = view(answerer=MAC, owner=standby, peers=[standby])
    assert seen.holder is None
    assert seen.belongs_to_the_cluster
    assert dict(problems(seen))["answers"].startswith("n3 answers for 192.0.2.10 without holding it, from 02:00:00:00:00:02")
    assert view(answerer=MAC, owner=standby, peers=[standby, HOLDER]).holder == HOLDER
    assert list(problems(view(answerer=MAC, owner=standby))) == [], "while gossip is blocked, its entry may be old"


def test_a_node_without_a_link_says_why() -> None:
    ((_, text),) = problems(view(is_cut_off=True, link_fault="eth0 has no carrier"))
    assert text.startswith("this node cannot hold 192.0.2.10, because eth0 has no carrier. ")


def test_the_lan_counts_before_gossip() -> None:
    assert view(answerer=MAC, owner=HOLDER).holder == HOLDER, "its daemon is restarting"
    assert view(is_free=True, peers=[HOLDER]).status().holder is None, "it has just died"
    assert view(is_cut_off=True, peers=[HOLDER]).holder == HOLDER, "only gossip can tell"


@pytest.mark.parametrize(
    ("known", "is_ours"),
    [
        ({}, False),
        ({"is_cut_off": True}, False),
        ({"answerer": MAC}, False),
        ({"answerer": MAC, "peers": [HOLDER]}, False),
        ({"answerer": MAC, "owner": node(2, is_used_by_other=True)}, False),
        ({"is_free": True, "me": node(1, is_used_by_other=True)}, False),
        ({"is_free": True}, True),
        ({"answerer": MAC, "owner": HOLDER}, True),
        ({"is_cut_off": True, "peers": [HOLDER]}, True),
        ({"me": node(1, holds=True)}, True),
    ],
)
def test_an_address_is_announced_only_if_it_is_known_to_hide_no_other_machine(known: dict[str, Any], is_ours: bool) -> None:
    assert view(**known).belongs_to_the_cluster == is_ours


@pytest.mark.parametrize(
    ("known", "words"),
    [
        ({"is_free": True}, "no node holds 192.0.2.10, so outside clients are not served"),
        ({"has_vip": False}, "no VIP has it. Add one, such as tcp://192.0.2.10:80"),
        ({"has_vip": False, "address": "2001:db8::10"}, "tcp://[2001:db8::10]:80"),
        ({"me": node(1, holds=True), "peers": [HOLDER]}, "has 2 holders, n1, n2"),
        ({"answerer": MAC}, "the machine 02:00:00:00:00:02 on eth0 answers for it"),
        ({"answerer": MAC, "owner": node(2, is_used_by_other=True)}, "another program has given it to the host n2"),
        ({"me": node(1, is_used_by_other=True)}, "another program has given it to this host"),
        ({"fault": "it is the gateway"}, "this node cannot hold 192.0.2.10: it is the gateway"),
        ({"is_cut_off": True}, "on eth0 it hears nobody. Check"),
        ({"is_cut_off": True, "gateway": "192.0.2.254"}, "not even the gateway 192.0.2.254"),
        ({"me": node(1, holds=True, fitness=BROKEN), "obstacles": ["ufw"]}, "outside clients may not be served: ufw"),
        ({"peers": [HOLDER], "obstacles": ["ufw"]}, "if it had to take 192.0.2.10 over: ufw"),
        ({"peers": [node(2, holds=True, fitness=Fitness(forwards=False))]}, "does not forward. For the fix, type on n2"),
        ({"peers": [node(2, holds=True, fitness=BROKEN)]}, "type on n2: minuteman trace tcp://192.0.2.10:80"),
        ({"me": node(1, holds=True, fitness=BROKEN)}, "type: minuteman trace tcp://192.0.2.10:80"),
    ],
)
def test_each_fault_is_one_problem(known: dict[str, Any], words: str) -> None:
    ((_, text),) = problems(view(**known))
    assert words in text
