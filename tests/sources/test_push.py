"""A program pushes its VIPs, and every reader gets the newest state."""

from contextlib import AsyncExitStack

import pytest
import trio

from pyminuteman.sources.base import SourceError, SourceState
from pyminuteman.sources.push import PushSource
from pyminuteman.vips.model import VIP, VIPKey, VIPSettings
from tests.sources.support import reading

ONE, TWO = VIP(VIPKey.tcp("11.0.0.1", 1)), VIP(VIPKey.tcp("11.0.0.1", 2))


@pytest.mark.trio
async def test_a_source_has_no_state_before_its_first_push() -> None:
    source = PushSource()
    async with reading(source) as states:
        with trio.move_on_after(0.01) as scope:
            await anext(states)
    assert scope.cancelled_caught, "an empty state would remove all VIPs"
    assert source.status.last_good_at is None


@pytest.mark.trio
async def test_a_push_reaches_current_and_later_readers() -> None:
    source = PushSource()
    async with reading(source) as states, reading(source) as others:
        source.push([TWO, ONE])
        assert await anext(states) == await anext(others) == SourceState((ONE, TWO))
        source.push(SourceState())
        assert await anext(states) == SourceState()
        async with reading(source) as late:
            assert await anext(late) == SourceState()


@pytest.mark.trio
async def test_the_same_vips_in_another_order_are_no_new_state() -> None:
    source = PushSource()
    assert source.push([TWO, ONE])
    assert not source.push([ONE, TWO])
    assert source.push([ONE])
    assert source.status.counters == {"pushes": 3, "states": 2}


@pytest.mark.trio
async def test_two_vips_with_one_key_are_refused_and_change_nothing() -> None:
    source = PushSource("push:api")
    source.push([ONE])
    with pytest.raises(SourceError, match=r"push:api tcp://11.0.0.1:1: it is defined twice"):
        source.push([ONE, VIP(ONE.key, settings=VIPSettings("rr"))])
    async with reading(source) as states:
        assert await anext(states) == SourceState((ONE,))


@pytest.mark.trio
async def test_the_number_of_readers_is_limited() -> None:
    source = PushSource()
    async with AsyncExitStack() as stack:
        for _ in range(16):
            await stack.enter_async_context(source.states())
        with pytest.raises(SourceError, match="16 readers already"):
            await stack.enter_async_context(source.states())
    async with source.states():
        pass
