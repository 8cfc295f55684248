"""Hands the checks over plain TCP to C (``csrc/health/pmm_checks.h``), and takes its news. Times are trio's."""

import os
from collections.abc import Callable, Hashable, Iterator
from errno import EBADF
from math import inf
from socket import inet_pton
from time import monotonic  # noqa: TID251 - the clock of the C code
from typing import Any, Final, NamedTuple

import trio

from pyminuteman.addresses import IPV4, IPV6
from pyminuteman.health._native import ffi, lib
from pyminuteman.health.checks import Check, HTTPCheck, TCPCheck
from pyminuteman.health.dialogue import KnownTexts
from pyminuteman.health.kinds.exchanges import StreamCheck
from pyminuteman.health.kinds.wrapped import unwrapped
from pyminuteman.health.results import Result
from pyminuteman.health.running.attempts import Attempt
from pyminuteman.health.running.outcomes import PlainCheck, of_connection, of_reply
from pyminuteman.health.running.turns import Pace

_RUNS: Final = TCPCheck.run, HTTPCheck.run, StreamCheck.run
_COUNTERS: Final = {Result.PASSED: 0, Result.SILENT: 1, Result.FAILED: 2, Result.REFUSED: 2}
_SLACK_SECONDS: Final = 0.025
_SLACK_FRACTION: Final = 0.25
"""A run that is longer or shorter than the last by more than both of these is news: probes are timed by the round trip, and a
timeout that comes late may be a stall of this process."""
_NO_PACE: Final = Pace(0.0, 0.0, resets=False)


class News(NamedTuple):
    """How a check ended."""

    last: Attempt
    outcome: int
    """What C must expect so that the same result is no news."""
    delay_seconds: float
    """How long after its time it started."""
    ended_at: float
    passes_before: int = 0
    """The :class:`FirstPasses` that were no news."""
    known: KnownTexts = KnownTexts()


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
    """The repeats that were no news, by result, and the checks that run and that wait for room."""

    passed: int = 0
    silent: int = 0
    failed_otherwise: int = 0
    running: int = 0
    waiting: int = 0


class _Entry[T: Hashable]:
    __slots__ = ("check", "id", "key", "repeated", "routine", "timeout_seconds")

    def __init__(self, number: int, key: T, check: PlainCheck, timeout_seconds: float) -> None:
        self.id = number
        self.key = key
        self.check = check
        self.timeout_seconds = timeout_seconds
        self.routine: Routine | None = None
        """The routine, if C cannot tell which replies follow it."""
        self.repeated = 0.0
        """The last repeat that Python has read, by the clock of C."""

    def goes_on_as_before(self, last: Attempt, delay_seconds: float) -> bool:
        if self.routine is None or delay_seconds > self.routine.delay_max_seconds:
            return False
        before = self.routine.news.last
        return (last.result, last.reason, last.obstacle) == (before.result, before.reason, before.obstacle)


def plain_check(check: Check) -> PlainCheck | None:
    """The check, if C can make it. A subclass or a test may have replaced its ``run``."""
    check = unwrapped(check)
    if not isinstance(check, PlainCheck) or type(check).run not in _RUNS:
        return None
    if isinstance(check, HTTPCheck) and check.tls is not None:
        return None
    return check


def plain_connection(check: Check) -> TCPCheck | None:
    """The connection to make, if the check does nothing else."""
    plain = plain_check(check)
    return plain if isinstance(plain, TCPCheck) else None


