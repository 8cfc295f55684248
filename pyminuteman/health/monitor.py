"""Runs many health checks at once, and keeps the state of each backend.

1. Each backend has one check at a time, with a deadline. Backends whose last check timed out use a separate concurrency limit,
   so they cannot starve the others.
2. A check is *void* if this process was stalled or could not run it (no free descriptor). It is counted and repeated.
3. The monitor never waits for a subscriber, and queues only the latest state of each backend.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Hashable, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from random import Random
from typing import Any, Final, Generic, Self, TypeVar

import trio

from pyminuteman.event_loop import check_trio
from pyminuteman.health.attempts import Attempt, attempt
from pyminuteman.health.checks import Check
from pyminuteman.health.hysteresis import CheckPolicy, Hysteresis, InvalidCheckError
from pyminuteman.health.results import Result
from pyminuteman.nurseries import open_background
from pyminuteman.verdict import Verdict

K = TypeVar("K", bound=Hashable)

_CONCURRENCY_MAX: Final = 10_000
_COUNTERS: Final = ("checks", "passed", "failed", "timed_out", "void", "became_healthy", "became_unhealthy", "coalesced")


@dataclass(frozen=True, slots=True)
class Target:
    """A backend's check and its policy."""

    check: Check
    policy: CheckPolicy = field(default_factory=CheckPolicy)


@dataclass(frozen=True, slots=True)
class Health:
    """The health of a backend. Times are seconds of trio's clock."""

    healthy: bool
    confirmed: bool
    """Whether checks have decided ``healthy``; until then it is the policy's ``starts_healthy``."""
    since: float
    """When ``healthy`` last changed."""
    reason: str = ""
    """Why the last check failed, or was void; empty when it passed."""
    checked_at: float | None = None
    """When the last check ended; None before the first."""
    took_seconds: float = 0.0
    failure: Result | None = None
    """How the last check that failed did so; None if none has."""
    has_passed: bool = False
    """Whether any check has passed."""

    @property
    def verdict(self) -> Verdict:
        """The verdict of the checks; unknown until confirmed."""
        return Verdict.of(self.healthy if self.confirmed else None)


class _TargetState:
    def __init__(self, target: Target, rng: Random, now: float, before: Health | None) -> None:
        self.target = target
        self.scope = trio.CancelScope()
        self.hysteresis = Hysteresis(target.policy, rng, now)
        self.hung = False
        self.health = before or Health(self.hysteresis.healthy, confirmed=False, since=now)
        self.hysteresis.healthy, self.hysteresis.confirmed = self.health.healthy, self.health.confirmed

    def note(self, now: float, last: Attempt) -> bool:
        """Update ``health``; return whether the state changed or was confirmed."""
        before, state = self.health, self.hysteresis
        changed, passed = state.healthy != before.healthy, last.result is Result.PASSED
        since = now if changed else before.since
        failure = before.failure if passed else last.result or before.failure
        self.health = Health(
            state.healthy, state.confirmed, since, last.reason, now, last.took_seconds, failure, passed or before.has_passed
        )
        return changed or state.confirmed != before.confirmed


