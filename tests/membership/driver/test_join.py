"""Contacts that a running member is given."""

from contextlib import AsyncExitStack
from random import Random

import pytest
import trio

from pyminuteman.addresses import Endpoint
from pyminuteman.errors import ConfigurationError
from pyminuteman.membership import Key, Keyring, LocalProtocolError, open_membership
from pyminuteman.membership.driver.contacts import ADDED_MAX
from tests.support.memory_transport import MemoryNetwork
from tests.support.patience import PATIENT_CONFIG
from tests.support.virtual_time import on_virtual_clock
from tests.support.waiting import PATIENCE_SECONDS

KEY = Key.generate()


def at(number):
    return Endpoint("127.0.0.1", number)


async def group(stack, network, numbers, key=KEY):
    members = []
    for number in numbers:
        opening = open_membership(
            name=f"n{number}",
            transport=network.transport(at(number)),
            contacts=[at(numbers[0])],
            keyring=Keyring([key], cluster="test"),
            rng=Random(number),  # noqa: S311 - reproducible
        )
        members.append(await stack.enter_async_context(opening))
    await trio.sleep(3)
    return members


@on_virtual_clock
async def test_two_groups_become_one_at_once():
    async with AsyncExitStack() as stack:
        network = MemoryNetwork()
        one, other = await group(stack, network, range(1, 10)), await group(stack, network, range(11, 20))
        await one[4].join([at(15)])
        await trio.sleep(1)
        assert {len(member.reachable) for member in (*one, *other)} == {18}


@pytest.mark.parametrize("late_seconds", [1, 300])
@on_virtual_clock
async def test_it_keeps_trying(late_seconds):
    async with AsyncExitStack() as stack:
        network = MemoryNetwork()
        first, _ = await group(stack, network, [1, 2])
        await first.join([at(11)])
        await trio.sleep(late_seconds)
        await group(stack, network, [11, 12])
        await trio.sleep(5)
        assert len(first.reachable) == 4


@on_virtual_clock
async def test_a_contact_with_another_key_does_no_harm():
    async with AsyncExitStack() as stack:
        network = MemoryNetwork()
        ours, theirs = await group(stack, network, [1, 2]), await group(stack, network, [11, 12], Key.generate())
        inboxes = [member.notifications() for member in (*ours, *theirs)]
        await ours[0].join([at(11), at(1), at(2)])
        await trio.sleep(90)
        assert not any(map(len, inboxes))


@on_virtual_clock
async def test_bad_contacts_change_nothing_and_only_the_last_are_kept():
    async with AsyncExitStack() as stack:
        _, member = await group(stack, MemoryNetwork(), [1, 2])
        with pytest.raises(ConfigurationError, match="contacts"):
            await member.join([at(3), "?"])
        with pytest.raises(TypeError, match="expected a list"):
            await member.join("10.0.0.1")
        assert member.contacts == (at(1),)
        await member.join([at(number) for number in range(100, 2000)])
        assert member.contacts == (at(1), *map(at, range(2000 - ADDED_MAX, 2000)))
        await member.leave()
        with pytest.raises(LocalProtocolError):
            await member.join([at(3)])


def test_a_blocking_member_joins_by_name():
    options = {"bind": "127.0.0.1:0", "config": PATIENT_CONFIG}
    with open_membership(name="a", **options) as a, open_membership(name="b", **options) as b:
        b.join([f"localhost:{a.me.endpoint.port}"])
        a.wait_joined(PATIENCE_SECONDS)
        assert b.me.id in a.reachable
