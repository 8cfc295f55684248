"""Hands the checks that only connect to C (``csrc/health/pmm_checks.h``), and translates what comes back. Times are trio's."""

from __future__ import annotations

import os
from collections.abc import Callable, Hashable, Iterator
from errno import EBADF
from math import inf
from socket import inet_pton
from time import monotonic  # noqa: TID251 - the clock of the C code
from typing import Any, Final, Generic, NamedTuple, TypeVar

import trio

from pyminuteman.addresses import IPV4, IPV6
from pyminuteman.health._native import ffi, lib
from pyminuteman.health.checks import Check, ConnectionRefused, TCPCheck, _connected_to_itself, failure_of
from pyminuteman.health.kinds.wrapped import unwrapped
from pyminuteman.health.results import Result
from pyminuteman.health.running.attempts import Attempt, failed, timed_out

T = TypeVar("T", bound=Hashable)

_RUN: Final = TCPCheck.run
_COUNTERS: Final = {Result.PASSED: 0, Result.SILENT: 1, Result.FAILED: 2, Result.REFUSED: 2}
_SLACK_SECONDS: Final = 0.025
_SLACK_FRACTION: Final = 0.25
"""A run that is longer or shorter than the last by more than both of these is news: probes are timed by the round trip, and a
timeout that comes late may be a stall of this process."""


class News(NamedTuple):
    """How a check ended."""

    last: Attempt
    outcome: int
    """As C has it."""
    delay_seconds: float
    """How long after its time it started."""
    ended_at: float
    passes_before: int = 0
    """The :class:`FirstPasses` that were no news."""


class Routine(NamedTuple):
    """Lets a check repeat by itself for as long as it ends as it did the last time."""

    news: News
    interval_seconds: float
    jitter: float
    delay_max_seconds: float


class FirstPasses(NamedTuple):
    """Lets a new check repeat by itself after so many passes, however late or slow they are."""

    count_max: int
    interval_seconds: float
    jitter: float


class Counts(NamedTuple):
    """The repeats that were no news, by result, and the checks that run and that wait for a descriptor."""

    passed: int = 0
    silent: int = 0
    failed_otherwise: int = 0
    running: int = 0
    waiting: int = 0


class _Entry(Generic[T]):
    __slots__ = ("check", "id", "key", "repeated", "timeout_seconds")

    def __init__(self, number: int, key: T, check: TCPCheck, timeout_seconds: float) -> None:
        self.id = number
        self.key = key
        self.check = check
        self.timeout_seconds = timeout_seconds
        self.repeated = 0.0
        """The last repeat that Python has read, by the clock of C."""


def plain_connection(check: Check) -> TCPCheck | None:
    """The connection to make, if the check does nothing else. A subclass or a test may have replaced its ``run``."""
    check = unwrapped(check)
    if isinstance(check, TCPCheck) and type(check).run is _RUN:
        return check
    return None


