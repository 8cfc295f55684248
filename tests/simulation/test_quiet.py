"""A cluster stays quiet when nothing happens, and when one of its nodes receives nothing."""

import pytest

from pyminuteman.membership.effects import MemberStatus
from pyminuteman.membership.protocol.node import MembershipNode
from pyminuteman.testing.simulation import Simulation


def total(world: Simulation, metric: str) -> float:
    nodes = [process.node for process in world.processes]
    return sum(node.metrics()[metric] for node in nodes if isinstance(node, MembershipNode) and metric in node.metrics())


@pytest.mark.parametrize("nodes", [3, 5, 12])
def test_an_idle_node_sends_at_most_twelve_datagrams_a_second(nodes: int) -> None:
    world = Simulation(1, nodes=nodes)
    world.run(seconds=10)
    before = sum(process.datagrams_sent for process in world.processes)
    world.run(seconds=5)
    sent = sum(process.datagrams_sent for process in world.processes) - before
    assert 9 <= sent / nodes / 5 <= 12


@pytest.mark.parametrize("was_member", [True, False])
def test_a_deaf_node_displaces_no_link_and_returns_when_it_hears(*, was_member: bool) -> None:
    world = Simulation(1, nodes=12)
    world.run(seconds=5)
    deaf = world.hosts[-1] if was_member else world.add_host()
    world.cut(world.hosts[:-1], [deaf])
    if not was_member:
        world.start(deaf)
    world.run(seconds=3)
    before = total(world, "links_lost_replaced_total")
    world.run(seconds=10)
    assert total(world, "links_lost_replaced_total") == before > 0
    world.heal()
    world.run(seconds=3)
    for process in world.processes:
        assert [member.status for member in process.node.members().values()] == [MemberStatus.ALIVE] * (len(world.hosts) - 1)


@pytest.mark.parametrize("nodes", [5, 8])
def test_a_cut_of_half_a_second_marks_nobody_down(nodes: int) -> None:
    for seed in range(6):
        world = Simulation(seed, nodes=nodes)
        world.run(seconds=5 + seed * 0.059)
        world.cut(world.hosts[:-1], world.hosts[-1:])
        world.cut(world.hosts[-1:], world.hosts[:-1])
        world.run(seconds=0.5)
        world.heal()
        for _ in range(40):
            world.run(seconds=0.03)
            statuses = {member.status for process in world.processes for member in process.node.members().values()}
            assert MemberStatus.DOWN not in statuses
        assert statuses == {MemberStatus.ALIVE}