class Changes(Generic[K]):
    """A subscription to health changes: use :meth:`receive` or ``async for``. Close it, or use ``with``, to unsubscribe.

    Attributes:
        coalesced: States that a later one replaced because they were not read in time.
    """

    def __init__(self, readers: set[Changes[K]]) -> None:
        self.coalesced = 0
        self._pending: dict[K, Health] = {}
        self._wake, self._woken = trio.open_memory_channel[None](1)
        self._readers = readers
        readers.add(self)

    def put(self, key: K, health: Health) -> bool:
        """Queue a state (called by the monitor). Return False if it replaced an unread one."""
        fresh = self._pending.pop(key, None) is None
        self.coalesced += not fresh
        self._pending[key] = health
        with suppress(trio.WouldBlock):  # then the reader is woken already
            self._wake.send_nowait(None)
        return fresh

    async def receive(self) -> Mapping[K, Health]:
        """Wait for a change, and return the states of all backends that changed since the last call.

        Raises:
            trio.ClosedResourceError: You closed it.
        """
        while True:
            await self._woken.receive()
            if self._pending:
                pending, self._pending = self._pending, {}
                return pending

    def forget(self, key: K) -> None:
        """Drop the unread state of a removed target (called by the monitor)."""
        self._pending.pop(key, None)

    def close(self) -> None:
        """Unsubscribe. A second call does nothing."""
        self._readers.discard(self)
        self._wake.close()
        self._woken.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Mapping[K, Health]:
        return await self.receive()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Monitor(Generic[K]):
    """A runner of health checks, returned by :func:`open_monitor`. ``K`` is the type of your backend keys."""

    def __init__(self, nursery: trio.Nursery, dice: Random, concurrency: int) -> None:
        self.substitute: Callable[[Check], Check] = lambda check: check
        """Gives what is run in place of a check. It is internal: a node whose kernel is a double sets it."""
        self._nursery = nursery
        self._rng = dice
        self._lanes = {hung: trio.CapacityLimiter(concurrency) for hung in (False, True)}
        self._watched: dict[K, _TargetState] = {}
        self._readers: set[Changes[K]] = set()
        self._counts = dict.fromkeys(_COUNTERS, 0)

    def watch(self, targets: Mapping[K, Target]) -> None:
        """Replace the set of targets.

        A target whose check or policy changes keeps its verdict until the new check decides otherwise.
        """
        before: dict[K, Health] = {}
        for key in [key for key, watched in self._watched.items() if targets.get(key) != watched.target]:
            watched = self._watched.pop(key)
            watched.scope.cancel()
            if key in targets:
                before[key] = watched.health
                continue
            for reader in self._readers:
                reader.forget(key)
        now = trio.current_time()
        for key, target in targets.items():
            if key not in self._watched:
                self._watched[key] = watched = _TargetState(target, self._rng, now, before.get(key))
                self._nursery.start_soon(self._keep_checking, key, watched)

    def health(self, key: K) -> Health | None:
        """A backend's health; None if it is not checked."""
        watched = self._watched.get(key)
        return None if watched is None else watched.health

    def known(self) -> dict[K, Health]:
        """The current health of all checked backends."""
        return {key: watched.health for key, watched in self._watched.items()}

    def effective_weight(self, key: K, weight: int) -> int:
        """The weight as configured, and 0 when the backend is unhealthy. One that is not checked keeps its weight."""
        watched = self._watched.get(key)
        return 0 if watched is not None and not watched.health.healthy else weight

    def changes(self) -> Changes[K]:
        """Subscribe to backends becoming healthy or unhealthy, or being confirmed for the first time."""
        return Changes(self._readers)

    def metrics(self) -> dict[str, float]:
        """Gauges, and counters since the start (``_total``)."""
        states = [watched.health for watched in self._watched.values()]
        return {
            "targets": len(states),
            "healthy": sum(state.healthy for state in states),
            "unconfirmed": sum(not state.confirmed for state in states),
            "running": sum(lane.borrowed_tokens for lane in self._lanes.values()),
            "waiting": sum(lane.statistics().tasks_waiting for lane in self._lanes.values()),
            **{f"{name}_total": count for name, count in self._counts.items()},
        }

    async def _keep_checking(self, key: K, watched: _TargetState) -> None:
        with watched.scope:
            while True:
                await trio.sleep_until(watched.hysteresis.due)
                async with self._lanes[watched.hung]:
                    last = await attempt(self.substitute(watched.target.check), watched.target.policy.timeout_seconds)
                watched.hung = last.result is Result.SILENT
                self._record(key, watched, last)

    def _record(self, key: K, watched: _TargetState, last: Attempt) -> None:
        if self._watched.get(key) is not watched:
            return  # the target was removed just as its result arrived
        now, state, passed = trio.current_time(), watched.hysteresis, last.result is Result.PASSED
        counts = self._counts
        counts["checks"] += 1
        counts["void" if last.result is None else "passed" if passed else "failed"] += 1
        counts["timed_out"] += watched.hung
        if last.result is None:
            state.postpone(now)
        elif state.record(passed, now, is_silent=watched.hung):
            counts["became_healthy" if passed else "became_unhealthy"] += 1
        if watched.note(now, last):
            for reader in self._readers:
                counts["coalesced"] += not reader.put(key, watched.health)


@asynccontextmanager
async def open_monitor(*, concurrency: int = 64, dice: Random | None = None) -> AsyncIterator[Monitor[Any]]:
    """Open a monitor without targets. Leaving the context cancels all checks.

    For type checkers, declare the key type first: ``monitor: Monitor[str]``.

    Args:
        concurrency: Concurrent checks, 1 to 10,000, plus as many for backends whose last check timed out. Each uses a
            descriptor; a command uses three and a process.
        dice: For the jitter of intervals.

    Raises:
        InvalidCheckError: ``concurrency`` is out of its range.
    """
    check_trio("open_monitor")
    if not 1 <= concurrency <= _CONCURRENCY_MAX:
        raise InvalidCheckError(f"concurrency {concurrency!r} is not a number from 1 to {_CONCURRENCY_MAX}")
    async with open_background() as nursery:
        yield Monitor(nursery, Random() if dice is None else dice, concurrency)  # noqa: S311 - jitter, no secret
