"""Named scenarios of the election, on a simulated LAN.

The simulated driver fails any of them in which ``due`` makes it spin.
"""

import pytest

from pyminuteman.controller.floating.election import Election, Move
from pyminuteman.host.floating.packets import Kind, Packet
from tests.simulation.worlds import lan_faults as faults
from tests.simulation.worlds.lan import Lan, LanNode, Machine
from tests.simulation.worlds.lan_faults import Fault, addresses_of, check_rates, check_served, clients_of, settled_lan

ADDRESS, SECOND, THIRD = addresses_of(3)
CUTS = (faults.silent_link, faults.no_carrier, faults.cannot_send, faults.cannot_receive)
SEEDS = range(4)
"""Enough for either of two nodes to have the lower MAC address."""


def holder_of(lan: Lan, address: str = ADDRESS) -> LanNode:
    (holder,) = lan.holders(address)
    assert isinstance(holder, LanNode)
    return holder


def standby_of(lan: Lan) -> LanNode:
    return next(node for node in lan.nodes if not node.addresses)


def election_of(node: LanNode) -> Election:
    assert node.election is not None
    return node.election


def moves_in(lan: Lan, seconds: float) -> list[tuple[LanNode, Move]]:
    before = len(lan.moves)
    lan.run(seconds)
    return [(node, move) for _, node, move in lan.moves[before:]]


def takers_in(lan: Lan, seconds: float) -> list[LanNode]:
    return [node for node, move in moves_in(lan, seconds) if move.is_taken]


def kill_gateway(lan: Lan) -> None:
    assert lan.gateway is not None
    lan.gateway.is_running = False


# The holder fails


@pytest.mark.parametrize("fault", [faults.dead, faults.paused_with_clock, *CUTS])
@pytest.mark.parametrize("nodes", [2, 3])
def test_a_standby_takes_over_within_a_second_and_keeps_the_address(fault: Fault, nodes: int) -> None:
    for seed in SEEDS:
        lan = settled_lan(seed, nodes)
        old = holder_of(lan)
        repair = fault(old)
        (new,) = takers_in(lan, 0.9)
        assert [client.cache[ADDRESS] for client in clients_of(lan)] == [new, new]
        lan.run(3)
        repair()
        lan.run(5)
        check_served(lan, [ADDRESS])
        check_rates(lan)
        if fault is not faults.paused_with_clock:  # such a host cannot know that it was away
            assert holder_of(lan) is new


def test_fifty_nodes_are_as_quick_and_as_quiet_as_two() -> None:
    lan = settled_lan(0, 50)
    lan.loss = 0.05
    assert not moves_in(lan, 3)
    lan.loss = 0
    for node in lan.nodes:
        node.start()
    assert not moves_in(lan, 3)
    holder_of(lan).die()
    assert len(takers_in(lan, 0.9)) == 1
    assert not moves_in(lan, 2)
    check_served(lan, [ADDRESS])
    check_rates(lan)


def test_only_one_standby_asks() -> None:
    lan = settled_lan(0, 8)
    for node in lan.nodes:
        node.busiest = 0
    lan.run(5)
    assert sum(node.busiest > 0 for node in lan.nodes if not node.addresses) == 1


@pytest.mark.parametrize(("addresses", "seconds"), [(2, 0.9), (16, 3.5)])
def test_all_addresses_move_to_one_node(addresses: int, seconds: float) -> None:
    lan = settled_lan(1, 5, addresses)
    holder_of(lan).die()
    takers = takers_in(lan, seconds)
    assert takers == [takers[0]] * addresses
    lan.run(5)
    check_served(lan, addresses_of(addresses))
    check_rates(lan)


@pytest.mark.parametrize("fault", [faults.frozen, faults.killed])
def test_without_its_daemon_a_host_holds_until_the_lease_ends(fault: Fault) -> None:
    lan = settled_lan(0, 3)
    repair = fault(holder_of(lan))
    assert not moves_in(lan, 8.9)
    (new,) = takers_in(lan, 2)
    repair()
    assert not takers_in(lan, 3)
    assert holder_of(lan) is new


def test_a_deleted_lease_is_put_back() -> None:
    lan = settled_lan(0, 2)
    faults.lease_deleted(holder_of(lan))
    assert not moves_in(lan, 2)
    check_served(lan, [ADDRESS])