class Connections(Generic[T]):
    """One check for each key. Orders take effect with :meth:`flush`, so that a batch of them needs one call to C.

    With ``in_thread`` a thread makes the checks. Otherwise :meth:`advance` does, which saves two switches between threads.
    Neither the thread nor a descriptor exists before the first order.

    Attributes:
        descriptors: How many checks may run at once.
    """

    def __init__(self, descriptors: int, *, in_thread: bool = False, seed: int = 0) -> None:
        self.descriptors = descriptors
        self._descriptors_in_c = 0
        self._in_thread = in_thread
        self._seed = seed
        self._owner: Any = None
        """Frees ``_checks``. It exists first, so that no interrupt can leave the thread in C without an owner."""
        self._checks: Any = None
        self._descriptor = -1
        self._opened = trio.Event()
        self._is_closed = False
        self._counts = Counts()
        self._now: Callable[[], float] = monotonic
        """Trio's clock, once there is a check. A monitor's results may be read outside of its loop."""
        self._entries: dict[T, _Entry[T]] = {}
        self._by_id: list[_Entry[T] | None] = []
        self._free_ids: list[int] = []
        self._orders: dict[int, tuple[object, ...]] = {}
        self._offset_of_orders: float | None = None
        """The clocks are read once for all orders of a batch."""

    def __iter__(self) -> Iterator[T]:
        return iter(self._entries)

    def __len__(self) -> int:
        return len(self._entries)

    def order(
        self,
        key: T,
        check: TCPCheck,
        timeout_seconds: float,
        *,
        due: float,
        was_silent: bool = False,
        routine: Routine | FirstPasses | None = None,
    ) -> None:
        """Have a check made at that time, in place of the one that this key has.

        Raises:
            OSError: No thread or descriptor is available.
        """
        if self._checks is None:
            self._open()
        if key in self._entries:
            self.cancel(key)
        if not self._free_ids:
            self._free_ids.append(len(self._by_id))
            self._by_id.append(None)
        number = self._free_ids.pop()
        self._entries[key] = self._by_id[number] = _Entry(number, key, check, timeout_seconds)
        is_ipv6 = ":" in check.address  # a check's address is valid
        place = check.port, is_ipv6, check.half_open, inet_pton(IPV6 if is_ipv6 else IPV4, check.address)
        if self._offset_of_orders is None:
            self._offset_of_orders = self._offset()
        self._orders[number] = number, *place, was_silent, due - self._offset_of_orders, timeout_seconds, _for_c(routine)

    def cancel(self, key: T) -> None:
        """End a check without news, if there is one."""
        entry = self._entries.pop(key, None)
        if entry is None:
            return
        self._by_id[entry.id] = None
        self._free_ids.append(entry.id)
        self._orders[entry.id] = (entry.id,)

    def flush(self) -> None:
        self._offset_of_orders = None
        if self._checks is None:
            return
        if not self._orders and self._descriptors_in_c == self.descriptors:
            return
        self._descriptors_in_c = self.descriptors
        orders, self._orders = list(self._orders.values()), {}
        status = lib.pmm_checks_order(self._checks, ffi.new("struct pmm_order[]", orders), len(orders), self.descriptors)
        if status:
            raise OSError(-status, f"cannot schedule health checks: {os.strerror(-status)}")

    def advance(self) -> float:
        """Do all that can be done without waiting, and return when there is more."""
        self.flush()
        due: float = lib.pmm_checks_advance(self._checks)
        return due + self._offset()

    async def wait(self) -> None:
        """Wait for news or, without a thread, for an answer."""
        if not self._opened.is_set():
            await self._opened.wait()
        await trio.lowlevel.wait_readable(self._descriptor)

    def take(self, limit: int) -> Iterator[tuple[T, News]]:
        """The oldest news. Each of these checks is over, and needs a new order."""
        self.flush()  # or the news could be of a check whose id another one has by now
        room = ffi.new("struct pmm_result[]", limit)
        count = lib.pmm_checks_take(self._checks, room, limit)
        offset = self._offset()
        results = [
            (self._by_id[result.id], result.outcome, result.delay, result.took, result.ended, result.counted)
            for result in room[0:count]
        ]
        for entry, outcome, delay, took, ended, counted in results:
            assert entry is not None, "C has no news of a check that was cancelled"
            if self._entries.get(entry.key) != entry:
                continue  # the caller has cancelled it because of the news before
            self.cancel(entry.key)
            last = _attempt(entry.check, entry.timeout_seconds, outcome, took)
            yield entry.key, News(last, outcome, delay, ended + offset, counted)

    def repeats(self, key: T | None = None) -> Iterator[tuple[T, float, float]]:
        """The checks that have repeated since they were last asked for, each with its end and its length. None asks for all."""
        offset = self._offset()
        for entry, progress in self._progress(key):
            if progress.repeated > entry.repeated:
                yield entry.key, progress.repeated + offset, progress.took
                entry.repeated = progress.repeated  # last, because the caller may be interrupted

    def waiting(self) -> list[tuple[T, float]]:
        """The checks that are due and have not started, with the time since when."""
        offset = self._offset()
        return [(entry.key, state.waiting_since + offset) for entry, state in self._progress(None) if state.waiting_since]

    def counts(self) -> Counts:
        if self._checks is not None:
            counters = ffi.new("struct pmm_checks_counters *")
            lib.pmm_checks_count(self._checks, counters)
            self._counts = Counts(*counters.repeats)._replace(running=counters.running, waiting=counters.waiting)
        return self._counts

    def close(self) -> None:
        """End all checks for good. The counts stay."""
        self._counts = self.counts()._replace(running=0, waiting=0)
        self._is_closed = True
        self._entries.clear()
        self._checks = None  # first, because a signal handler may read at any moment
        if self._descriptor >= 0:
            trio.lowlevel.notify_closing(self._descriptor)
            self._descriptor = -1
        if self._owner is not None:
            ffi.release(self._owner)
            self._owner = None

    def _open(self) -> None:
        self._owner = out = ffi.gc(ffi.new("struct pmm_checks **"), _free)
        status = -EBADF if self._is_closed else lib.pmm_checks_new(out, self._in_thread, self._seed)
        if status:
            raise OSError(-status, os.strerror(-status))
        self._checks = out[0]
        self._descriptor = lib.pmm_checks_descriptor(self._checks)
        self._now = trio.lowlevel.current_clock().current_time
        self._opened.set()

    def _progress(self, key: T | None) -> Iterator[tuple[_Entry[T], Any]]:
        if not self._entries:
            return
        if key is None:
            first, entries = 0, self._by_id
        elif key in self._entries:
            first, entries = self._entries[key].id, [self._entries[key]]
        else:
            return
        progress = ffi.new("struct pmm_progress[]", len(entries))
        lib.pmm_checks_progress(self._checks, first, len(entries), progress)
        for entry, state in zip(entries, progress, strict=True):
            if entry is not None and entry.id not in self._orders:
                yield entry, state

    def _offset(self) -> float:
        """What trio's clock is ahead of that of C."""
        return self._now() - monotonic()


