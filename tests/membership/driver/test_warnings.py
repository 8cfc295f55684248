"""What a member logs about lost messages and its own address, and when it stays silent."""

import queue
from concurrent.futures import ThreadPoolExecutor

import pytest
import trio

from pyminuteman.membership import LocalProtocolError, NoContactAnswered, open_membership
from pyminuteman.membership.driver.failed_joins import FailedJoins
from pyminuteman.membership.driver.subscriptions import PacketInbox
from pyminuteman.membership.effects import Delivered
from tests.membership.hosts import endpoint, running_hosts
from tests.membership.support import make_peer
from tests.support.memory_transport import MemoryTransport
from tests.support.virtual_time import on_virtual_clock

LARGE = bytes(5000)


@on_virtual_clock
async def test_a_burst_fits_and_a_full_subscription_is_logged_once(caplog):
    async with running_hosts(2) as hosts:
        usual, small = hosts.members[1].subscribe("news"), hosts.members[1].subscribe("news", size=10)
        for _ in range(1000):
            await hosts.members[0].multicast("news", b"x")
        await trio.sleep(1)
        assert (len(usual), small.dropped) == (1000, 990)
        (line,) = caplog.messages
        assert "size=" in line


def test_large_packets_that_nobody_reads_take_bounded_memory():
    inbox, packet = PacketInbox(lambda _: None, None), Delivered(None, "news", bytes(1 << 20))
    for _ in range(300):
        inbox.put(packet)
    assert (len(inbox), inbox.dropped) == (256, 44)
    inbox.receive_nowait()
    assert inbox.put(packet)


@on_virtual_clock
async def test_tcp_that_does_not_get_through_is_logged_once(caplog):
    async with running_hosts(2) as hosts:
        hosts.network.open_stream = lambda *_: trio.Event().wait()
        for _ in range(2):
            await hosts.members[0].multicast("news", LARGE)
            await trio.sleep(10)
        (line,) = caplog.messages
        assert "TCP between this member and m1" in line


@on_virtual_clock
async def test_too_many_large_messages_are_logged(caplog):
    async with running_hosts(2) as hosts:
        for _ in range(300):
            await hosts.members[0].unicast(hosts.members[1].me.id, "news", LARGE)
        await trio.sleep(5)
        (line,) = caplog.messages
        assert "Send more slowly" in line


@pytest.mark.parametrize("end", ["killed", "restarted", "cut off"])
@on_virtual_clock
async def test_a_death_is_no_loss_of_messages(caplog, end):
    async with running_hosts(3) as hosts:
        if end == "cut off":
            hosts.network.isolate(endpoint(2))
        else:
            await hosts.kill(2)
        await hosts.members[0].multicast("news", LARGE)
        await trio.sleep(0.1)
        if end == "restarted":
            await hosts.start(2)
        await trio.sleep(12)
        assert hosts.members[0].metrics()["bulk_failed_total"]
        assert caplog.messages == []


@on_virtual_clock
async def test_a_first_member_names_its_wrong_address_once_it_is_contacted(caplog, monkeypatch):
    wrong = {endpoint(0): endpoint(99)}
    monkeypatch.setattr(MemoryTransport, "advertised", property(lambda self: wrong.get(self._endpoint, self._endpoint)))
    async with running_hosts(1) as hosts:
        await trio.sleep(30)
        assert caplog.messages == []
        await hosts.start(1)
        await trio.sleep(30)
        (line,) = (line for line in caplog.messages if str(endpoint(99)) in line)
        assert "advertise=" in line


@on_virtual_clock
async def test_a_joiner_without_an_answer_names_its_own_address():
    async with running_hosts(1) as hosts:
        with pytest.raises(NoContactAnswered, match=f"announces {endpoint(0)}.*advertise="):
            await hosts.members[0].wait_joined(1)


def test_joiners_that_die_at_once_are_forgotten_without_a_word():
    joins = FailedJoins(lambda _: False)
    assert not any(joins.is_in_vain(make_peer(number % 100).id, number) for number in range(400))


def test_a_member_may_join_again_and_again():
    joins = FailedJoins(lambda _: True)
    assert not any(joins.is_in_vain(make_peer(1).id, now) for now in range(20))


@pytest.mark.concurrent
def test_other_threads_meet_no_error_that_only_trio_has():
    with ThreadPoolExecutor() as threads, open_membership(name="a", bind="127.0.0.1:0") as member:
        waiting = threads.submit(member.wait_joined)
        for subscription in (member.notifications(), member.subscribe("news")):
            reader = threads.submit(list, subscription)
            with pytest.raises(queue.Empty):
                member.subscribe("other").receive_nowait()
            subscription.close()
            assert reader.exception(30) is None
            for call in (subscription.receive, subscription.receive_nowait):
                with pytest.raises(EOFError):
                    call()
    assert isinstance(waiting.exception(), LocalProtocolError)
