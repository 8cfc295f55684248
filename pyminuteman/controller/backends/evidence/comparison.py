"""Compares a backend's samples with those of its siblings. Pure. Times are seconds of a monotonic clock.

1. A connection is *bad* if the backend ends it without a byte, or sends none within the limit. That is five times what the
   siblings usually take, and at least a second.
2. A backend *lags* if its latest connections are all bad, the siblings' record makes that no coincidence, both as a whole and
   during the streak, and most of them are clearly better. Long polls, idle pools and overload look bad on all backends
   alike, so they make none lag.
3. It is passed over for as long as its streak has lasted, within limits. Then it is on *trial*, and gets one connection. One
   good answer ends the streak.
"""

from collections.abc import Sequence
from enum import Enum, auto
from math import factorial, prod
from statistics import median
from typing import Final

from pyminuteman.controller.backends.evidence.samples import LIMIT_SECONDS, Outcome, Sample

STREAK_MIN: Final = 3
PAUSE_MAX_SECONDS: Final = 30.0
TRIAL_SECONDS: Final = 5.0
"""After this, the backend is used as usual until its next sample, since the trial's connection may not have been sampled."""
_PAUSE_MIN_SECONDS: Final = 2.0
_MUTE_PAUSE_SECONDS: Final = 20.0
"""A trial of a frozen server costs a client its whole timeout. It is also of little use: a server that wakes up or is
restarted answers or ends the connections that wait."""
_FACTOR: Final = 5
_COINCIDENCE: Final = 1e-5
_RECENT_SECONDS: Final = 60.0


class Lag(Enum):
    """Where a backend stands that the clients' connections speak against."""

    PASSED_OVER = auto()
    ON_TRIAL = auto()


def phase(*, since: float, tried_at: float, now: float, least_seconds: float = _PAUSE_MIN_SECONDS) -> Lag | None:
    """Where a backend stands that has been bad since then, and was last tried at ``tried_at``."""
    pause = min(PAUSE_MAX_SECONDS, max(least_seconds, tried_at - since))
    if now < tried_at + pause:
        return Lag.PASSED_OVER
    if now < tried_at + pause + TRIAL_SECONDS:
        return Lag.ON_TRIAL
    return None


def streak_of(samples: Sequence[Sample], limit_seconds: float, now: float) -> list[Sample]:
    """A backend's bad connections since its last good one, the latest first."""
    streak = []
    for sample in reversed(samples):
        is_bad = sample.is_bad(limit_seconds, now)
        if is_bad is False:
            break
        if is_bad:
            streak.append(sample)
    return streak


def _closes_at_once(streak: Sequence[Sample]) -> bool:
    return all(sample.outcome is Outcome.CLOSED and sample.seconds <= LIMIT_SECONDS for sample in streak[:STREAK_MIN])


class _Sibling:
    def __init__(self, samples: Sequence[Sample], limit_seconds: float, now: float) -> None:
        verdicts = [(sample.began, sample.is_bad(limit_seconds, now)) for sample in samples]
        self.good = [began for began, is_bad in verdicts if is_bad is False]
        self.bad = [began for began, is_bad in verdicts if is_bad]
        self.has_streak = len(streak_of(samples, limit_seconds, now)) >= STREAK_MIN
        self.tried_at = samples[-1].began if samples else None

    def is_better(self, streak: Sequence[Sample]) -> bool | None:
        """Whether it does better than the backend with this streak. None if nothing is known of it."""
        if self.has_streak:
            return False
        since = streak[-STREAK_MIN].began
        if self.good and self.good[-1] > since:
            return True
        if self.bad and self.bad[-1] > since:
            return False
        if _closes_at_once(streak):
            return True  # wlc gives all connections to a backend that ends each at once, so the others cannot show more
        if self.tried_at is not None and self.tried_at > streak[-1].began:
            return bool(self.good) and self.good[-1] == self.tried_at  # otherwise it may be stalling too
        has_answered_lately = bool(self.good) and self.good[-1] > streak[-1].began - _RECENT_SECONDS
        return has_answered_lately or None


class Panel:
    """Some siblings as of one moment, with which backends are compared."""

    def __init__(self, siblings: Sequence[Sequence[Sample]], now: float) -> None:
        waits = [sample.seconds for samples in siblings for sample in samples if sample.outcome is Outcome.ANSWERED]
        self._now = now
        self._limit_seconds = max(LIMIT_SECONDS, _FACTOR * median(waits or [0.0]))
        self._siblings = [_Sibling(samples, self._limit_seconds, now) for samples in siblings]
        self._bad = sum(len(sibling.bad) for sibling in self._siblings)
        self._good = sum(len(sibling.good) for sibling in self._siblings)

    def _chance_of(self, streak: Sequence[Sample]) -> float:
        """Its chance on a healthy backend, by Laplace's rule of succession, so that few samples prove little."""
        bad, total = self._bad + 1, self._bad + self._good + 2
        if _closes_at_once(streak):
            return (bad / total) ** len(streak)  # the siblings may get no more samples, so a long streak must be enough
        # Each bad connection makes the next more likely. That would keep a frozen backend in use for a fourth timeout even
        # beside sixty good answers, so the shortest streak counts as it would without this.
        return prod((bad + seen) / (total + seen) for seen in range(len(streak))) / factorial(STREAK_MIN)

    def _bad_share_during(self, streak: Sequence[Sample]) -> float:
        """Siblings with a streak are left out, because they may be broken too."""
        sound = [sibling for sibling in self._siblings if not sibling.has_streak]
        first, last = streak[-1].began, streak[0].began
        bad = sum(first <= began <= last for sibling in sound for began in sibling.bad)
        good = sum(first <= began <= last for sibling in sound for began in sibling.good)
        return bad / (bad + good + 1)

    def judge(self, samples: Sequence[Sample]) -> Lag | None:
        """Where the backend with these samples stands. None if it does not lag."""
        streak = streak_of(samples, self._limit_seconds, self._now)
        if len(streak) < STREAK_MIN or self._chance_of(streak) > _COINCIDENCE:
            return None
        if self._bad_share_during(streak) ** len(streak) > _COINCIDENCE:
            return None  # the clients have changed for all backends, as when a pool is opened
        if samples[-1].began - streak[0].began > _RECENT_SECONDS:
            return None  # that was long ago, and the new connection will show how it is now
        opinions = [sibling.is_better(streak) for sibling in self._siblings]
        if opinions.count(True) <= opinions.count(False):
            return None
        is_mute = all(sample.outcome in {Outcome.WAITING, Outcome.ABANDONED} for sample in streak[:STREAK_MIN])
        least_seconds = _MUTE_PAUSE_SECONDS if is_mute else _PAUSE_MIN_SECONDS
        lag = phase(since=streak[-1].began, tried_at=samples[-1].began, now=self._now, least_seconds=least_seconds)
        if lag is None and self._has_just_answered(streak):
            return Lag.ON_TRIAL  # a late answer has cut its pause short, which must not skip the trial
        return lag

    def _has_just_answered(self, streak: Sequence[Sample]) -> bool:
        answered = (sample for sample in streak if sample.outcome is Outcome.ANSWERED)
        return any(self._now < sample.began + sample.seconds + TRIAL_SECONDS for sample in answered)
