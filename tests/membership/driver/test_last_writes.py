"""What a member has sent arrives although it stops at once, or else it says so."""

import pytest
import trio

from pyminuteman.kv import Assign, SharedKey, open_store
from pyminuteman.membership import NoContactAnswered, open_membership
from tests.support.memory_cluster import CONTACT, a_cluster
from tests.support.virtual_time import on_virtual_clock


def with_connect_delay(cluster, seconds, **more):
    arguments = cluster.arguments(9, **more)
    connect = arguments["transport"].connect

    async def slowly(to):
        await trio.sleep(seconds)
        return await connect(to)

    arguments["transport"].connect = slowly
    return open_membership(**arguments)


@pytest.mark.parametrize("leave_at_end", [True, False])
@on_virtual_clock
async def test_slow_transfers_are_finished(leave_at_end, caplog):
    async with a_cluster(3) as cluster, open_store(cluster.nodes[2]) as copy:
        inboxes = [node.subscribe("t") for node in cluster.nodes]
        async with with_connect_delay(cluster, 0.8, leave_at_end=leave_at_end) as job, open_store(job) as store:
            await trio.sleep(5)
            await store.update(SharedKey.register("r"), Assign(bytes(4000)))
            await job.multicast("t", bytes(4000))
            await job.unicast(cluster.nodes[0].me.id, "t", bytes(4000))
            began = trio.current_time()
        assert trio.current_time() - began < 1.5
        await trio.sleep(1)
        assert [len(inbox) for inbox in inboxes] == [2, 1, 1]
        assert copy.read(SharedKey.register("r")) == bytes(4000)
    assert not caplog.messages


@pytest.mark.parametrize("size", [10, 4000])
@on_virtual_clock
async def test_a_message_from_before_the_join_arrives(size, caplog):
    async with a_cluster(1) as cluster:
        inbox = cluster.nodes[0].subscribe("t")
        async with open_membership(**cluster.arguments(9)) as job:
            await job.multicast("t", bytes(size))
        assert len(inbox) == 1
    assert not caplog.messages


@on_virtual_clock
async def test_lost_datagrams_are_repaired_before_the_goodbye():
    async with a_cluster(2) as cluster:
        stays, job = cluster.nodes
        inbox = stays.subscribe("t")
        cluster.network.loss = 1
        for _ in range(200):
            await job.multicast("t", b"small")
        cluster.network.loss = 0
        await job.leave()
        assert len(inbox) == 200


@pytest.mark.parametrize("pause", [0, 6], ids=["under way", "given up"])
@on_virtual_clock
async def test_blocked_tcp_is_reported_in_time(pause, caplog):
    async with a_cluster(1) as cluster:
        async with with_connect_delay(cluster, 1000) as job:
            await job.wait_joined()
            await job.unicast(cluster.nodes[0].me.id, "t", bytes(4000))
            await trio.sleep(pause)
            began = trio.current_time()
        assert trio.current_time() - began < 3.2
        assert cluster.nodes[0].members()[job.me.id].status.value == "left"
    (warning,) = caplog.messages
    assert f"may not have arrived at {CONTACT} (transfers: 1)" in warning


@on_virtual_clock
async def test_blocked_udp_is_reported(caplog):
    async with a_cluster(1) as cluster:
        cluster.network.loss = 1
        async with open_membership(**cluster.arguments(9)) as job, open_store(job) as store:
            with pytest.raises(NoContactAnswered, match=f"{CONTACT}.*UDP"):
                await job.wait_joined(30)
            assert "no other member is reachable" in store.problem
            await job.multicast("t", b"")
    alone, lost = caplog.messages
    assert "UDP" in alone
    assert "have not arrived" in lost


@on_virtual_clock
async def test_the_only_member_waits_for_nobody(caplog):
    async with a_cluster(1) as cluster:
        await cluster.nodes[0].multicast("t", bytes(4000))
        began = trio.current_time()
    assert trio.current_time() - began < 0.2
    assert not caplog.messages
