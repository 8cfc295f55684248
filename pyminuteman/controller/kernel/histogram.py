"""Prometheus-style histograms of durations. Pure."""

from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

SYNC_BOUNDS: Final = tuple(0.001 * 2**k for k in range(15))
"""Bucket bounds for syncs, in seconds: 1 ms to 16.384 s, as in kube-proxy."""


@dataclass(frozen=True, slots=True)
class Histogram:
    """An immutable histogram.

    ``bounds`` are ascending upper bounds. ``counts`` are not cumulative, and have one more bucket for values above all bounds.
    """

    bounds: tuple[float, ...]
    counts: tuple[int, ...]
    sum: float = 0.0

    @classmethod
    def of(cls, bounds: Sequence[float]) -> Histogram:
        """An empty histogram."""
        return cls(tuple(bounds), (0,) * (len(bounds) + 1))

    def with_value(self, value: float) -> Histogram:
        at = bisect_left(self.bounds, value)
        return replace(self, counts=(*self.counts[:at], self.counts[at] + 1, *self.counts[at + 1 :]), sum=self.sum + value)