def test_a_deleted_lease_is_not_put_back_once_another_node_has_the_address() -> None:
    lan = settled_lan(0, 2)
    old, new = holder_of(lan), standby_of(lan)
    election = election_of(old)
    election.receive(Packet(Kind.ANNOUNCEMENT, ADDRESS, new.mac), old.now)
    election.note_missing(ADDRESS, has_expired=False, now=old.now)
    assert not election.held


def test_clients_learn_a_new_mac_address() -> None:
    lan = settled_lan(0, 1)
    node = holder_of(lan)
    election_of(node).change_mac(b"newmac", node.now)
    assert Packet(Kind.ANNOUNCEMENT, ADDRESS, b"newmac") in election_of(node).step(node.now)


# The witness


@pytest.mark.parametrize(
    ("fault", "has_gateway"), [(faults.silent_link, True), (faults.no_carrier, True), (faults.no_carrier, False)]
)
def test_a_restart_of_the_switch_moves_nothing_and_causes_no_storm(fault: Fault, has_gateway: bool) -> None:
    lan = settled_lan(0, 50, has_gateway=has_gateway)
    holder, before = holder_of(lan), len(lan.moves)
    repairs = [fault(node) for node in lan.nodes]
    assert not moves_in(lan, 3)
    for repair in repairs:
        repair()
    lan.run(3)
    # Without a carrier the holder lets go, and then takes the address back.
    assert [node for _, node, _ in lan.moves[before:]] == ([holder, holder] if fault is faults.no_carrier else [])
    assert holder_of(lan) is holder
    assert not any(election_of(node).is_cut_off for node in lan.nodes)
    check_rates(lan)


@pytest.mark.parametrize("seed", range(20))
def test_the_holder_gets_its_addresses_back_from_a_switch_that_forwards_late(seed: int) -> None:
    """As under spanning tree, the ports have a carrier for some time before they forward."""
    lan = settled_lan(seed, 3, 1 + seed % 3)
    holder = holder_of(lan)
    plugs = [faults.no_carrier(node) for node in lan.nodes]
    repairs = [faults.silent_link(node) for node in lan.nodes]
    for repair in (*plugs, lambda: lan.run(5 + lan.rng.random()), *repairs):
        repair()
    assert set(takers_in(lan, 5)) == {holder}
    check_served(lan, sorted(holder.floating))


def test_a_holder_without_a_carrier_lets_go_at_once_and_alone() -> None:
    lan = settled_lan(0, 1)
    holder = holder_of(lan)
    faults.no_carrier(holder)
    assert not holder.addresses
    assert lan.moves[-1][2] == Move(ADDRESS, is_taken=False, reason="it has no carrier")


@pytest.mark.parametrize(("wait_seconds", "flap_seconds"), [(0.3, 0.1), (3.0, 2.5)])
@pytest.mark.parametrize("seed", range(10))
def test_a_short_flap_of_the_holders_carrier_moves_nothing(seed: int, wait_seconds: float, flap_seconds: float) -> None:
    lan = settled_lan(seed, 3, wait_seconds=wait_seconds)
    holder = holder_of(lan)
    repair = faults.no_carrier(holder)
    assert not moves_in(lan, flap_seconds)
    repair()
    assert takers_in(lan, 0.5) == [holder]
    assert not moves_in(lan, 5)


# Patient standbys


@pytest.mark.parametrize("wait_seconds", [1.0, 3.0, 8.0])
@pytest.mark.parametrize("addresses", [1, 3])
def test_a_patient_standby_waits_for_as_long_as_it_was_told_and_no_longer(wait_seconds: float, addresses: int) -> None:
    for seed in SEEDS:
        lan = settled_lan(seed, 3, addresses, wait_seconds=wait_seconds)
        resume = faults.paused(holder_of(lan))
        assert not moves_in(lan, wait_seconds - 0.3)  # the last question that it would answer comes a little before the end
        resume()
        assert not moves_in(lan, 3)
        holder_of(lan).die()
        assert not moves_in(lan, wait_seconds - 0.05)
        assert len(takers_in(lan, 1.5)) == addresses
        check_rates(lan)


