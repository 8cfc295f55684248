"""The time bounds that the checkers enforce, computed from the protocol's constants.

Pure. The formulas follow the rules at the top of :mod:`pyminuteman.membership.protocol.failure_detector`.
With ``B`` the longest pause between heartbeats, ``t`` an answer's timeout, ``d`` the slowest datagram, ``w`` how late a
timer may fire:

- **suspected**: a victim's last heartbeat arrives at most ``d`` after its death. It is overdue ``B + t``
  later, and silent on all paths after another ``t``. Two timers may be late by ``w``. Where at least three neighbours of one
  node die together, it doubts itself first, which costs ``2 t (1 + k)`` for ``k`` dead. The news then takes ``h`` hops of the
  urgent batch and ``d`` each.
- **down**: ``down_after_seconds`` more.
- **never down**: a paused process is suspected no sooner than two minimum timeouts into the pause, and is down
  ``down_after_seconds`` later, unless its refutation arrives first.
"""

import math
from dataclasses import dataclass

from pyminuteman.membership.config import MembershipConfig, round_seconds
from pyminuteman.testing.simulation.faults import Faults

_DOUBTFUL = 3
"""The number of neighbours silent at once that makes a node doubt its own health."""
_FRESH_LINK_SECONDS = 2.0
"""A link younger than this may not have measured a round trip, and goes by the geometric mean of the timeouts' bounds."""


@dataclass(frozen=True, slots=True)
class Bounds:
    """The bounds for a configuration, fault model and cluster size, in seconds."""

    config: MembershipConfig
    faults: Faults
    nodes: int

    @property
    def timeout(self) -> float:
        """The longest that a node in good health waits for an answer, once it has measured round trips.

        A round trip is at most two of the slowest datagrams and a late timer; the mean and four deviations of samples between
        zero and that are at most two and a half times as much.
        """
        round_trip = 2 * self.faults.slowest_seconds + self.faults.wake_late_max_seconds
        return min(self.config.timeout_max_seconds, max(self.config.timeout_min_seconds, 2.5 * round_trip))

    @property
    def fresh_timeout(self) -> float:
        """The timeout of a link without round-trip samples."""
        return max(self.timeout, math.sqrt(self.config.timeout_min_seconds * self.config.timeout_max_seconds))

    @property
    def fresh_seconds(self) -> float:
        """How long a link counts as new."""
        return _FRESH_LINK_SECONDS

    @property
    def hops(self) -> int:
        """The longest gossip path: twice the diameter of a random graph of this degree, since faults break shortest paths."""
        degree = min(self.config.active_view_size, max(1, self.nodes - 1))
        if self.nodes <= degree + 1:
            return 2
        return 2 * math.ceil(math.log(self.nodes) / math.log(max(2, degree - 1))) + 1

    @property
    def news(self) -> float:
        """The time for an urgent update to reach all nodes without loss."""
        late = self.faults.wake_late_max_seconds
        return self.hops * (self.config.gossip_urgent_seconds + self.faults.slowest_seconds + late)

    @property
    def joined(self) -> float:
        """The time to join: two failed contact attempts, then propagation to all nodes."""
        return 3 * self.config.join_timeout_seconds + self.news + self.repair

    @property
    def beat(self) -> float:
        """The longest pause between two heartbeats on one link.

        Neighbours that take turns wait for a whole round. Usually another one's turn comes much sooner, but a bound cannot
        count on that: the others may have died too, or lack the same update.
        """
        config = self.config
        links = min(config.active_view_size, self.nodes - 1)
        return round_seconds(config, links) + config.heartbeat_interval_seconds * config.heartbeat_jitter

    @property
    def repair(self) -> float:
        """The time for anti-entropy to detect and resend a lost update."""
        return self.config.repair_after_seconds + 2 * self.beat + 6 * self.faults.slowest_seconds

    def suspected(self, *, dead: int = 1, fresh: bool = False, health: int = 0) -> float:
        """The time from a death until all nodes suspect the victim.

        Args:
            dead: How many died with it.
            fresh: Whether links of the victim were new.
            health: The worst local-health score that watchers may have had.
        """
        config = self.config
        timeout = (self.fresh_timeout if fresh else self.timeout) * (1 + health)
        heard = self.faults.slowest_seconds + self.beat
        doubt = 0.0
        if dead >= _DOUBTFUL:
            doubt = 2 * timeout * (1 + min(dead, config.active_view_size, config.local_health_max))
        lost = self.repair if self.faults.loss else 0.0
        return heard + 2 * timeout + doubt + 3 * self.faults.wake_late_max_seconds + self.news + lost

    def down(self, *, dead: int = 1, fresh: bool = False, health: int = 0) -> float:
        """The time from a death until all nodes mark the victim down."""
        late = self.faults.wake_late_max_seconds
        return self.suspected(dead=dead, fresh=fresh, health=health) + self.config.down_after_seconds + late

    @property
    def shortest_suspicion(self) -> float:
        """The minimum time from a pause until a suspicion."""
        return 2 * self.config.timeout_min_seconds

    @property
    def forgiven_pause(self) -> float:
        """A shorter pause never gets a node marked down: its refutation reaches all nodes first."""
        return self.config.down_after_seconds + self.shortest_suspicion - self.news

    @property
    def recovery(self) -> float:
        """The time from a resume until false suspicions clear: 0.3 s on a local network, scaled for others."""
        return 0.3 * max(1.0, self.config.timeout_min_seconds / 0.05)

    @property
    def settled(self) -> float:
        """The time from the last fault until views, tables and states have converged."""
        config = self.config
        search = 2 * config.neighbor_retry_max_seconds + 2 * config.neighbor_timeout_seconds
        heal = 4 * max(1.0, config.heal_interval_seconds)
        return self.down(dead=config.active_view_size, fresh=True) + search + heal
