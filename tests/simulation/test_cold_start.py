"""Forty nodes start together, as after a power cut."""

from statistics import fmean

import pytest

from pyminuteman.membership.effects import MemberStatus
from pyminuteman.testing.simulation import Simulation

NODES = 40


def formed(seed: int) -> Simulation:
    world = Simulation(seed, nodes=NODES, start_within_seconds=2.0)
    world.run(seconds=2.01)
    while any(len(process.node.reachable) < NODES for process in world.processes):
        assert world.now < 10
        world.run(seconds=0.05)
    return world


def test_nobody_is_suspected_and_each_node_sends_few_versions_of_its_record() -> None:
    versions = []
    for seed in range(3):
        world = Simulation(seed, nodes=NODES, start_within_seconds=3.0)
        world.run(seconds=5.0)
        metrics = [process.node.metrics() for process in world.processes]
        assert all(counters["members_alive"] == NODES - 1 and not counters["suspicions_total"] for counters in metrics)
        versions.append(sum(counters["records_new_total"] for counters in metrics) / (NODES * (NODES - 1)))
    assert fmean(versions) < 4.6, "if every change of a link is published at once, it is more than five"


@pytest.mark.parametrize("seed", [0, 1])
def test_deaths_while_the_cluster_forms_are_noticed_as_soon_as_ever(seed: int) -> None:
    world = formed(seed)
    dead = {process.id for process in world.processes[-5:]}
    for host in world.hosts[-5:]:
        world.kill(host)
    world.run(seconds=1.5)
    for process in world.processes:
        members = process.node.members()
        assert {members[node].status for node in dead} == {MemberStatus.DOWN}
        assert {member.status for node, member in members.items() if node not in dead} == {MemberStatus.ALIVE}