@pytest.mark.parametrize("fault", [faults.drained, faults.not_serving])
def test_a_patient_standby_does_not_wait_for_a_holder_that_has_let_go(fault: Fault) -> None:
    for seed in SEEDS:
        lan = settled_lan(seed, 2, 2, wait_seconds=8)
        standby = standby_of(lan)
        fault(holder_of(lan))
        assert takers_in(lan, 1.5) == [standby, standby]


def test_without_a_gateway_the_survivor_of_two_takes_over() -> None:
    lan = settled_lan(0, 2, has_gateway=False)
    holder_of(lan).die()
    assert takers_in(lan, 0.9)


@pytest.mark.parametrize("seconds", [0.7, 5])
def test_without_a_gateway_a_standby_that_was_cut_off_gives_way(seconds: float) -> None:
    for seed in SEEDS:
        lan = settled_lan(seed, 2, has_gateway=False)
        holder, standby = holder_of(lan), standby_of(lan)
        repair = faults.silent_link(standby)
        for _ in range(10):
            clients_of(lan)[0].look_up(ADDRESS)
            lan.run(seconds / 10)
        assert standby.has(ADDRESS)
        repair()
        lan.run(4)
        assert holder_of(lan) is holder
        check_served(lan, [ADDRESS])


def test_without_a_gateway_a_node_waits_for_its_carrier() -> None:
    lan = Lan(0, has_gateway=False)
    node = LanNode(lan, [ADDRESS])
    repair = faults.no_carrier(node)
    assert not moves_in(lan, 3)
    assert election_of(node).is_cut_off
    repair()
    assert takers_in(lan, 2.2) == [node]


def test_a_gateway_that_has_long_been_dead_delays_no_takeover() -> None:
    lan = settled_lan(0, 2)
    kill_gateway(lan)
    assert not moves_in(lan, 9)
    holder_of(lan).die()
    assert takers_in(lan, 0.9)


def test_if_the_gateway_dies_with_the_holder_the_standbys_are_each_others_witnesses() -> None:
    lan = settled_lan(0, 3)
    kill_gateway(lan)
    holder_of(lan).die()
    assert len(takers_in(lan, 0.9)) == 1
    check_rates(lan)


def test_a_node_that_is_cut_off_no_longer_waits_for_a_gateway_whose_route_has_gone() -> None:
    lan = settled_lan(0, 2)
    standby = standby_of(lan)
    kill_gateway(lan)
    holder_of(lan).die()
    assert not moves_in(lan, 5)
    election_of(standby).link.gateway = None
    assert takers_in(lan, 3) == [standby]


def test_a_node_that_hears_nobody_waits_for_a_client() -> None:
    lan = settled_lan(0, 2)
    standby = standby_of(lan)
    kill_gateway(lan)
    holder_of(lan).die()
    assert not moves_in(lan, 5)
    assert election_of(standby).is_cut_off
    assert election_of(standby).answerer(ADDRESS) is None
    # A client's ARP request is decoded as the announcement of its own address.
    election_of(standby).receive(Packet(Kind.ANNOUNCEMENT, "192.0.2.7", b"client"), standby.now)
    standby.wake()
    assert takers_in(lan, 0.5) == [standby]


def test_a_standby_that_cannot_send_is_not_misled_by_clients() -> None:
    lan = settled_lan(0, 2)
    faults.cannot_send(standby_of(lan))
    for _ in range(50):
        clients_of(lan)[0].look_up(ADDRESS)
        assert not moves_in(lan, 0.1)


# Splits


@pytest.mark.parametrize("addresses", [1, 3])
@pytest.mark.parametrize("gateway_side", [0, 1])
def test_both_sides_of_a_split_are_served_and_one_holder_remains(addresses: int, gateway_side: int) -> None:
    for seed in SEEDS:
        lan = settled_lan(seed, 3, addresses)
        assert lan.gateway is not None
        heal = faults.split_off(holder_of(lan))
        lan.gateway.side = gateway_side
        lan.run(2 if gateway_side and addresses > 1 else 1.2)
        check_served(lan, addresses_of(addresses))
        lan.run(3)
        heal()
        lan.gateway.side = 0
        assert not takers_in(lan, 5)
        check_served(lan, addresses_of(addresses))
        check_rates(lan)


def test_clients_of_a_rival_that_died_in_a_split_come_back() -> None:
    lan = settled_lan(0, 2)
    standby = standby_of(lan)
    heal = faults.split_off(holder_of(lan))
    assert takers_in(lan, 1) == [standby]
    standby.die()
    heal()
    lan.run(12)
    check_served(lan, [ADDRESS])


