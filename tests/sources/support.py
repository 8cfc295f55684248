"""What tests of sources share: waiting for states with a deadline, and a clock that ignores stalls."""

import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Final

import pytest
import trio

from pyminuteman.sources.base import Source, SourceState, SourceStatus
from pyminuteman.sources.host_names import address_cache
from tests.support.waiting import PATIENCE_SECONDS

__all__ = [
    "SOON",
    "Resolver",
    "SteadyClock",
    "keys",
    "reading",
    "record_failures",
    "settled",
    "states_of",
    "steady_clock",
    "write",
]

SOON: Final = PATIENCE_SECONDS
"""Deadline, in seconds, for what takes some milliseconds."""
_SLEEP_MAX_SECONDS: Final = 0.02
"""Longer than any cushion given to ``wait_all_tasks_blocked``, which returns only if the loop would sleep that long."""
_STEP_MAX_SECONDS: Final = 0.001


class SteadyClock(trio.abc.Clock):
    """Real time without the stalls of a busy machine, for tests with short time-outs whose server runs in the same loop.

    Between two readings it advances by at most a millisecond, plus the time that the loop meant to sleep. An autojump clock
    does not fit these tests, because it also jumps while a thread or a socket is at work.
    """

    def __init__(self) -> None:
        self._now = 1000.0
        self._read_at = time.perf_counter()
        self._sleep_seconds = 0.0

    def start_clock(self) -> None:
        self._read_at = time.perf_counter()

    def current_time(self) -> float:
        before, self._read_at = self._read_at, time.perf_counter()
        self._now += min(self._read_at - before, self._sleep_seconds + _STEP_MAX_SECONDS)
        self._sleep_seconds = 0.0
        return self._now

    def deadline_to_sleep_time(self, deadline: float) -> float:
        self._sleep_seconds = max(0.0, min(deadline - self.current_time(), _SLEEP_MAX_SECONDS))
        return self._sleep_seconds


@pytest.fixture
def steady_clock() -> SteadyClock:
    """pytest-trio runs a test on the clock that is among its arguments."""
    return SteadyClock()


def record_failures(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Collects the reason of every failure of a source. The status shows one only until a retry succeeds."""
    reasons: list[str] = []
    failed = SourceStatus.failed

    def record(status: SourceStatus, now: float, reason: str) -> None:
        failed(status, now, reason)
        reasons.append(status.reason)

    monkeypatch.setattr(SourceStatus, "failed", record)
    return reasons


@asynccontextmanager
async def reading(source: Source, seconds: float = 3 * PATIENCE_SECONDS) -> AsyncIterator[AsyncIterator[SourceState]]:
    with trio.fail_after(seconds):
        async with source.states() as states:
            yield states


@asynccontextmanager
async def states_of(source: Source, seconds: float = SOON) -> AsyncIterator[Callable[[], Awaitable[SourceState]]]:
    """A reader of the source, which has a deadline for each state."""
    async with source.states() as states:

        async def following() -> SourceState:
            with trio.fail_after(seconds):
                return await anext(states)

        yield following


async def settled(
    states: AsyncIterator[SourceState], wanted: Callable[[SourceState], bool], seconds: float = PATIENCE_SECONDS
) -> SourceState:
    """The first state that is as wanted."""
    with trio.fail_after(seconds):
        while True:
            state = await anext(states)
            if wanted(state):
                return state


def keys(state: SourceState) -> list[str]:
    return [str(vip.key).removeprefix("tcp://") for vip in state.vips]


def write(path: Path, text: str | bytes) -> None:
    """As careful programs do: beside it, then moved into place."""
    temporary = path.with_name(f".{path.name}.new")
    temporary.write_bytes(text.encode() if isinstance(text, str) else text)
    temporary.replace(path)


class Resolver:
    """Stands in for the system's resolver. A name without addresses is not known, and ``silent`` never answers."""

    def __init__(self, monkeypatch: Any, names: dict[str, list[str]]) -> None:
        self.names = names
        self.asked: list[str] = []
        monkeypatch.setattr(address_cache, "resolve", self.resolve)

    async def resolve(self, host: str, *_: Any) -> list[str]:
        self.asked.append(host)
        await trio.lowlevel.checkpoint()
        if host == "silent":
            await trio.sleep_forever()
        if not self.names.get(host):
            raise OSError(host)
        return list(self.names[host])
