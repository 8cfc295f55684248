"""What a monitor is asked to check, and what it knows of each target."""

from collections.abc import Hashable
from dataclasses import dataclass, field, replace
from math import inf
from random import Random

from pyminuteman._util.verdict import Verdict
from pyminuteman.health.checks import Check, TCPCheck
from pyminuteman.health.hysteresis import CheckPolicy, Hysteresis, PacedPolicy
from pyminuteman.health.kinds.wrapped import unwrapped
from pyminuteman.health.results import Obstacle, Result
from pyminuteman.health.running.attempts import Attempt
from pyminuteman.health.running.connections import FirstPasses, plain_check
from pyminuteman.health.running.owners import owner_of
from pyminuteman.health.running.turns import Need, Owner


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


class TargetState[K: Hashable]:
    """One target of a monitor.

    Attributes:
        plain: The check, if C can make it.
        was_silent: Whether its last run timed out.
    """

    __slots__ = ("_owner", "due", "health", "hysteresis", "key", "plain", "started_at", "target", "was_silent")

    def __init__(self, key: K, target: Target, rng: Random, now: float, health: Health) -> None:
        self.key = key
        self.target = target
        self.plain = plain_check(target.check)
        self.was_silent = False
        self.due = self.started_at = inf
        self.health = health
        self.hysteresis = Hysteresis(target.policy, rng, now)
        self.hysteresis.healthy, self.hysteresis.confirmed = health.healthy, health.confirmed
        self._owner: Owner | None = None

    @property
    def owner(self) -> Owner:
        """Whose turn it takes. That is made on demand, because C needs none."""
        if self._owner is None:
            self._owner = owner_of(self.target.check, self.target.policy.timeout_seconds)
        return self._owner._replace(need=Need.SPARE_DESCRIPTOR) if self.was_silent else self._owner

    @property
    def only_connects(self) -> bool:
        return isinstance(self.plain, TCPCheck)

    @property
    def has_tls(self) -> bool:
        return getattr(unwrapped(self.target.check), "_has_tls", False)

    def first_passes(self) -> FirstPasses | None:
        """The passes of a new check that cannot decide anything yet, so that C may count them."""
        policy = self.target.policy
        if self.health.checked_at is not None or policy.rise == 1:
            return None
        if isinstance(policy, PacedPolicy):
            return None  # its rise may take minutes, and others ask meanwhile whether it has passed
        return FirstPasses(policy.rise - 1, policy.shorter_interval_seconds, policy.jitter)

    def begin_with_passes(self, count: int, *, is_last_passed: bool) -> None:
        """Take what C has counted before the first news."""
        self.hysteresis.begin_with_passes(count)
        if not is_last_passed:  # otherwise the news says as much
            self.health = replace(self.health, has_passed=True, passed_at=self.health.since)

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
