"""Cancels an async call at each of its waits, as :mod:`tests.support.interruptions` interrupts a blocking one."""

import asyncio
import os
from collections.abc import Awaitable, Callable, Generator
from contextlib import suppress
from typing import Any

import anyio


class _Counted:
    """Runs ``cancel`` as the call begins its nth wait. Point 1 is before the call."""

    def __init__(self, point: int, call: Callable[[], Awaitable[object]], cancel: Callable[[], object]) -> None:
        self.left, self._call, self._cancel = point, call, cancel

    def _count(self) -> None:
        self.left -= 1
        if self.left == 0:
            self._cancel()

    def __await__(self) -> Generator[Any, Any]:
        steps = self._call().__await__()
        self._count()
        with suppress(StopIteration):
            wait = next(steps)
            while True:
                self._count()
                try:
                    result = yield wait
                except BaseException as error:  # noqa: BLE001 - it is passed on
                    wait = steps.throw(error)
                else:
                    wait = steps.send(result)


async def cancelled_at(point: int, call: Callable[[], Awaitable[object]]) -> bool:
    """Cancel a call by a scope, under trio or asyncio. Return whether the call had that many points."""
    with anyio.CancelScope() as scope:
        counted = _Counted(point, call, scope.cancel)
        await counted
    return counted.left <= 0


async def task_cancelled_at(point: int, call: Callable[[], Awaitable[object]]) -> bool:
    """Cancel a call as ``asyncio.timeout`` and Ctrl-C do, which no shield of anyio stops."""

    async def run() -> None:
        await counted

    task = asyncio.create_task(run())
    counted = _Counted(point, call, task.cancel)
    with suppress(asyncio.CancelledError):
        await task
    return counted.left <= 0


def descriptors() -> int:
    """How many this process has open."""
    return len(os.listdir("/proc/self/fd"))  # noqa: PTH208
