"""Back-off with jitter: waits twice as long after each failure, up to a limit. Pure.

The jitter spreads out nodes that lost the same server. It covers only half of the wait, so no node retries immediately.
"""

import math
from dataclasses import dataclass
from random import Random
from typing import Final

_DOUBLINGS_MAX: Final = 63


@dataclass(frozen=True, slots=True)
class Backoff:
    """Delays between attempts: ``first_seconds`` (before jitter) after the first failure, at most ``most_seconds``.

    Raises:
        ValueError: A value is out of range.
    """

    first_seconds: float = 1.0
    most_seconds: float = 60.0

    def __post_init__(self) -> None:
        if not (0 < self.first_seconds <= self.most_seconds and math.isfinite(self.most_seconds)):
            msg = (
                f"back-off from {self.first_seconds} to {self.most_seconds} seconds: "
                "both must be above 0, and the first must not exceed the second"
            )
            raise ValueError(msg)

    def wait_seconds(self, failures: int, random: Random) -> float:
        """Return the delay after ``failures`` consecutive failures (1 or more): 50 to 100 % of the exponential value."""
        doublings = min(max(failures, 1) - 1, _DOUBLINGS_MAX)
        return min(self.most_seconds, self.first_seconds * 2.0**doublings) * random.uniform(0.5, 1.0)
