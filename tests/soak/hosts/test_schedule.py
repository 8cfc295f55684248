from itertools import islice

import pytest

from tests.soak.hosts.choices import RESTART_SETTINGS
from tests.soak.hosts.schedule import LOSSES, HostPlanner
from tests.soak.hosts.world import HostWorld
from tests.soak.steps import Step
from tests.support.sites.soak_seed import SEED, STEPS


def rounds(seed: int, size: int = 2) -> list[list[Step]]:
    return list(islice(HostPlanner(seed, size).rounds(), 4))


def test_the_seed_alone_decides_the_steps() -> None:
    assert rounds(1) == rounds(1)
    assert rounds(1) != rounds(2)


@pytest.mark.parametrize("size", [1, 2, 3])
def test_each_round_has_each_loss_with_and_without_a_daemon(size: int) -> None:
    world = HostWorld(size)
    for steps in rounds(size, size):
        losses = set()
        for step in steps:
            world.apply(step)
            if step.kind in LOSSES:
                losses.add((step.kind, world.hosts[step.nodes[0]].is_running))
        assert len(losses) == 2 * len(LOSSES)
        assert all(host.is_running for host in world.hosts)


def test_the_seed_of_ci_has_what_it_was_chosen_for() -> None:
    steps, world, keys = rounds(SEED, 1)[0], HostWorld(1), []
    for step in steps:
        world.apply(step)
        keys += step.changes
    assert len(steps) >= STEPS, "a second round would take too long"
    assert set(RESTART_SETTINGS) <= set(keys)
    assert keys.index("host.device") < keys.index("host.announce"), "old addresses would go with the old device"
    assert world.hosts[0].settings["host.masquerade"] == "iptables"
    assert {vip.get("forward") for vip in world.vips.values()} == {None, "route", "tunnel"}