def _free(out: Any) -> None:
    if out[0]:
        lib.pmm_checks_free(out[0])


def _for_c(routine: Routine | FirstPasses | None) -> tuple[float, ...]:
    if isinstance(routine, FirstPasses):
        any_pass = -inf, inf, inf, lib.PMM_CONNECTED, _COUNTERS[Result.PASSED]
        return routine.interval_seconds, routine.jitter, *any_pass, routine.count_max
    if routine is None or routine.news.last.result is None:
        return ()  # a fault of this host is always news, because the status reports it only while it has signs of it
    last = routine.news.last
    slack = max(_SLACK_SECONDS, last.took_seconds * _SLACK_FRACTION)
    lengths = last.took_seconds - slack, last.took_seconds + slack
    expected = routine.news.outcome, _COUNTERS[routine.news.last.result]
    return routine.interval_seconds, routine.jitter, *lengths, routine.delay_max_seconds, *expected


def _attempt(check: TCPCheck, timeout_seconds: float, outcome: int, took_seconds: float) -> Attempt:
    if outcome == lib.PMM_CONNECTED:
        return Attempt(Result.PASSED, "", took_seconds)
    if outcome == lib.PMM_NO_ANSWER:
        return timed_out(timeout_seconds, took_seconds)
    if outcome == lib.PMM_ITSELF:
        return failed(_connected_to_itself(check.address, check.port), took_seconds)
    code = outcome & ~lib.PMM_NOT_MADE
    error = OSError(code, os.strerror(code))
    if outcome & lib.PMM_NOT_MADE:
        return failed(error, took_seconds)
    failure = failure_of(error, check.address, check.port)
    if check.refusal_passes and isinstance(failure, ConnectionRefused):
        return Attempt(Result.PASSED, "", took_seconds)
    return failed(failure, took_seconds)