def test_a_holder_that_cannot_hear_does_not_draw_the_clients_back() -> None:
    lan = settled_lan(0, 2)
    faults.cannot_receive(holder_of(lan))
    (new,) = takers_in(lan, 0.9)
    for _ in range(150):
        lan.run(0.1)
        assert clients_of(lan)[0].cache[ADDRESS] is new


# Fitness


def test_a_drained_holder_hands_over_to_the_fittest_and_it_stays_there() -> None:
    lan = settled_lan(0, 5, 2)
    old = holder_of(lan)
    fittest = standby_of(lan)
    for node in lan.nodes:
        node.handicap = 0 if node is fittest else 10
    repair = faults.drained(old)
    old.is_frozen = True  # so that the standbys have sorted themselves out
    lan.run(1.5)
    old.thaw()
    assert takers_in(lan, 2) == [fittest, fittest]
    repair()
    assert not moves_in(lan, 3)


@pytest.mark.parametrize("fault", [faults.dead, faults.cannot_receive, faults.not_serving])
def test_a_drained_holder_keeps_the_address_if_its_successor_cannot_take_it(fault: Fault) -> None:
    lan = settled_lan(0, 2)
    fault(standby_of(lan))
    lan.run(1)
    faults.drained(holder_of(lan))
    assert not moves_in(lan, 4)


def test_an_address_is_held_only_while_it_is_served() -> None:
    lan = settled_lan(0, 1, 2)
    node = holder_of(lan)
    node.served = None
    assert not moves_in(lan, 1)
    node.served = frozenset([SECOND])
    assert [move.address for _, move in moves_in(lan, 8)] == [ADDRESS]
    assert election_of(node).is_free(ADDRESS)
    node.served = node.floating
    assert takers_in(lan, 0.9) == [node]


def test_nodes_with_different_lists_cover_all_addresses() -> None:
    for seed in SEEDS:
        lan = Lan(seed)
        first = LanNode(lan, [ADDRESS, SECOND, THIRD])
        lan.run(4)
        others = [LanNode(lan, addresses) for addresses in ([ADDRESS], [ADDRESS, SECOND], [THIRD])]
        assert not moves_in(lan, 4)
        first.die()
        assert len(takers_in(lan, 2.5)) == 3
        assert holder_of(lan, SECOND) is others[1]
        check_rates(lan)


# Strangers


@pytest.mark.parametrize("used", [ADDRESS, SECOND])
def test_the_address_of_a_stranger_is_never_taken(used: str) -> None:
    lan = Lan(0)
    lan.loss = 0.05
    stranger = Machine(lan, "other", [used])
    nodes = [LanNode(lan, [ADDRESS, SECOND, THIRD]) for _ in range(3)]
    lan.run(15)
    assert [election_of(node).answerer(used) for node in nodes] == [stranger.mac] * 3
    holder_of(lan, THIRD).die()
    lan.run(3)
    assert used not in [move.address for _, _, move in lan.moves]
    stranger.addresses.clear()
    lan.run(2)
    assert holder_of(lan, used)


def test_an_address_that_is_served_later_is_asked_for_again() -> None:
    lan = Lan(0)
    node = LanNode(lan, [ADDRESS])
    repair = faults.not_serving(node)
    lan.run(2)
    Machine(lan, "other", [ADDRESS])
    repair()
    assert not moves_in(lan, 7)


def test_a_stranger_that_takes_one_address_wins_only_that() -> None:
    lan = settled_lan(0, 2, 3)
    holder = holder_of(lan)
    stranger = Machine(lan, "other", [SECOND])
    assert moves_in(lan, 8) == [(holder, Move(SECOND, False, stranger.mac, "another machine answers for it too"))]


def test_a_late_answer_about_another_address_does_not_decide_a_conflict() -> None:
    lan = settled_lan(0, 1, 2)
    node = holder_of(lan)
    election = election_of(node)
    election.receive(Packet(Kind.ANSWER, ADDRESS, b"rival1"), node.now)
    election.receive(Packet(Kind.ANSWER, SECOND, b"rival2"), node.now + 5)
    assert election.held == {ADDRESS, SECOND}
