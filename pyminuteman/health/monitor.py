"""Runs many health checks at once, and keeps the state of each backend.

1. Each backend has one check at a time, with a deadline. A thread in C makes the checks over plain TCP, and reports only
   the results that may change something. One task starts all other checks. Both follow :mod:`pyminuteman.health.running.turns`.
2. A check is *void* if this process was stalled, or a fault of this host explains its failure. It is counted and repeated.
3. Any thread may read. One lock covers the states and the memory in C, so the loop never changes or frees them under a reader.
4. Ctrl-C waits for the end of :meth:`Monitor.watch`. If another signal's handler raises in the middle of it, the monitor stops.
"""

import resource
from collections.abc import AsyncIterator, Callable, Hashable, Iterable, Iterator, Mapping
from contextlib import asynccontextmanager
from itertools import islice
from operator import itemgetter
from random import Random
from typing import Any, Final, NoReturn

import trio

from pyminuteman._util.differences import differences
from pyminuteman._util.event_loop import check_trio
from pyminuteman._util.home_loop import HomeLoop
from pyminuteman._util.nurseries import open_background
from pyminuteman._util.pieces import Pieces, at_once
from pyminuteman.errors import MinutemanError
from pyminuteman.health.checks import Check
from pyminuteman.health.hysteresis import InvalidCheckError
from pyminuteman.health.results import Result, blames_the_server
from pyminuteman.health.running.attempts import Attempt
from pyminuteman.health.running.changes import Changes
from pyminuteman.health.running.connections import Connections, FirstPasses, News, Routine
from pyminuteman.health.running.lateness import Lateness, delay_max
from pyminuteman.health.running.runner import BATCH, Runner
from pyminuteman.health.running.target_state import Health, Target, TargetState
from pyminuteman.health.running.timetable import Timetable
from pyminuteman.health.running.turns import Turns, descriptor_budget, first_delays, on_tick, pace_of, share

__all__ = ["Changes", "Health", "Monitor", "Target", "open_monitor"]


_CONCURRENCY_MAX: Final = 10_000
_NEWS_MAX: Final = 128
"""Results of the thread to handle in one turn of the loop. That takes a few milliseconds; rescues share the loop."""
_STOPPED: Final = "this monitor has stopped, because an exception interrupted watch() halfway. Open a new one"
_COUNTERS: Final = ("checks", "passed", "failed", "timed_out", "void", "became_healthy", "became_unhealthy", "coalesced")


