"""Stand-ins in simulated time for what runs a node's probes and health checks."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import partial
from math import inf
from random import Random
from typing import Final, NamedTuple

from pyminuteman.controller.backends.checks.running import CheckKey
from pyminuteman.controller.backends.probes.schedule import Probe, Probes
from pyminuteman.health.checks import CommandCheck, HTTPCheck, TCPCheck
from pyminuteman.health.hysteresis import Hysteresis
from pyminuteman.health.monitor import Health, Target
from pyminuteman.health.results import Result
from pyminuteman.health.running.attempts import _STALL_FRACTION
from pyminuteman.testing.simulation.machines import Machines, Reply
from pyminuteman.vips.model import BackendKey

_PROBES_AT_ONCE: Final = 256


class _Attempt(NamedTuple):
    """A connection with a deadline."""

    began_at: float
    timeout_seconds: float
    reply: Reply
    is_at_fault: Callable[[float, float], bool]

    @property
    def ends_at(self) -> float:
        return self.began_at + min(self.timeout_seconds, self.reply.seconds)

    @property
    def is_answered(self) -> bool:
        return self.reply.seconds <= self.timeout_seconds

    def result(self, now: float) -> Result | None:
        """What a process sees that looks at it ``now``. None if it is void, because of a fault on its own side."""
        if now - self.began_at > self.timeout_seconds * (1 + _STALL_FRACTION):
            return None
        if self.is_answered:
            return self.reply.result
        return None if self.is_at_fault(self.began_at, now) else Result.SILENT


def _reason(result: Result | None) -> str:
    return "" if result is Result.PASSED else str(result)


class Prober:
    """A stand-in for :class:`~pyminuteman.controller.backends.watchers.prober.Prober`, on the machine at ``address``."""

    def __init__(self, probes: Probes, machines: Machines, address: str) -> None:
        self._probes = probes
        self._machines = machines
        self._address = address
        self._is_at_fault = partial(machines.is_at_fault, address)
        self._running: list[tuple[Probe, _Attempt]] = []
        self._listening: list[tuple[Probe, _Attempt]] = []
        """The probes that have timed out, and will get a late answer."""

    @property
    def due(self) -> float:
        return min((self._probes.due, *(attempt.ends_at for _, attempt in self._running + self._listening)))

    def run(self, now: float) -> bool:
        """Begin and end the probes that are due; return whether a result is news."""
        news = [self._end(probe, attempt, now) for probe, attempt in _take_ended(self._running, now)]
        for probe, attempt in _take_ended(self._listening, now):
            if (result := attempt.result(now)) is not None:
                news.append(self._probes.record_late(probe, result, _reason(result), now))
        for probe in self._probes.take(now, _PROBES_AT_ONCE - len(self._running)):
            reply = self._machines.dial(self._address, probe.endpoint, is_http=bool(probe.path))
            if probe.refusal_passes and reply.result is Result.REFUSED:
                reply = Reply(Result.PASSED, reply.seconds)
            self._running.append((probe, _Attempt(now, probe.timeout_seconds, reply, self._is_at_fault)))
        return any(news)

    def _end(self, probe: Probe, attempt: _Attempt, now: float) -> bool:
        result = attempt.result(now)
        patient = attempt._replace(timeout_seconds=probe.listen_seconds)
        if result in {None, Result.SILENT} and patient.is_answered:
            self._listening.append((probe, patient))
        return self._probes.record(probe, result, _reason(result), now)


def _take_ended(attempts: list[tuple[Probe, _Attempt]], now: float) -> list[tuple[Probe, _Attempt]]:
    ended = [running for running in attempts if running[1].ends_at <= now]
    attempts[:] = [running for running in attempts if running[1].ends_at > now]
    return ended


@dataclass(slots=True)
class _Watched:
    target: Target
    state: Hysteresis
    health: Health
    attempt: _Attempt | None = None

    @property
    def due(self) -> float:
        return self.state.due if self.attempt is None else self.attempt.ends_at

    def end(self, attempt: _Attempt, now: float) -> bool:
        """Record a check; return whether the verdict changed."""
        self.attempt = None
        result = attempt.result(now)
        if result is None:
            self.state.postpone(now)
            return False
        before = self.health
        passed = result is Result.PASSED
        has_changed = self.state.record(passed, now, is_silent=result is Result.SILENT)
        self.health = Health(
            self.state.healthy,
            self.state.confirmed,
            since=now if has_changed else before.since,
            reason=_reason(result),
            checked_at=now,
            took_seconds=now - attempt.began_at,
            failure=before.failure if passed else result,
            has_passed=passed or before.has_passed,
            passed_at=now if passed else before.passed_at,
        )
        return self.health.verdict is not before.verdict


class Checks:
    """A stand-in for :class:`~pyminuteman.health.monitor.Monitor`, on the machine at ``address``."""

    def __init__(self, rng: Random, machines: Machines, address: str) -> None:
        self._rng = rng
        self._machines = machines
        self._address = address
        self._is_at_fault = partial(machines.is_at_fault, address)
        self._watched: dict[CheckKey, _Watched] = {}
        self._repeats: list[tuple[float, list[_Watched], Callable[[float], object]]] = []
        self.due = inf
        """The time of the next check or result."""

    def watch(self, targets: Mapping[CheckKey, Target], now: float) -> None:
        self._watched = {key: watched for key, watched in self._watched.items() if targets.get(key) == watched.target}
        for key, target in targets.items():
            if key not in self._watched:
                state = Hysteresis(target.policy, self._rng, now)
                self._watched[key] = _Watched(target, state, Health(state.healthy, confirmed=False, since=now))
        self._schedule()

    def run(self, now: float) -> bool:
        """Run the checks that are due; return whether any verdict changed."""
        if now < self.due:
            return False
        has_changed = False
        for watched in self._watched.values():
            if watched.due > now:
                continue
            if watched.attempt is None:
                watched.attempt = _Attempt(
                    now, watched.target.policy.timeout_seconds, self._dial(watched.target), self._is_at_fault
                )
            else:
                has_changed |= watched.end(watched.attempt, now)
        self._end_repeats(now)
        self._schedule()
        return has_changed

    def repeat(self, keys: Iterable[CheckKey], now: float, then: Callable[[float], object] | None = None) -> None:
        """Like the monitor's. ``then`` is called with the time when the results are in."""
        known = (self._watched[key] for key in keys if key in self._watched)
        repeated = [watched for watched in known if watched.state.is_settled and not watched.state.healthy]
        for watched in repeated:
            watched.attempt, watched.state.due = None, now
        self._schedule()
        if then is not None:
            self._repeats.append((now, repeated, then))
            self._end_repeats(now)

    def _end_repeats(self, now: float) -> None:
        repeats, self._repeats = self._repeats, []
        for began_at, repeated, then in repeats:
            if any(watched.state.due == began_at and watched in self._watched.values() for watched in repeated):
                self._repeats.append((began_at, repeated, then))
            else:
                then(now)

    def known(self) -> dict[CheckKey, Health]:
        return {key: watched.health for key, watched in self._watched.items()}

    def _schedule(self) -> None:
        self.due = min((watched.due for watched in self._watched.values()), default=inf)

    def _dial(self, target: Target) -> Reply:
        check = getattr(target.check, "check", target.check)  # a check at another port wraps the real one
        if isinstance(check, CommandCheck):  # it asks the server that its arguments name, and does not tell why it fails
            _, address, port = check.command
            reply = self._machines.dial(self._address, BackendKey(address, int(port)), is_http=True)
            return Reply(Result.FAILED, reply.seconds) if reply.result is Result.REFUSED else reply
        assert isinstance(check, TCPCheck | HTTPCheck), "no other checks are simulated"
        return self._machines.dial(self._address, BackendKey(check.address, check.port), is_http=isinstance(check, HTTPCheck))
