"""A monitor keeps the rules for threads, closing, interrupts and forks of ``docs/reference/library.md``."""

import copy
import inspect
import pickle
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from itertools import takewhile
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing

from pyminuteman.errors import MinutemanError, NoTrioLoop
from pyminuteman.health.checks import TCPCheck
from pyminuteman.health.hysteresis import CheckPolicy
from pyminuteman.health.monitor import Monitor, Target, open_monitor
from tests.support.cancellations import cancelled_at, descriptors
from tests.support.interruptions import (
    at_every_point,
    in_another_thread,
    in_forked_child,
    interrupted_at,
    under_signals,
    working_threads,
)

pytestmark = pytest.mark.concurrent


class Passes:
    async def run(self) -> None:
        await trio.lowlevel.checkpoint()


QUICK = CheckPolicy(interval_seconds=0.05, timeout_seconds=0.05)
IN_C, IN_A_TASK = Target(TCPCheck("127.0.0.1", 1), QUICK), Target(Passes(), QUICK)
BEFORE = {"stays": IN_C, "goes": IN_C, "changes": IN_A_TASK}
AFTER = {"stays": IN_C, "changes": IN_C, "comes": IN_A_TASK}


def read(monitor: Monitor[Any]) -> None:
    metrics = monitor.metrics()
    assert 0 <= metrics["healthy"] <= metrics["targets"]
    monitor.known()
    monitor.health("stays")
    monitor.effective_weight("stays", 1)


def c_threads() -> int:
    names = []
    for path in Path("/proc/self/task").glob("*/comm"):
        with suppress(OSError):  # it has ended
            names.append(path.read_text())
    return names.count("pmm-checks\n")


def ctrl_c_outside_of_trio() -> None:
    """An exception in the middle of trio's own code breaks trio, and no library can mend that."""
    frames = takewhile(lambda frame: frame.function != "interrupted_at", inspect.stack(0))
    if not any("/trio/" in frame.filename for frame in frames):
        raise KeyboardInterrupt


async def all_confirmed(monitor: Monitor[Any]) -> None:
    with monitor.changes() as changes:
        while monitor.metrics()["unconfirmed"]:
            await changes.receive()


@pytest.mark.parametrize(("kind", "step"), [("first watch", 11), ("watch", 11), ("read", 7)])
def test_the_call_after_an_interrupt_is_right_or_refused(kind: str, step: int) -> None:
    async def attempt(point: int) -> bool:
        async with open_monitor() as monitor:
            if kind != "first watch":
                monitor.watch(BEFORE)
            await trio.lowlevel.checkpoint()
            call = partial(read, monitor) if kind == "read" else partial(monitor.watch, AFTER)
            was_reached = interrupted_at(point, call, ctrl_c_outside_of_trio)
            try:
                monitor.watch(AFTER)
            except MinutemanError:
                assert kind != "read"
                with pytest.raises(MinutemanError, match="has stopped"):
                    monitor.known()
                await trio.testing.wait_all_tasks_blocked()
            else:
                in_another_thread(partial(read, monitor))
                assert monitor.known().keys() == AFTER.keys()
                await all_confirmed(monitor)
        return was_reached

    at_every_point(partial(trio.run, attempt), step=step)


def test_a_cancelled_block_ends_and_leaves_nothing() -> None:
    async def block() -> None:
        async with open_monitor() as monitor:
            monitor.watch(BEFORE)
            await all_confirmed(monitor)

    async def attempt(point: int) -> bool:
        before = descriptors()
        was_reached = await cancelled_at(point, block)
        assert descriptors() <= before
        assert not c_threads()
        return was_reached

    at_every_point(partial(trio.run, attempt))


def test_watch_is_right_after_one_that_was_given_up() -> None:
    async def attempt(point: int) -> bool:
        async with open_monitor() as monitor:
            monitor.watch(BEFORE)
            pieces = list(zip(range(point), monitor.watching(AFTER), strict=False))
            monitor.watch(AFTER)
            assert monitor.known().keys() == AFTER.keys()
            await all_confirmed(monitor)
        return len(pieces) == point

    at_every_point(partial(trio.run, attempt))


def test_threads_read_under_signals_while_blocks_end() -> None:
    monitors: list[Monitor[Any]] = []

    async def block() -> None:
        async with open_monitor() as monitor:
            monitors[:] = [monitor]
            for targets in (BEFORE, AFTER, dict.fromkeys(map(str, range(20)), IN_C)):
                monitor.watch(targets)
                await trio.sleep(0.002)
            assert monitor.known().keys() == targets.keys()

    def read_newest() -> None:
        read(monitors[0])

    trio.run(block)
    with working_threads(partial(trio.run, block), read_newest):
        under_signals(read_newest, count=100, after_each=read_newest, seconds_max=0.01)
    assert not c_threads()


def test_a_subscription_may_be_closed_from_any_thread() -> None:
    async def main() -> None:
        async with open_monitor() as monitor, trio.open_nursery() as nursery:
            changes = monitor.changes()

            async def close() -> None:
                await trio.testing.wait_all_tasks_blocked()
                in_another_thread(changes.close)
                changes.close()

            nursery.start_soon(close)
            with pytest.raises(trio.ClosedResourceError):
                await changes.receive()

    trio.run(main)


def test_forks_copies_and_other_threads_get_errors_that_say_why() -> None:
    def child(*calls: Callable[[], object]) -> None:
        for call in calls:
            with pytest.raises(MinutemanError, match="before a fork"):
                call()

    async def main() -> None:
        async with open_monitor() as monitor:
            monitor.watch(BEFORE)
            in_forked_child(partial(child, monitor.known, monitor.metrics, monitor.changes, partial(monitor.watch, {})))
            with pytest.raises(NoTrioLoop, match="can only be read"):
                in_another_thread(partial(monitor.watch, AFTER))
            with ExitStack() as stack:
                changes = stack.enter_context(monitor.changes())
                for copied in (copy.copy, copy.deepcopy, pickle.dumps):
                    for original in (monitor, changes):
                        with pytest.raises(TypeError, match="cannot be copied or pickled"):
                            copied(original)
            assert monitor.known().keys() == BEFORE.keys()
            await all_confirmed(monitor)

    trio.run(main)