class Monitor[K: Hashable]:
    """A runner of health checks, returned by :func:`open_monitor`. ``K`` is the type of your backend keys."""

    def __init__(self, nursery: trio.Nursery, dice: Random, concurrency: int) -> None:
        self.substitute: Callable[[Check], Check] = lambda check: check
        """Gives what is run in place of a check. It is internal: a node whose kernel is a double sets it."""
        self.substitutes: Callable[[], bool] = lambda: False
        """Internal too: whether ``substitute`` must be asked before each run, so that the thread cannot make the checks."""
        self.on_other_failure: Callable[[], object] = lambda: None
        """Internal too: called when a check that stays failed begins or ceases to get a 5xx, which is no change of health."""
        self._home = HomeLoop("monitor", MinutemanError)
        self._has_stopped = False
        self._nursery = nursery
        self._rng = dice
        self._timetable: Timetable[TargetState[K]] = Timetable()
        open_files_max, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        self._budget = descriptor_budget(open_files_max)
        self._wanted_by_tasks = 0
        """The descriptors that the checks outside of the thread would hold if they all ran at once."""
        self._places_an_hour = 0
        """How many the checks in the thread need."""
        self._turns: Turns[TargetState[K]] = Turns(concurrency, self._budget)
        self._connections: Connections[TargetState[K]] = Connections(self._budget, in_thread=True, seed=dice.getrandbits(32))
        self._connections.places = concurrency
        self._runner: Runner[TargetState[K]] = Runner(self._end)
        self._lateness: Lateness[TargetState[K]] = Lateness()
        self._clock = trio.lowlevel.current_clock()
        self._watched: dict[K, TargetState[K]] = {}
        # These repeat what ``_watched`` holds, so that frequent questions need no loop over all backends.
        self._targets: dict[K, Target] = {}
        self._known: dict[K, Health] = {}
        self._heard: dict[K, Health] = {}
        self._healthy = 0
        self._unconfirmed = 0
        self._readers: set[Changes[K]] = set()
        self._counts = dict.fromkeys(_COUNTERS, 0)
        self._checking, self._hearing = trio.CancelScope(), trio.CancelScope()
        nursery.start_soon(self._keep_checking)
        nursery.start_soon(self._hear_news)

    def __reduce__(self) -> NoReturn:
        raise self._home.copy_refused()

    @trio.lowlevel.enable_ki_protection
    def watch(self, targets: Mapping[K, Target]) -> None:
        """Replace the set of targets.

        A target whose check or policy changes keeps its verdict until the new check decides otherwise.

        Raises:
            NoTrioLoop: The caller is not in the loop that opened the monitor. Nothing was changed.
        """
        at_once(self.watching(targets))

    def watching(self, targets: Mapping[K, Target]) -> Pieces[None]:
        """Internal. :meth:`watch` in pieces, because 100,000 new targets take seconds. Calls must not overlap."""
        self._home.check()
        wanted = dict(targets)
        changed, gone = differences(self._targets, wanted)
        for key in gone:
            self._change(self._drop, key)
            yield
        now, waiting, delays = trio.current_time(), iter(changed.items()), first_delays()
        while some := list(islice(waiting, _NEWS_MAX)):
            self._change(self._put, some, now, delays)
            yield
        self._targets = wanted
        self._change(self._share_descriptors)  # also without changes, because the last call may have ended before this
        self._change(self._hand_over)

    async def repeat(self, keys: Iterable[K]) -> None:
        """Internal. Make those of these checks now that are settled failures, and wait for their results."""
        now, repeated = trio.current_time(), []
        for key in keys:
            before = self._watched.get(key)
            if before is None or before.health.healthy or not before.hysteresis.is_settled:
                continue
            watched = TargetState(key, before.target, self._rng, now, self._known[key])
            watched.hysteresis = before.hysteresis  # a new one might rise faster
            watched.hysteresis.due = now
            self._change(self._replace, watched)
            repeated.append(watched)
        self._change(self._hand_over)
        for watched in repeated:
            with trio.move_on_at(now + watched.target.policy.timeout_seconds):
                while watched.hysteresis.due == now:  # noqa: ASYNC110 - a result that changes nothing is not announced
                    await trio.sleep(0.05)

    def health(self, key: K) -> Health | None:
        """A backend's health; None if it is not checked."""

        def read() -> Health | None:
            if key in self._watched:
                self._note_repeats(self._watched[key])
            return self._known.get(key)

        return self._locked(read)

    def known(self) -> dict[K, Health]:
        """The current health of all checked backends."""
        self._locked(self._note_repeats)
        return self._locked(self._known.copy)

    def as_last_heard(self, *, with_times_of_failures: bool = False) -> dict[K, Health]:
        """Internal. Like :meth:`known`, but the result of a check that goes on passing stays the same object, with old times.

        The times of a repeated failure may be old too, unless they are asked for, which is far slower.
        """
        if with_times_of_failures:
            self._locked(self._note_repeats)
        return self._locked(self._heard.copy)

    @property
    def expects_many_verdicts(self) -> bool:
        """Internal. Whether more targets lack their first verdict than one batch of news can bring."""
        return self._unconfirmed > _NEWS_MAX

    def start_substituting(self) -> None:
        """Internal. Take the checks back from the thread, because ``substitutes`` has become true."""
        self._change(self._take_back)

    def _take_back(self) -> None:
        for watched in list(self._connections):
            self._connections.cancel(watched)
            watched.due = self._clock.current_time()
            self._schedule(watched)
        self._hand_over()

    def effective_weight(self, key: K, weight: int) -> int:
        """The weight as configured, and 0 when the backend is unhealthy. One that is not checked keeps its weight."""
        watched = self._locked(lambda: self._watched.get(key))
        return 0 if watched is not None and not watched.health.healthy else weight

    def changes(self) -> Changes[K]:
        """Subscribe to backends becoming healthy or unhealthy, or being confirmed for the first time."""
        return self._locked(lambda: Changes(self._readers))

    def metrics(self) -> dict[str, float]:
        """Gauges, and counters since the start (``_total``)."""
        return self._locked(self._metrics)

    def _metrics(self) -> dict[str, float]:
        in_c = self._connections.counts()
        counts = dict(self._counts)
        counts["checks"] += in_c.passed + in_c.silent + in_c.failed_otherwise
        counts["passed"] += in_c.passed
        counts["failed"] += in_c.silent + in_c.failed_otherwise
        counts["timed_out"] += in_c.silent
        waiting: Iterable[tuple[TargetState[K], float]] = self._turns.waiting.items()
        if in_c.waiting:
            waiting = sorted([*waiting, *self._connections.waiting()], key=itemgetter(1))
        return {
            "targets": len(self._watched),
            "healthy": self._healthy,
            "unconfirmed": self._unconfirmed,
            "running": len(self._turns.running) + in_c.running,
            "waiting": len(self._turns.waiting) + in_c.waiting,
            "late": self._lateness.count(waiting, self._clock.current_time()),
            **{f"{name}_total": count for name, count in counts.items()},
        }

    def _locked[T](self, call: Callable[[], T]) -> T:
        if self._has_stopped:
            raise MinutemanError(_STOPPED)
        return self._home.locked(call)

    def _change(self, step: Callable[..., None], *arguments: object) -> None:
        """Take a step that changes several tables, or stop for good if it ends halfway."""

        def whole_or_stop() -> None:
            try:
                step(*arguments)
            except BaseException:
                self._stop()
                raise

        self._locked(whole_or_stop)

    def _stop(self) -> None:
        self._has_stopped = True
        self._checking.cancel()
        self._hearing.cancel()
        self._runner.close()
        for reader in self._readers.copy():
            reader.close()

    def _drop(self, key: K) -> None:
        self._remove(key)
        del self._targets[key]
        for reader in self._readers.copy():
            reader.forget(key)

    def _put(self, targets: Iterable[tuple[K, Target]], now: float, delays: Iterator[float]) -> None:
        """Add or replace targets. Those that are new share one record of their health until they have a result."""
        unknown = {healthy: Health(healthy, confirmed=False, since=now) for healthy in (True, False)}
        states = {}
        for key, target in targets:
            health = self._known.get(key)
            if health is not None:
                self._remove(key)
            states[key] = watched = TargetState(key, target, self._rng, now, health or unknown[target.policy.starts_healthy])
            if watched.plain is not None and not watched.only_connects:
                watched.hysteresis.due += next(delays)
        self._add(states)
        self._hand_over()

    def _replace(self, watched: TargetState[K]) -> None:
        self._remove(watched.key)
        self._add({watched.key: watched})

    def _add(self, states: dict[K, TargetState[K]]) -> None:
        healths = {key: watched.health for key, watched in states.items()}
        # Unlike a loop, these compute no hash again.
        self._watched |= states
        self._known |= healths
        self._heard |= healths
        for key, watched in states.items():
            self._targets[key] = watched.target
            self._tally(watched.health, 1)
            self._tally_needs(watched, 1)
            watched.due = watched.hysteresis.due
            self._schedule(watched)

    def _remove(self, key: K) -> None:
        watched = self._watched.pop(key)
        self._timetable.discard(watched, watched.due)
        self._turns.withdraw(watched, watched.owner)
        self._turns.release(watched)
        self._runner.cancel(watched)
        self._connections.cancel(watched)
        self._tally_needs(watched, -1)
        self._lateness.forget(watched)
        self._tally(watched.health, -1)
        del self._heard[key], self._known[key]

    def _tally(self, health: Health, step: int) -> None:
        self._healthy += step * health.healthy
        self._unconfirmed += step * (not health.confirmed)

    def _tally_needs(self, watched: TargetState[K], step: int) -> None:
        if watched.plain is None:
            self._wanted_by_tasks += step * watched.owner.descriptors
        elif not watched.only_connects:
            self._places_an_hour += step * round(3600 / watched.target.policy.interval_seconds)

    def _due(self) -> float:
        if self._turns.waiting:
            return min(self._timetable.due, self._turns.due)
        return self._timetable.due

    def _share_descriptors(self) -> None:
        self._connections.descriptors = share(self._budget, self._wanted_by_tasks)
        self._turns.resize(share(self._budget, len(self._connections)))

    def _schedule(self, watched: TargetState[K], news: News | None = None) -> None:
        """Have the next check made. If the last one is ``news`` from the thread, the thread may go on by itself."""
        if watched.plain is not None and not self.substitutes():
            timeout_seconds, routine = watched.target.policy.timeout_seconds, self._routine(watched, news)
            try:
                self._connections.order(
                    watched,
                    watched.plain,
                    timeout_seconds,
                    due=watched.due,
                    was_silent=watched.was_silent,
                    routine=routine,
                    pace=pace_of(self._places_an_hour, is_confirmed=watched.health.confirmed),
                )
            except OSError:
                pass  # there is no thread yet. The runner makes this check, or tells why it cannot.
            else:
                return
        if watched.has_tls:
            watched.due = on_tick(watched.due, self._clock.current_time(), watched.target.policy.timeout_seconds)
        self._timetable.add(watched, watched.due)

    def _routine(self, watched: TargetState[K], news: News | None) -> Routine | FirstPasses | None:
        """The results that would change nothing."""
        if news is None:
            return watched.first_passes()
        if not watched.hysteresis.is_settled or self._lateness.is_behind(watched):
            return None
        policy = watched.target.policy
        return Routine(news, policy.interval_seconds, policy.jitter, delay_max(policy.interval_seconds))

    def _note_repeats(self, only: TargetState[K] | None = None) -> None:
        for watched, at, took_seconds in self._connections.repeats(only):
            old = watched.health
            passed_at = old.passed_at if old.reason else at
            watched.health = self._known[watched.key] = Health(
                old.healthy,
                old.confirmed,
                old.since,
                old.reason,
                at,
                took_seconds,
                old.failure,
                old.has_passed or not old.reason,
                old.obstacle,
                passed_at,
            )
            if old.reason:
                self._heard[watched.key] = watched.health

    async def _hear_news(self) -> None:
        try:
            with self._hearing:
                while True:
                    await self._connections.wait()
                    await trio.lowlevel.checkpoint_if_cancelled()  # the monitor may have stopped since this task was woken
                    self._home.locked(self._take_news)
        finally:
            if not self._home.is_inherited:  # in a child, C has closed the descriptors already
                self._home.locked(self._connections.close)

    def _take_news(self) -> None:
        for watched, news in self._connections.take(_NEWS_MAX):
            if news.passes_before:
                watched.begin_with_passes(news.passes_before, is_last_passed=news.last.result is Result.PASSED)
            watched.started_at = news.ended_at - news.last.took_seconds
            watched.due = watched.started_at - news.delay_seconds
            # The news may be a longer round trip, which probes allow for.
            self._record(watched, news.last, news.ended_at, is_heard=watched.only_connects)
            self._schedule(watched, news)
        self._hand_over()

    def _hand_over(self) -> None:
        """Let the thread and the task follow what has been scheduled."""
        self._connections.flush()
        self._runner.wake(self._due())

    async def _keep_checking(self) -> None:
        try:
            with self._checking:
                while not self._has_stopped:
                    await self._runner.wait(self._due())
                    await trio.lowlevel.checkpoint_if_cancelled()
                    self._home.locked(self._start_waiting)
                    self._home.locked(self._start_due)
        finally:
            self._runner.close()
            if not self._has_stopped:
                for watched in list(self._turns.running):
                    self._turns.release(watched)

    def _start_waiting(self) -> None:
        for _ in range(BATCH):
            now = self._clock.current_time()
            watched = self._turns.take(now)
            if watched is None:
                return
            self._start(watched, now)

    def _start_due(self) -> None:
        now = self._clock.current_time()
        for watched in self._timetable.take(now, BATCH):
            if self._turns.admit(watched, watched.owner, now):
                self._start(watched, now)

    def _start(self, watched: TargetState[K], now: float) -> None:
        watched.started_at = now
        target = watched.target
        check = self.substitute(target.check)
        self._turns.hold(watched, watched.owner, now)
        self._runner.start(self._nursery, watched, check, target.policy.timeout_seconds)

    def _end(self, watched: TargetState[K], last: Attempt) -> None:
        def note() -> None:
            self._turns.release(watched)
            self._record(watched, last, self._clock.current_time())
            self._schedule(watched)
            self._hand_over()

        self._home.locked(note)

    def _record(self, watched: TargetState[K], last: Attempt, now: float, *, is_heard: bool = False) -> None:
        state, passed = watched.hysteresis, last.result is Result.PASSED
        if state.confirmed:  # the first checks of many new backends all come at once
            self._lateness.note_start(
                watched, watched.started_at - watched.due, state.policy.interval_seconds, watched.started_at
            )
        is_silent = last.result is Result.SILENT
        counts = self._counts
        counts["checks"] += 1
        counts["void" if last.result is None else "passed" if passed else "failed"] += 1
        if is_silent:
            counts["timed_out"] += 1
        if last.result is None:
            state.postpone(now)
        else:
            watched.was_silent = is_silent
            if state.record(passed, now, is_silent=is_silent):
                counts["became_healthy" if passed else "became_unhealthy"] += 1
        watched.due = state.due
        before = watched.health
        is_news = watched.note(now, last)
        self._known[watched.key] = watched.health
        passes_again = passed and before.has_passed and not before.reason
        if is_heard or is_news or not passes_again:
            self._heard[watched.key] = watched.health
        if is_news:
            self._healthy += state.healthy - before.healthy
            self._unconfirmed -= state.confirmed - before.confirmed
            for reader in self._readers.copy():  # any thread may close one
                counts["coalesced"] += not reader.put(watched.key, watched.health)
        elif not state.healthy and blames_the_server(last.reason) != blames_the_server(before.reason):
            self.on_other_failure()


@asynccontextmanager
async def open_monitor(*, concurrency: int = 64, dice: Random | None = None) -> AsyncIterator[Monitor[Any]]:
    """Open a monitor without targets. Leaving the context cancels all checks.

    Checks over plain TCP or HTTP run in a thread, so they follow real time even under a test's clock.
    For type checkers, declare the key type first: ``monitor: Monitor[str]``.

    Args:
        concurrency: How many checks over plain TCP or HTTP start at the same time, and how many others: 1 to 10,000. A check
            stops counting after 50 ms at most. Those that only connect or whose last run timed out do not count. It also limits
            how many copies of one program run at once. All checks together use at most half of the limit of open files.
        dice: For the jitter of intervals.

    Raises:
        InvalidCheckError: ``concurrency`` is out of its range.
    """
    check_trio("open_monitor")
    if not 1 <= concurrency <= _CONCURRENCY_MAX:
        raise InvalidCheckError(f"concurrency {concurrency!r} is not a number from 1 to {_CONCURRENCY_MAX}")
    async with open_background() as nursery:
        yield Monitor(nursery, Random() if dice is None else dice, concurrency)  # noqa: S311 - jitter, no secret
