"""Members that restart without a state directory, and so come back under a new id."""

import pytest
import trio

from pyminuteman.membership import MemberDown, MembershipConfig, MemberUp, PartitionSuspected, ViewChanged
from tests.membership.hosts import endpoint, running_hosts
from tests.support.virtual_time import on_virtual_clock


@pytest.mark.parametrize("size", [2, 4])
@pytest.mark.parametrize("pause", [0, 0.6, 4])
@on_virtual_clock
async def test_the_old_id_ends_before_the_new_one_is_up(size, pause):
    async with running_hosts(size, MembershipConfig(down_after_seconds=3)) as hosts:
        old = hosts.members[0].me.id
        await hosts.kill(0)
        await trio.sleep(pause)
        await hosts.start(0)
        await hosts.settle(2)
        await trio.sleep(5)
        for observer in range(1, size):
            last = [(type(news), news.record.id) for news in hosts.about("m0", observer)[-2:]]
            assert last == [(MemberDown, old), (MemberUp, hosts.members[0].me.id)]
        assert hosts.about("m0", 0) == []


@on_virtual_clock
async def test_members_that_share_only_a_name_or_an_endpoint_are_left_alone():
    async with running_hosts(3, MembershipConfig(down_after_seconds=30)) as hosts:
        await hosts.start(3, "m1")
        await hosts.kill(2)
        await hosts.start(2, "other")
        await hosts.settle()
        assert hosts.count(MemberDown) == 0


@pytest.mark.parametrize(("size", "moved_by"), [(4, 0), (10, 0), (6, 50)])
@on_virtual_clock
async def test_a_rolling_restart_leaves_a_quiet_cluster_that_still_heals(size, moved_by):
    async with running_hosts(size) as hosts:
        for number in range(size):
            await hosts.kill(number)
            await trio.sleep(0.5)
            await hosts.start(number + moved_by)
            await trio.sleep(1.5)
            assert hosts.count(PartitionSuspected) == 0
        await trio.sleep(15)
        changes = hosts.count(ViewChanged)
        await trio.sleep(30)
        assert hosts.count(ViewChanged) - changes <= 4  # two last free places may find each other late

        places = list(map(endpoint, hosts.members))
        for left in places[::2]:
            for right in places[1::2]:
                hosts.network.cut(left, right)
        await trio.sleep(8)
        assert bool(hosts.count(PartitionSuspected)) == (size > 4)
        hosts.network.mend()
        await hosts.settle(8)
