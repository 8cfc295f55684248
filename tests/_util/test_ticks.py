"""Periodic tasks share their wake-ups."""

import trio

from pyminuteman._util.ticks import wait_for_tick
from tests.support.virtual_time import on_virtual_clock


@on_virtual_clock
async def test_tasks_that_start_at_different_times_wake_together() -> None:
    woken: dict[float, list[float]] = {}

    async def tick(start: float, seconds: float) -> None:
        await trio.sleep_until(start)
        for _ in range(2):
            await wait_for_tick(seconds)
            woken.setdefault(seconds, []).append(trio.current_time())

    async with trio.open_nursery() as nursery:
        nursery.start_soon(tick, 4.3, 0.5)
        nursery.start_soon(tick, 3.9, 1.0)
        nursery.start_soon(tick, 0.1, 5.0)
    assert woken == {0.5: [4.5, 5.0], 1.0: [4.0, 5.0], 5.0: [5.0, 10.0]}
