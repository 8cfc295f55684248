"""What probes have seen of a backend or a host. Pure.

Only :mod:`~pyminuteman.controller.backends.probes.schedule` writes these records.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from math import inf
from typing import Final, NamedTuple

from pyminuteman._util.verdict import Verdict
from pyminuteman.health.results import Obstacle, Result
from pyminuteman.vips.model import BackendKey

DEAD_SECONDS: Final = 10.0
"""Silence of this length is proof. It is longer than a paused machine or a flapping link is away."""
FLAP_SECONDS: Final = 120.0
_LASTING_SECONDS: Final = (3.0, 10.0, 20.0)
"""How long a silence must last to be believed, by the number of hiccups. A server with 40 % too many clients drops about four
of five SYNs, since those clients repeat theirs. So it often misses a dozen probes in a row, and practically never eighty."""
DEAD_PROBES: Final = 10
"""It takes so many silent probes too. After the answer to a repeated SYN, each waits for 2 s, and five of them prove little."""
_PROBATION_MAX_SECONDS: Final = 60.0
_LONG_ROUNDS: Final = 3
"""So many silent rounds of a host's probes take three seconds, with the pauses between them."""


class Gateway(NamedTuple):
    """A router, the index of its device, and whether the silent host lies behind it."""

    address: str
    device: int
    is_on_the_way: bool

    @property
    def name(self) -> str:
        """What its probes are listed under. The same address may be probed as a host of backends too."""
        return f"{self.address}%{self.device}"


@dataclass(slots=True, eq=False)
class Scheduled:
    """What the probes of backends and of hosts have in common."""

    due: float = inf
    is_running: bool = False
    checked_at: float = -inf
    answered_at: float = -inf
    """When it last answered, even if with a refusal."""
    since: float = -inf
    """When it last changed between working and failing."""
    is_repeating: bool = False
    """Whether the last probe was silent, and this one decides."""
    round_trip_seconds: float = 0.0
    jitter: float = 1.0
    """A number from 0 to 1 that is drawn with each result. It keeps the next probe from coming at a fixed time."""


@dataclass(slots=True, eq=False, kw_only=True)
class BackendProbes(Scheduled):
    """The probes of one backend.

    Attributes:
        endpoint: Where this host's kernel sends its connections.
        streak: The results in a row that passed, or that failed, like the last.
        has_answered: Whether a probe has ever passed.
        must_prove: Whether it is out until a probe passes.
        is_watched: Whether it is probed regularly.
        reported: The check that another node reports as failing: "" for TCP, or an HTTP path. Probes then make that check.
        own_path: The HTTP path that it must pass while ``must_prove``, until ``own_path_until``.
        silent_seconds: For how long probes have seen its present silence. Time in which this process stood still is left out.
        has_strained_sibling: Whether another backend of one of its VIPs had hiccups when this silence was still short.
        syn_lost_at: When a client's SYN was last overdue.
        returned_at: When it last passed a probe after a failure.
        is_on_probation: Whether it answers, but not yet for long enough.
        is_flap: Whether its present failure may count as a flap.
    """

    endpoint: BackendKey
    result: Result | None = None
    reason: str = ""
    obstacle: Obstacle | None = None
    streak: int = 0
    has_answered: bool = False
    must_prove: bool = False
    is_watched: bool = False
    is_asked_for: bool = False
    reported: str | None = None
    own_path: str = ""
    own_path_until: float = -inf
    silent_seconds: float = 0.0
    silent_probes: int = 0
    has_strained_sibling: bool = False
    syn_lost_at: float = -inf
    hiccups: int = 0
    hiccup_at: float = -inf
    returned_at: float = -inf
    is_on_probation: bool = False
    is_flap: bool = False
    flaps: int = 0

    @property
    def fails(self) -> bool:
        return self.result not in {None, Result.PASSED}

    @property
    def has_missed_for_long(self) -> bool:
        """Whether it has missed every probe for longer than lost packets can explain."""
        return self.silent_seconds >= _LASTING_SECONDS[0]

    @property
    def has_lasting_silence(self) -> bool:
        """Whether it has been silent for longer than lost packets or its load can explain."""
        hiccups = max(self.hiccups, self.has_strained_sibling)  # they share their clients, and so their load
        return self.silent_seconds >= _LASTING_SECONDS[min(hiccups, len(_LASTING_SECONDS) - 1)]

    @property
    def is_dead(self) -> bool:
        return self.has_lasting_silence and self.silent_seconds >= DEAD_SECONDS and self.silent_probes >= DEAD_PROBES

    @property
    def probation_ends_at(self) -> float:
        if not self.flaps:
            return -inf
        return self.returned_at + min(_PROBATION_MAX_SECONDS, 2.0 ** min(self.flaps, 8))

    def is_idle(self, now: float) -> bool:
        """Whether there is nothing left to do or to remember."""
        return self.due == inf and not self.is_running and now - self.checked_at > FLAP_SECONDS


@dataclass(slots=True, eq=False, kw_only=True)
class HostProbes(Scheduled):
    """The probes of one host.

    Attributes:
        backends: Its TCP backends, of which each round tries one. The next is tried if that one is silent.
        seen: All backends that it has had since the probing began.
        has_lasted: Whether it has been silent for ``DEAD_SECONDS``, or has answered for ``UNATTENDED_SECONDS``.
        has_daemon: Whether it is a member. Any other host is probed only to find out whether it shows any sign of life.
        has_drained_backend: Whether it has no daemon, and one of ``backends`` is drained or has weight 0 in some VIP.
        unreachable_at: When the network has last reported that it cannot be reached.
        is_unreachable: Whether that was within ``DEAD_SECONDS`` of the last result.
        gateway: Set if it is asked for its hardware address, and not at a port.
    """

    daemon: BackendKey
    backends: Sequence[BackendKey] = ()
    seen: set[BackendKey] = field(default_factory=set)
    verdict: Verdict = Verdict.UNKNOWN
    has_lasted: bool = False
    silent_rounds: int = 0
    turn: int = 0
    has_daemon: bool = True
    has_drained_backend: bool = False
    is_unreachable: bool = False
    unreachable_at: float = -inf
    gateway: Gateway | None = None

    @property
    def is_dead(self) -> bool:
        return self.verdict is Verdict.BAD and self.has_lasted

    @property
    def has_missed_for_long(self) -> bool:
        return self.verdict is Verdict.BAD and self.silent_rounds >= _LONG_ROUNDS

    def answers(self, now: float) -> bool:
        """Whether it has answered lately. The verdict alone may be old, because a probe that cannot be sent is void."""
        return self.verdict is Verdict.GOOD and now - self.checked_at < _LASTING_SECONDS[0]

    @property
    def has_missed(self) -> bool:
        """Whether it is silent, or has missed the very first probe of its daemon's port."""
        if self.verdict is Verdict.UNKNOWN:
            return self.has_daemon and self.is_repeating
        return self.verdict is Verdict.BAD
