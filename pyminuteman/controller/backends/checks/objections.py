"""When this node *objects* to a backend, which then cannot return on another node's pass. Pure. Times are monotonic seconds.

A node that comes back may bring a pass from before its absence, or that of an old primary which has never stopped passing. So a
node whose own check has the backend out goes on checking, and objects until one of these happens:

1. Its own check passes ``rise`` times.
2. It sees a live node go from no pass to a pass, which has taken ``rise`` checks there.
3. Its own check goes on failing for so long, beside a live node's pass, that it evidently cannot reach the check's port.

A node that heard nobody at all while its check failed does not object, because it was itself the one that was away.
"""

from math import inf
from typing import Final, NamedTuple

from pyminuteman._util.verdict import Verdict
from pyminuteman.health.monitor import Health

REVIEW_SECONDS: Final = 1.0
"""A check that fails again is no news, so nothing else would cause the next decision."""
PATIENCE_SECONDS: Final = 10.0
"""A daemon that starts has replaced its stored results by then."""
_SPREAD_SECONDS: Final = 5.0
"""By then all nodes have heard that a pass has ended. Before that, some may hear of the end of an objection first."""


class Objection(NamedTuple):
    """This node's objection to one backend behind one VIP. Nodes are named as in claims.

    Attributes:
        stands: Whether it is in effect. One that has given way is kept, so that it does not begin anew.
        trusted: The live nodes whose pass ends it.
        disputed_since: Since when it stands against a pass; None if it does not.
        disputed_until: Until when some nodes may have that pass.
    """

    stands: bool = True
    trusted: frozenset[str] = frozenset()
    disputed_since: float | None = None
    disputed_until: float = -inf

    def follow(self, own: Health | None, *, live: set[str], passing: set[str], fall_seconds: float, now: float) -> Objection:
        """The objection as it is now.

        Args:
            own: The result of this node's check.
            live: The other live nodes that claim the VIP.
            passing: Those of them that publish a pass.
            fall_seconds: The longest time that this check takes to find a failure.
            now: The time.
        """
        trusted = self.trusted.intersection(live).union(live - passing)
        if not passing:
            return Objection(trusted=trusted, disputed_until=self.disputed_until)
        if not trusted.isdisjoint(passing):
            return Objection(stands=False, trusted=trusted)
        since = now if self.disputed_since is None else self.disputed_since
        # If the backend has just stopped passing, the other node's check needs its time to find that too.
        if _failing_seconds(own, since, now) >= max(PATIENCE_SECONDS, fall_seconds):
            return Objection(stands=False, trusted=trusted.union(passing))
        return Objection(trusted=trusted, disputed_since=since, disputed_until=now + _SPREAD_SECONDS)


def has_cause(own: Health | None, *, is_published: bool, fails_closed: bool) -> bool:
    """Whether this node's check speaks against a backend. ``is_published``: whether the store has this node's objection."""
    if own is None:
        return is_published  # the daemon has just started
    if own.verdict is not Verdict.UNKNOWN:
        return own.verdict is Verdict.BAD
    if is_published:
        return True
    # A host may return before the check that took over from it has failed `fall` times, and yet after a failover.
    return fails_closed and own.failure is not None


def _failing_seconds(own: Health | None, since: float, now: float) -> float:
    """For how long no run of a check has passed, counted from ``since`` at the earliest."""
    if own is None or not own.reason:
        return 0.0
    if own.passed_at is None:
        return now - since
    return now - max(since, own.passed_at)
