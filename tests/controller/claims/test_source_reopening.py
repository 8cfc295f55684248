"""What a node keeps of a source that crashes, fails or is replaced by a reload."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from pyminuteman.controller.claims.sources import SourceRunner
from pyminuteman.controller.event_log import EventLog
from pyminuteman.sources.base import SourceState, SourceStatus
from pyminuteman.sources.push import PushSource
from tests.controller.kernel_rig import API, WEB, vip
from tests.support.virtual_time import on_virtual_clock, running
from tests.support.waiting import until_async

BOTH = SourceState.of([vip(WEB, 1), vip(API, 1)])


class Crashing:
    """A source that gives one state, and then has a bug."""

    def __init__(self) -> None:
        self.status = SourceStatus()
        self.opened_at: list[float] = []

    @asynccontextmanager
    async def states(self) -> AsyncIterator[AsyncIterator[SourceState]]:
        async def given() -> AsyncIterator[SourceState]:
            yield BOTH
            raise KeyError

        self.opened_at.append(trio.current_time())
        yield given()


@on_virtual_clock
async def test_a_crashed_source_keeps_its_state_and_is_reopened_after_a_pause_or_on_request() -> None:
    source = Crashing()
    runner = SourceRunner("web", source, events=EventLog(), changed=lambda: None)
    async with running(runner.run):
        await trio.sleep(6)
        assert source.status.failures == 1
        source.status.good(trio.current_time())
        runner.retry()  # it is not failing now
        await trio.sleep(1)
        source.status.failed(trio.current_time(), "no route")
        runner.retry()
        await trio.sleep(1)
        assert (runner.state, source.opened_at) == (BOTH, [0, 5, 7])


@on_virtual_clock
async def test_a_replaced_source_keeps_its_vips_until_the_new_one_describes_or_drops_them() -> None:
    old, new = PushSource(), PushSource()
    runner = SourceRunner("web", old, events=EventLog(), changed=lambda: None)
    web, api = BOTH.vips
    async with running(runner.run):
        old.push(BOTH)
        await until_async(lambda: runner.state == BOTH)
        runner.reopen(new)
        await trio.sleep(10)
        assert runner.state == BOTH
        for state, vips in (
            (SourceState.of([], unknown=[web.key]), (web,)),
            (SourceState.of([api], unknown=[web.key]), (web, api)),
            (SourceState.of([api]), (api,)),
            (SourceState.of([api], unknown=[web.key]), (api,)),
        ):
            new.push(state)
            await trio.sleep(1)
            assert runner.state.vips == vips


@on_virtual_clock
async def test_a_withdrawal_is_announced_and_lasts_until_the_replacement_has_been_read() -> None:
    old, new, seen = PushSource(), PushSource(), []
    runner = SourceRunner("web", old, events=EventLog(), changed=lambda: seen.append(runner.state))
    async with running(runner.run):
        old.push(BOTH)
        await trio.sleep(1)
        old.status.failed(trio.current_time(), "no route")
        await trio.sleep(20)
        assert (runner.age_seconds, runner.stale) == (21, False)
        await trio.sleep(300)
        assert (runner.stale, runner.state) == (True, BOTH), "by default it is kept"
        runner.set_silence(10, withdraws=True)
        assert seen == [BOTH, BOTH, SourceState()], "the reading, the failure, and the withdrawal"
        runner.reopen(new)
        await trio.sleep(1)
        assert runner.state == SourceState()
        new.push(BOTH)
        await until_async(lambda: seen[-1] == BOTH)
