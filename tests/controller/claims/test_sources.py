"""When a source that fails is told of, is stale, and is withdrawn."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio
from trio.testing import MockClock

from pyminuteman.controller.claims.sources import SourceRunner
from pyminuteman.controller.event_log import EventLog
from pyminuteman.sources.base import SourceState, SourceStatus
from pyminuteman.vips.model import VIP, VIPKey

STATE = SourceState.of([VIP(VIPKey.tcp("11.0.0.1", 80))])


class Reader:
    """A source that says one thing, and fails when the test has it fail."""

    description = "test:"

    def __init__(self) -> None:
        self.status = SourceStatus()

    @asynccontextmanager
    async def states(self) -> AsyncIterator[AsyncIterator[SourceState]]:
        async def told() -> AsyncIterator[SourceState]:
            yield STATE
            await trio.sleep_forever()

        yield told()


@pytest.mark.trio
@pytest.mark.parametrize("withdraws", [True, False])
async def test_a_source_fails_then_is_stale_and_only_then_withdrawn(autojump_clock: MockClock, *, withdraws: bool) -> None:
    events, reader = EventLog(), Reader()
    runner = SourceRunner("web", reader, events=events, changed=lambda: None)
    runner.set_silence(300, withdraws=withdraws)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(runner.run)
        await trio.sleep(1)
        reader.status.failed(autojump_clock.current_time(), "no route")
        for wait, kinds, stale in ((4, [], False), (4, ["source_failing"], False), (290, ["source_failing"], False)):
            await trio.sleep(wait)
            assert ([event.kind for event in events.since(0)], runner.stale, runner.state) == (kinds, stale, STATE)
        await trio.sleep(4)
        assert runner.stale
        assert runner.state == (SourceState() if withdraws else STATE)
        assert events.since(0)[-1].text == "web: not read for 300 s: no route; " + (
            "its VIPs are withdrawn" if withdraws else "its VIPs stay as they were last read"
        )
        reader.status.good(autojump_clock.current_time())
        await trio.sleep(1)
        assert (runner.stale, runner.state) == (False, STATE)
        assert [event.kind for event in events.since(0)] == ["source_failing", "source_stale", "source_good"]
        nursery.cancel_scope.cancel()


@pytest.mark.trio
async def test_a_brief_source_failure_is_not_reported(autojump_clock: MockClock) -> None:
    events, reader = EventLog(), Reader()
    runner = SourceRunner("web", reader, events=events, changed=lambda: None)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(runner.run)
        for _ in range(3):
            reader.status.failed(autojump_clock.current_time(), "no route")
            await trio.sleep(4)
            reader.status.good(autojump_clock.current_time())
            await trio.sleep(1)
        assert not events.since(0)
        nursery.cancel_scope.cancel()
