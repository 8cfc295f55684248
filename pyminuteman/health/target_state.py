"""What a monitor is asked to check, and what it knows of each target."""

from __future__ import annotations

from collections.abc import Hashable
from dataclasses import dataclass, field
from math import inf
from random import Random
from typing import Generic, TypeVar

from pyminuteman._util.verdict import Verdict
from pyminuteman.health.attempts import Attempt
from pyminuteman.health.checks import Check
from pyminuteman.health.hysteresis import CheckPolicy, Hysteresis
from pyminuteman.health.owners import owner_of
from pyminuteman.health.results import Obstacle, Result
from pyminuteman.health.turns import Need

K = TypeVar("K", bound=Hashable)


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
    obstacle: Obstacle | None = None
    """What kept the last check from the backend; None if nothing is known to have."""
    passed_at: float | None = field(default=None, compare=False)
    """About when the last check that passed ended; None if none has."""

    @property
    def verdict(self) -> Verdict:
        """The verdict of the checks; unknown until confirmed."""
        return Verdict.of(self.healthy if self.confirmed else None)


class TargetState(Generic[K]):
    """One target of a monitor."""

    __slots__ = ("due", "first_owner", "health", "hysteresis", "key", "owner", "started_at", "target")

    def __init__(self, key: K, target: Target, rng: Random, now: float, before: Health | None) -> None:
        self.key = key
        self.target = target
        self.hysteresis = Hysteresis(target.policy, rng, now)
        self.owner = self.first_owner = owner_of(target.check, target.policy.timeout_seconds)
        self.due = self.started_at = inf
        self.health = before or Health(self.hysteresis.healthy, confirmed=False, since=now)
        self.hysteresis.healthy, self.hysteresis.confirmed = self.health.healthy, self.health.confirmed

    @property
    def descriptors_in_python(self) -> int:
        return 0 if self.first_owner.need is Need.DESCRIPTOR else self.first_owner.descriptors

    def note(self, now: float, last: Attempt) -> bool:
        """Update ``health``; return whether the state changed or was confirmed."""
        before, state = self.health, self.hysteresis
        changed, passed = state.healthy != before.healthy, last.result is Result.PASSED
        since = now if changed else before.since
        failure = before.failure if passed else last.result or before.failure
        passed_at = now if passed else before.passed_at
        if passed_at is not None and not before.reason:  # the passes that C repeats are not reported
            passed_at = max(passed_at, now - last.took_seconds - self.target.policy.interval_seconds)
        self.health = Health(
            state.healthy,
            state.confirmed,
            since,
            last.reason,
            now,
            last.took_seconds,
            failure,
            passed or before.has_passed,
            last.obstacle,
            passed_at,
        )
        return changed or state.confirmed != before.confirmed
