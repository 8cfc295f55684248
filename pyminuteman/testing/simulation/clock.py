"""A node's own clock: it starts anywhere, runs a little fast or slow, and its wall clock may be wrong.

Pure. Nodes must not compare their clocks; the offsets differ in every run, to expose a core that does.
"""

import random
from dataclasses import dataclass

from pyminuteman.testing.simulation.faults import Faults

WALL_START = 1_700_000_000.0
"""Wall time at which every simulation starts, in seconds since 1970."""
_OFFSET_MAX = 10_000.0


@dataclass(frozen=True, slots=True)
class Clock:
    """Converts between simulation time and a node's time, in seconds.

    Attributes:
        offset: What the node's monotonic clock shows when the world's is zero.
        rate: How many seconds it counts in a second.
        wall_skew: How far its wall clock is ahead.
    """

    offset: float = 0.0
    rate: float = 1.0
    wall_skew: float = 0.0

    @classmethod
    def drawn(cls, faults: Faults, rng: random.Random) -> Clock:
        return cls(
            offset=rng.uniform(0.0, _OFFSET_MAX),
            rate=1.0 + faults.clock_drift * rng.uniform(-1.0, 1.0),
            wall_skew=faults.wall_skew_seconds * rng.uniform(-1.0, 1.0),
        )

    def local(self, time: float) -> float:
        """Convert simulation time to the node's monotonic time."""
        return self.offset + self.rate * time

    def wall(self, time: float) -> int:
        """Convert simulation time to the node's whole seconds since 1970."""
        return int(self.local(time) + self.wall_offset)

    def world(self, local: float) -> float:
        """Convert the node's monotonic time to simulation time."""
        return (local - self.offset) / self.rate

    @property
    def wall_offset(self) -> float:
        """The node's wall clock minus its monotonic clock; drift is negligible and ignored."""
        return WALL_START + self.wall_skew - self.offset
