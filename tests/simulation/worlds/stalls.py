"""Lets all tasks of one daemon stand still, as SIGSTOP does, while the other tasks of the same trio loop go on."""

import types
from collections.abc import Coroutine, Generator
from contextvars import ContextVar
from typing import Any

import trio

GATE: ContextVar[Gate] = ContextVar("the gate of the daemon that a task belongs to")


async def _wait_until_rescheduled() -> None:
    await trio.lowlevel.wait_task_rescheduled(lambda _: trio.lowlevel.Abort.FAILED)


class Gate:
    """While it is closed, none of its tasks takes a step. What wakes one meanwhile is handed over afterwards."""

    def __init__(self) -> None:
        self.is_closed = False
        self._waiting: list[trio.lowlevel.Task] = []

    def open(self) -> None:
        self.is_closed = False
        while self._waiting:
            trio.lowlevel.reschedule(self._waiting.pop())

    async def guard(self, coroutine: Coroutine[Any, Any, Any]) -> Any:
        return await self._step_by_step(coroutine)

    @types.coroutine
    def _step_by_step(self, coroutine: Coroutine[Any, Any, Any]) -> Generator[Any, Any, Any]:
        news = None
        while True:
            while self.is_closed:
                self._waiting.append(trio.lowlevel.current_task())
                yield from _wait_until_rescheduled().__await__()
            try:
                request = coroutine.send(news)
            except StopIteration as end:
                return end.value
            news = yield request


class Gatekeeper(trio.abc.Instrument):
    """Puts each new task behind the gate of its context."""

    def task_spawned(self, task: trio.lowlevel.Task) -> None:
        # Trio calls this before it schedules the task, and steps whatever is its coroutine then (Runner.spawn_impl).
        if GATE in task.context:
            task.coro = task.context[GATE].guard(task.coro)
