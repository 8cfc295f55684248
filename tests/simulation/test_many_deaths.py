"""Deaths that take the only links between halves of a cluster with them are known to both halves as soon as other deaths."""

import pytest

from pyminuteman.membership.effects import MemberStatus
from pyminuteman.testing.simulation import Simulation

NODES, DEAD = 40, 5
SECONDS = 0.35
"""The slowest of 60 seeds takes 0.25 s."""


@pytest.mark.parametrize("seed", [0, 10, 14, 20])
def test_five_of_forty_are_suspected_by_all_in_a_third_of_a_second(seed: int) -> None:
    world = Simulation(seed, nodes=NODES)
    world.run(seconds=12.0)
    dead = {process.node.me.id for process in world.processes[:DEAD]}
    for host in world.hosts[:DEAD]:
        world.kill(host)
    world.run(seconds=SECONDS)
    for process in world.processes:
        members = process.node.members()
        assert {members[node].status for node in dead} == {MemberStatus.SUSPECT}, process.node.me.name
        assert {member.status for node, member in members.items() if node not in dead} == {MemberStatus.ALIVE}
