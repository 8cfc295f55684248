"""All constants of the membership protocol, and how to choose them. Pure.

Names follow the HyParView paper (Leitao, Pereira, Rodrigues, DSN 2007) where it has one. Start from a profile
(:meth:`MembershipConfig.lan`, :meth:`~MembershipConfig.wan`, :meth:`~MembershipConfig.local`) and change single fields with
:func:`dataclasses.replace`. All nodes of a cluster should use one profile. Nodes that differ still understand each other: both
ends of a link announce their heartbeat interval (a join does not, so the receiver assumes its own).
"""

from dataclasses import dataclass, fields
from typing import Final, Self

from pyminuteman.errors import ConfigurationError

_PROFILES: Final = ("lan", "wan", "local")
_TURN_SECONDS: Final = 0.1
_TURNS_MAX: Final = 7
"""With more links the turns get shorter, so that no link waits longer than in a view of the default size."""
_REPEAT_MIN_SECONDS: Final = 0.01
_UNSET_INTERVAL: Final = float("0.2")
"""Told from a chosen 0.2 by its identity, which :func:`dataclasses.replace` keeps. It is neither None nor of a subclass,
because programs compute with the field and serialise it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MembershipConfig:
    """A node's protocol settings. Times are seconds, sizes are counts unless the name ends in ``_bytes``.

    Raises:
        ConfigurationError: When built with a value out of its range; ``key`` names the field.
    """

    # -- views (HyParView) ---------------------------------------------------------------------------------------------
    active_view_size: int = 7
    """Links a node keeps (1 to 32). The paper: log10(n) + 1, so 5 for 10,000 nodes; 7, as Lashup has it, survives more deaths
    at once."""
    passive_view_size: int = 42
    """Spare contacts a node remembers (active_view_size to 1,000). The paper: six times the active view."""
    active_random_walk_length: int = 8
    """ARWL: hops a forwarded join travels before it ends in a link (1 to 32). The paper has 6; two more cost nothing and mix
    better above 1,000 nodes."""
    passive_random_walk_length: int = 5
    """PRWL: hops left when a forwarded join also enters a passive view (0 to ARWL). The paper has 3."""
    shuffle_active_size: int = 3
    """ka: members of the active view sent in a shuffle (0 to active_view_size), as in the paper."""
    shuffle_passive_size: int = 4
    """kp: members of the passive view sent in a shuffle (0 to passive_view_size), as in the paper."""
    shuffle_time_to_live: int = 5
    """Hops of a shuffle's random walk (1 to 32)."""
    shuffle_interval_seconds: float = 30.0
    """Mean time between a node's shuffles, jittered by half each way. They only keep the passive view mixed: the table of
    members, which HyParView does not have, refills it when it runs dry."""
    join_timeout_seconds: float = 0.5
    """How long a contact has to answer a join before the next contact is asked. Above the worst round trip."""
    join_rate_per_second: float = 25.0
    """Joins a second that a node with a full active view accepts; each evicts a neighbour. Further joiners are redirected, so
    that one contact is not the bottleneck of a starting cluster."""
    neighbor_timeout_seconds: float = 0.5
    """How long a peer has to answer a request to be a neighbour. Above the worst round trip."""
    neighbor_retry_seconds: float = 0.5
    """First pause between searches for a neighbour while the active view has room; doubles up to the next field."""
    neighbor_retry_max_seconds: float = 10.0
    """Longest such pause. A view short of a link or two is harmless, so the search for them may be slow."""

    # -- failure detector ----------------------------------------------------------------------------------------------
    heartbeat_interval_seconds: float = _UNSET_INTERVAL
    """Mean time between heartbeats to one neighbour (0.01 to 60). If you set it, even to 0.2, it holds for every link: with
    seven links 0.2 s is 35 datagrams a second. If neither you nor the profile sets it, the neighbours take turns: a node sends
    ten heartbeats a second in all, and each neighbour gets one every 0.2 to 0.7 s."""
    heartbeat_jitter: float = 0.1
    """Share of the interval by which each heartbeat is early or late (0 to 0.5): continuous, so nodes started together drift
    apart."""
    timeout_min_seconds: float = 0.04
    """Minimum reply timeout, however short the measured round trips (0.005 to timeout_max). It covers scheduler delays: beside
    eight busy loops on two cores the worst round trip was 6 ms at real-time priority. Without it the worst was 72 ms; the
    timeout adapts to that, and a member fails only when all seven neighbours time out."""
    timeout_max_seconds: float = 0.5
    """Maximum reply timeout, however long the measured round trips, before local health stretches it."""
    round_trip_window: int = 32
    """Round trips remembered of each neighbour (2 to 1,000). A window and not the last one: one fast answer must not make
    the next slow one a failure."""
    indirect_probes: int = 6
    """Members asked to probe a silent neighbour (0 to 32), its other neighbours first. Three would clear a false alarm even if
    one path in three is bad. Six are all its neighbours, and each starts its own confirmation: they drop it together, 50 ms
    earlier, and their updates share datagrams."""
    direct_failure_seconds: float = 2.0
    """How long a neighbour may answer only indirect probes before its link is dropped.

    It is not accused: the path is at fault.
    """
    local_health_max: int = 8
    """Highest local-health score (0 to 100): a node that notices its own stalls multiplies its timeouts by one more than the
    score (Lifeguard's local health multiplier, arXiv 1707.00788)."""
    timeout_stretched_max_seconds: float = 30.0
    """Bound of a timeout that local health has stretched."""
    stall_seconds: float = 0.04
    """A timer this late counts as a local stall, and pending failure deadlines are extended by the time lost."""

    # -- states of members ---------------------------------------------------------------------------------------------
    orphan_grace_seconds: float = 0.5
    """How long an unreachable member stays alive if no one accuses it: it may only be changing links. If no member at all has
    failed, the grace is at least ten seconds."""
    down_after_seconds: float = 0.7
    """Time from suspect to down, in addition to the time to suspicion. Set it above the longest freeze you want to tolerate."""
    forget_after_seconds: float = 86400.0
    """How long an unreachable member stays among the members. After that, it is only called now and then."""
    heal_interval_seconds: float = 2.0
    """Scale of the pause between attempts to reach an unreachable member: a node waits this, times the reachable members over
    the unreachable ones, within 1 and 300 s. So a lost half is found within seconds, and one dead node is not stormed."""

    # -- gossip --------------------------------------------------------------------------------------------------------
    gossip_batch_seconds: float = 0.02
    """How long a change may wait for others to share its datagram (0 to 1)."""
    gossip_urgent_seconds: float = 0.01
    """The same delay for reports of a failure. Not zero: all neighbours of a dead node report it within a few milliseconds, and
    waiting shows which peers already have the reports."""
    repair_after_seconds: float = 0.3
    """How long a neighbour's table must differ from ours before the two are compared; four times that before they are again."""
    multicast_announce_seconds: float = 0.03
    """How long ids of multicast packets wait to be announced to neighbours that are not known to have them."""
    multicast_request_seconds: float = 0.06
    """How long an announced packet may take by the tree before it is asked for."""
    multicast_keep_seconds: float = 30.0
    """How long a multicast packet is kept for retransmission."""
    multicast_keep_bytes: int = 8 * 1024 * 1024
    """Size limit of the packets kept for retransmission; the oldest are dropped first, and counted."""
    multicast_time_to_live: int = 32
    """Hops of a multicast packet (1 to 255): several times the diameter of the graph."""

    # -- limits --------------------------------------------------------------------------------------------------------
    members_max: int = 20_000
    """Members a node will remember; records beyond are dropped and counted."""
    datagram_max_bytes: int = 1200
    """Largest datagram sent (576 to 9,000): below every path's MTU, so nothing is fragmented. Larger messages go over TCP."""
    payload_max_bytes: int = 1024 * 1024
    """Largest payload of a multicast (1 to 8 MiB)."""
    tags_max_bytes: int = 1024
    """Largest sum of a node's tags, names and values (0 to 4,096): they must fit in its record."""
    clock_skew_max_seconds: float = 86400.0
    """How far ahead of our wall clock a peer's epoch may be. A record beyond is refused: accepting the highest epoch there is
    would lock its owner out for ever."""

    def __post_init__(self) -> None:
        for name, low, high in RANGES:
            value = getattr(self, name)
            if not low <= value <= high:
                raise ConfigurationError(None, name, f"{value!r} is not from {low:g} to {high:g}")
        for field in fields(self):
            value = getattr(self, field.name)
            if field.name.endswith("_seconds") and not 0 <= value < float("inf"):
                raise ConfigurationError(None, field.name, f"{value!r} is not a time of zero or more seconds")
        for small, large in _ORDERED:
            if getattr(self, small) > getattr(self, large):
                raise ConfigurationError(None, small, f"{getattr(self, small)!r} is above {large} ({getattr(self, large)!r})")

    @classmethod
    def lan(cls) -> Self:
        """One site, round trips below 10 ms: the defaults."""
        return cls()

    @classmethod
    def wan(cls) -> Self:
        """Sites far apart, round trips up to 300 ms and the loss of public networks: suspicion in about two seconds."""
        return cls(
            heartbeat_interval_seconds=0.5,
            timeout_min_seconds=0.3,
            timeout_max_seconds=2.0,
            join_timeout_seconds=2.0,
            neighbor_timeout_seconds=2.0,
            neighbor_retry_seconds=2.0,
            orphan_grace_seconds=2.0,
            down_after_seconds=3.0,
            direct_failure_seconds=6.0,
            gossip_batch_seconds=0.05,
            gossip_urgent_seconds=0.01,
            repair_after_seconds=1.0,
            multicast_announce_seconds=0.1,
            multicast_request_seconds=0.6,
        )

    @classmethod
    def local(cls) -> Self:
        """Many nodes on one machine, for trying things out.

        It has fewer heartbeats than :meth:`lan`, and longer timeouts for busy cores.
        """
        return cls(heartbeat_interval_seconds=0.3, timeout_min_seconds=0.15, down_after_seconds=1.0)

    @classmethod
    def profile(cls, name: str) -> Self:
        """The profile of that name: ``lan``, ``wan`` or ``local``.

        Raises:
            ConfigurationError: There is none of that name.
        """
        if name not in _PROFILES:
            raise ConfigurationError(None, "profile", f"{name!r} is none of {', '.join(_PROFILES)}")
        config: Self = getattr(cls, name)()
        return config


