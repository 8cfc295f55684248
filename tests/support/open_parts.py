"""The checks of interrupts that a node and a membership share. ``use`` makes calls, and asserts that they are right."""

import asyncio
import copy
import pickle
import threading
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

import pytest
import trio

from tests.support.interruptions import at_every_point, in_another_thread, interrupted_at

Open = Callable[[], Any]
Use = Callable[[Any], object]
AsyncUse = Callable[[Any], Awaitable[object]]


def loop_threads() -> set[threading.Thread]:
    return {thread for thread in threading.enumerate() if thread.name == "pyminuteman"}


def interrupt_a_call(part: Any, call: Use, use: Use, *, step: int = 1) -> None:
    """At each point, raise Ctrl-C. Then let a handler make calls of its own there."""

    def attempt(point: int) -> bool:
        was_hit = interrupted_at(point, lambda: call(part))
        in_another_thread(lambda: use(part))
        return was_hit

    at_every_point(attempt, step=step)
    at_every_point(lambda point: interrupted_at(point, lambda: call(part), lambda: use(part)), step=step, seed=1)


def interrupt_the_block(open_part: Open, use: Use, closed: type[Exception], *, step: int = 1) -> None:
    """Raise Ctrl-C at each point of the opening and of the closing. ``open_part`` must fail while another one is open."""

    def attempt(point: int) -> bool:
        opening, parts = open_part(), []

        def block() -> None:
            with opening as part:
                parts.append(part)

        was_hit = interrupted_at(point, block)
        opening.__exit__(None, None, None)  # Python cannot protect the first step of the block's own call
        for part in parts:
            with pytest.raises(closed):
                use(part)
        return was_hit

    at_every_point(attempt, step=step)
    with open_part() as part:
        use(part)


def close_in_a_handler(open_part: Open, use: Use, closed: type[Exception], *, step: int = 1) -> None:
    """End the block in a signal handler, at each point of some calls and of the block's own end."""

    def attempt(point: int) -> bool:
        before, opening = loop_threads(), open_part()
        part = opening.__enter__()

        def close() -> None:
            opening.__exit__(None, None, None)

        def use_and_close() -> None:
            with suppress(closed):
                use(part)
            close()

        was_hit = interrupted_at(point, use_and_close, close)
        with pytest.raises(closed):
            use(part)
        for thread in loop_threads() - before:
            thread.join()
        return was_hit

    at_every_point(attempt, step=step)


def cancel_under_asyncio(work: Callable[[], Awaitable[object]], loop: asyncio.AbstractEventLoop, point: int) -> bool:
    """Cancel a task at its nth point, as the handler of ``asyncio.run`` does."""
    task = asyncio.ensure_future(work(), loop=loop)

    def cancel() -> None:
        task.cancel()
        loop.call_soon_threadsafe(lambda: None)

    with suppress(asyncio.CancelledError):
        return interrupted_at(point, lambda: loop.run_until_complete(task), cancel)
    return True


class _Canceller(trio.abc.Instrument):
    def __init__(self, scope: trio.CancelScope, steps: int) -> None:
        self._scope, self._left = scope, steps

    def before_task_step(self, task: trio.lowlevel.Task) -> None:  # noqa: ARG002 - trio names it
        self._left -= 1
        if self._left == 0:
            self._scope.cancel()


async def cancel_under_trio(work: Callable[[], Awaitable[object]], point: int) -> bool:
    """Cancel before the nth step of any task. Trio notices a cancellation nowhere else."""
    with trio.CancelScope() as scope:
        canceller = _Canceller(scope, point)
        trio.lowlevel.add_instrument(canceller)
        try:
            await work()
        finally:
            trio.lowlevel.remove_instrument(canceller)
    return scope.cancel_called


def cancel_the_block(library: str, open_part: Open, use: AsyncUse, *, step: int = 1) -> None:
    """Cancel a block at each point of its opening, its calls and its closing. The next block works."""

    async def block() -> None:
        async with open_part() as part:
            await use(part)

    if library == "trio":
        at_every_point(lambda point: trio.run(cancel_under_trio, block, point), step=step)
        trio.run(block)
        return
    with asyncio.Runner() as runner:
        runner.run(block())  # or the points would be those of imports
        at_every_point(lambda point: cancel_under_asyncio(block, runner.get_loop(), point), step=step)
        runner.run(block())


def cancel_a_call(library: str, open_part: Open, call: AsyncUse, use: AsyncUse, *, step: int = 1) -> None:
    """Cancel a call at each point, and then use the same object."""
    if library == "asyncio":
        _cancel_a_call_under_asyncio(open_part, call, use, step)
        return

    async def main() -> None:
        async with open_part() as part:

            async def attempt(point: int) -> bool:
                was_hit = await cancel_under_trio(lambda: call(part), point)
                await use(part)
                return was_hit

            points = iter(range(1, 1_000_000, step))
            with trio.fail_after(600):
                while await attempt(next(points)):
                    pass

    trio.run(main)


def _cancel_a_call_under_asyncio(open_part: Open, call: AsyncUse, use: AsyncUse, step: int) -> None:
    with asyncio.Runner() as runner:
        loop, opening = runner.get_loop(), open_part()
        part = runner.run(opening.__aenter__())

        def attempt(point: int) -> bool:
            was_hit = cancel_under_asyncio(lambda: call(part), loop, point)
            loop.run_until_complete(use(part))
            return was_hit

        try:
            at_every_point(attempt, step=step)
        finally:
            runner.run(opening.__aexit__(None, None, None))


def check_copies(*handles: Any) -> None:
    for handle in handles:
        assert copy.copy(handle) is handle
        for duplicate in (copy.deepcopy, pickle.dumps):
            with pytest.raises(TypeError, match="sockets and threads of this process"):
                duplicate(handle)
