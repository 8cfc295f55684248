"""Neighbours find out whether their wall clocks differ."""

import pytest
import trio

from pyminuteman.controller.members.clocks import Clocks
from pyminuteman.membership import open_membership
from tests.support.memory_transport import MemoryNetwork
from tests.support.virtual_time import on_virtual_clock, running
from tests.support.waiting import until_async


@pytest.mark.parametrize("ahead", [31, -31])
@on_virtual_clock
async def test_a_large_skew_is_measured_by_both_and_goes_soon_after_its_cause(ahead: int) -> None:
    network, offset = MemoryNetwork(delay_seconds=(0.02, 0.02)), [ahead]
    async with (
        open_membership(name="a", transport=network.transport("127.0.0.1:1")) as one,
        open_membership(name="b", transport=network.transport("127.0.0.1:2"), contacts=[one.me.endpoint]) as two,
    ):
        right, wrong = Clocks(one, trio.current_time), Clocks(two, lambda: trio.current_time() + offset[0])
        async with running(right.run, wrong.run):
            await until_async(lambda: right.skews and wrong.skews)
            assert right.skews == {two.me.id: pytest.approx(ahead, abs=0.01)}
            assert wrong.skews == {one.me.id: pytest.approx(-ahead, abs=0.01)}
            offset[0] = ahead * 29 / 31
            await until_async(lambda: not right.skews and not wrong.skews, seconds=6)