def repeat_seconds(seconds: float) -> float:
    """The pause of a timer that sets itself again. With a setting of 0, it would never let the event loop run."""
    return max(seconds, _REPEAT_MIN_SECONDS)


def turn_seconds(config: MembershipConfig) -> float:
    """The time from one neighbour's heartbeat to the next one's; 0 if the interval was set, so that they take no turns."""
    return _TURN_SECONDS if config.heartbeat_interval_seconds is _UNSET_INTERVAL else 0.0


def round_seconds(config: MembershipConfig, links: int = _TURNS_MAX) -> float:
    """The time in which each of so many neighbours gets one heartbeat."""
    return max(config.heartbeat_interval_seconds, turn_seconds(config) * min(links, _TURNS_MAX))


RANGES: Final = (
    ("active_view_size", 1, 32),
    ("passive_view_size", 1, 1000),
    ("active_random_walk_length", 1, 32),
    ("passive_random_walk_length", 0, 32),
    ("shuffle_time_to_live", 1, 32),
    ("shuffle_active_size", 0, 32),
    ("shuffle_passive_size", 0, 32),
    ("join_rate_per_second", 0.1, 10_000),
    ("heartbeat_interval_seconds", 0.01, 60),
    ("heartbeat_jitter", 0, 0.5),
    ("timeout_min_seconds", 0.005, 60),
    ("timeout_max_seconds", 0.005, 60),
    ("round_trip_window", 2, 1000),
    ("indirect_probes", 0, 32),
    ("local_health_max", 0, 100),
    ("stall_seconds", 0.001, 60),
    ("gossip_batch_seconds", 0, 1),
    ("gossip_urgent_seconds", 0, 1),
    ("multicast_time_to_live", 1, 255),
    ("multicast_keep_bytes", 0, 1 << 40),
    ("members_max", 1, 1_000_000),
    ("datagram_max_bytes", 576, 9000),
    ("payload_max_bytes", 1, 8 * 1024 * 1024),
    ("tags_max_bytes", 0, 4096),
)
"""Inclusive range of each field. Times not listed must be zero or more."""
_ORDERED: Final = (
    ("active_view_size", "passive_view_size"),
    ("passive_random_walk_length", "active_random_walk_length"),
    ("shuffle_active_size", "active_view_size"),
    ("shuffle_passive_size", "passive_view_size"),
    ("timeout_min_seconds", "timeout_max_seconds"),
    ("timeout_max_seconds", "timeout_stretched_max_seconds"),
    ("neighbor_retry_seconds", "neighbor_retry_max_seconds"),
    ("gossip_urgent_seconds", "gossip_batch_seconds"),
)