class Connections[T: Hashable]:
    """One check for each key. Orders take effect with :meth:`flush`, so that a batch of them needs one call to C.

    With ``in_thread`` a thread makes the checks. Otherwise :meth:`advance` does, which saves two switches between threads.
    Neither the thread nor a descriptor exists before the first order.

    Attributes:
        descriptors: How many checks may run at once.
        places: How many checks may hold a place (:mod:`pyminuteman.health.running.turns`).
    """

    def __init__(self, descriptors: int, *, in_thread: bool = False, seed: int = 0) -> None:
        self.descriptors = descriptors
        self.places = 1
        self._limits_in_c = 0, 0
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
        self._unchanged: list[int] = []
        """The checks whose replies were no news."""
        self._replies: Any = None
        self._offset_of_orders: float | None = None
        """The clocks are read once for all orders of a batch."""

    def __iter__(self) -> Iterator[T]:
        return iter(self._entries)

    def __len__(self) -> int:
        return len(self._entries)

    def order(
        self,
        key: T,
        check: PlainCheck,
        timeout_seconds: float,
        *,
        due: float,
        was_silent: bool = False,
        routine: Routine | FirstPasses | None = None,
        pace: Pace = _NO_PACE,
    ) -> None:
        """Have a check made at that time, instead of the one that this key has. One that only connects has no pace.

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
        self._entries[key] = self._by_id[number] = entry = _Entry(number, key, check, timeout_seconds)
        if isinstance(routine, Routine) and routine.news.outcome == lib.PMM_GOING_ON:
            entry.routine = routine
        is_ipv6 = ":" in check.address  # a check's address is valid
        is_half_open = isinstance(check, TCPCheck) and check.half_open
        where = check.port, is_ipv6, is_half_open, inet_pton(IPV6 if is_ipv6 else IPV4, check.address)
        if self._offset_of_orders is None:
            self._offset_of_orders = self._offset()
        times = due - self._offset_of_orders, timeout_seconds
        dialogue = () if isinstance(check, TCPCheck) else _dialogue(check, routine, pace)
        self._orders[number] = number, *where, was_silent, *times, _for_c(routine), dialogue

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
        if self._unchanged:  # first, because an order may give one of these ids to another check
            unchanged, self._unchanged = self._unchanged, []
            lib.pmm_checks_repeat(self._checks, unchanged, len(unchanged))
        limits = self.descriptors, self.places
        if not self._orders and self._limits_in_c == limits:
            return
        self._limits_in_c = limits
        orders, self._orders = list(self._orders.values()), {}
        status = lib.pmm_checks_order(self._checks, ffi.new("struct pmm_order[]", orders), len(orders), *limits)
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
        count = lib.pmm_checks_take(self._checks, room, limit, self._replies)
        offset, replies, end = self._offset(), ffi.buffer(self._replies), 0
        for entry, result in [(self._by_id[result.id], result) for result in room[0:count]]:
            assert entry is not None, "C has no news of a check that was cancelled"
            start, end = end, end + result.reply_size
            if self._entries.get(entry.key) != entry:
                continue  # the caller has cancelled it because of the news before
            news = self._news(entry, result, replies[start:end], offset)
            if news is not None:
                self.cancel(entry.key)
                yield entry.key, news

    def _news(self, entry: _Entry[T], result: Any, reply: bytes, offset: float) -> News | None:
        """None if the check goes on, or repeats."""
        check, outcome, known = entry.check, result.outcome, KnownTexts()
        last = None if isinstance(check, TCPCheck) else of_reply(check, reply, outcome, result.replied)
        if last is None and outcome == lib.PMM_GOING_ON:
            return None
        if last is None:
            last = of_connection(check, reply, outcome, result.took, entry.timeout_seconds)
            if reply:
                outcome = lib.PMM_GOING_ON  # C must not take a run without any reply for this one
        elif reply and not isinstance(check, TCPCheck):
            if entry.goes_on_as_before(last, result.delay):
                self._unchanged.append(entry.id)
                return None
            known = check.known_texts(reply)
            outcome = lib.PMM_KNOWN if known.are_proof else lib.PMM_GOING_ON
        ended_at = result.ended - result.took + last.took_seconds + offset
        return News(last, outcome, result.delay, ended_at, result.counted, known)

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
        self._replies = ffi.new("char[]", lib.PMM_REPLY_MAX)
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
    if routine.news.known.are_proof:
        slack = inf  # nothing is timed by how long a server's program takes
    lengths = last.took_seconds - slack, last.took_seconds + slack
    expected = routine.news.outcome, _COUNTERS[routine.news.last.result]
    return routine.interval_seconds, routine.jitter, *lengths, routine.delay_max_seconds, *expected


def _dialogue(check: HTTPCheck | StreamCheck, routine: Routine | FirstPasses | None, pace: Pace) -> tuple[object, ...]:
    known = routine.news.known if isinstance(routine, Routine) else KnownTexts()
    texts = check.message(), known.start, known.part
    awaits_reply = not check.passes(b"", has_ended=False)
    # A server holds later lines back until the first is acknowledged (RFC 9293, 3.7.4). If it then closes without having read
    # our message, as scripts under inetd do, its kernel sends a reset and discards them (RFC 1122, 4.2.2.13).
    acknowledges_at_once = bool(check.expect)
    reads_the_rest = isinstance(check, HTTPCheck)  # only its request asks the server to close
    return ffi.from_buffer(b"".join(texts)), *map(len, texts), awaits_reply, acknowledges_at_once, reads_the_rest, *pace
