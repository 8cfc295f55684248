"""Runs asynchronous tests on a virtual clock, so that they take no real time and count as quick tests."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import wraps
from math import inf
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from pyminuteman._util.nurseries import open_background

_LONGEST_SECONDS = 7200.0


async def _in_this_thread(work: Callable[..., Any], *arguments: object, **_options: object) -> Any:
    await trio.lowlevel.checkpoint()
    try:
        return work(*arguments)
    finally:
        await trio.lowlevel.cancel_shielded_checkpoint()


def forbid_threads_under_a_jumping_clock() -> None:
    """Fail a test that starts a thread while its clock may jump: whether it passes would depend on the thread's speed."""
    run_sync = trio.to_thread.run_sync

    @wraps(run_sync)
    async def guarded(*arguments: Any, **options: Any) -> Any:
        clock = trio.lowlevel.current_clock()
        if isinstance(clock, MockClock) and clock.autojump_threshold < inf:
            pytest.fail("the clock would jump while this thread works: use on_virtual_clock or steady_clock")
        return await run_sync(*arguments, **options)

    trio.to_thread.run_sync = guarded


def on_virtual_clock(test: Callable[..., Awaitable[Any]]) -> Callable[..., Any]:
    """Use this in place of the mark ``trio``. The clock jumps ahead whenever all tasks wait.

    The clock would also jump while a thread works, so work for threads is done in the loop itself. For the same reason a test
    may use Unix sockets, which deliver at once, but no other sockets and no other processes.
    """

    @wraps(test)
    def run(*arguments: object, **named: object) -> Any:
        async def main() -> Any:
            with trio.fail_after(_LONGEST_SECONDS):
                return await test(*arguments, **named)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(trio.to_thread, "run_sync", _in_this_thread)
            # trio runs ready tasks in a random order. This is its switch for repeatable tests.
            patch.setattr(trio._core._run, "_ALLOW_DETERMINISTIC_SCHEDULING", True)
            trio._core._run._r.seed(0)
            return trio.run(main, clock=MockClock(autojump_threshold=0))

    return run


@asynccontextmanager
async def running(*tasks: Callable[[], Awaitable[object]]) -> AsyncIterator[None]:
    """Run tasks in the background until the block ends."""
    async with open_background() as nursery:
        for task in tasks:
            nursery.start_soon(task)
        yield
