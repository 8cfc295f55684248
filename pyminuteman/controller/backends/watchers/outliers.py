"""Finds the backends that serve this host's clients worse than their siblings do. Pure. Times are seconds of a monotonic clock.

Clients supply this evidence, so it is only ever a doubt, and it never leaves this host.

1. A TCP backend is judged by its samples (:mod:`~pyminuteman.controller.backends.evidence.comparison`).
2. A UDP backend is passed over when its host refuses a datagram, with the same pauses and trials.
3. Only interchangeable backends are judged, and at most half of a VIP's backends are named. UDP backends whose machines are
   switched off come on top, and do not count towards that half.
4. A SYN that is overdue makes this host probe at once, unless the VIP's backends have been losing SYNs, as under overload.
"""

from collections.abc import Iterable, Sequence
from heapq import nlargest
from math import inf
from typing import Final, NamedTuple

from pyminuteman.addresses import address_family
from pyminuteman.controller.backends.evidence.comparison import (
    PAUSE_MAX_SECONDS,
    STREAK_MIN,
    TRIAL_SECONDS,
    Lag,
    Panel,
    phase,
    streak_of,
)
from pyminuteman.controller.backends.evidence.samples import LIMIT_SECONDS, Outcome, Sample, Samples
from pyminuteman.controller.backends.evidence.shared_results import Pair
from pyminuteman.controller.backends.states import BackendStates, is_watched
from pyminuteman.host.kernel_calls.nfnetlink import RawEndpoint
from pyminuteman.host.second_chance.packets import Segment, SegmentKind
from pyminuteman.ipvs import Protocol
from pyminuteman.vips.choosing.choice import are_interchangeable
from pyminuteman.vips.choosing.places import place_of_backend
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPKey

_PANEL_MAX: Final = 8
"""More siblings would cost more, and show no more."""
_OPENING_SECONDS, _JUDGE_SECONDS = 0.03, 0.25
_SAME_OUTAGE_SECONDS: Final = 120.0
_FOLLOWED_SECONDS: Final = PAUSE_MAX_SECONDS + TRIAL_SECONDS
"""So long after its last connection, no backend is passed over any more."""


class _Refused(NamedTuple):
    since: float
    last: float
    is_absent: bool
    """Whether the last error says that its machine does not answer on this host's link."""

    def lag_at(self, now: float) -> Lag | None:
        return phase(since=self.since, tried_at=self.last, now=now)


_Service = tuple[VIPKey, int]
"""A VIP, and an address family."""
_Named = dict[RawEndpoint, tuple[float, Lag]]
"""Backends with the time of the latest evidence, and where they stand."""


def is_compared(vip: VIP) -> bool:
    """Whether a VIP's backends may be passed over for what its clients meet."""
    if not is_watched(vip) or vip.key.protocol is Protocol.SCTP:
        return False
    return are_interchangeable(vip.settings)


def _latest(count: int, named: _Named) -> _Named:
    """If too many are bad, the latest go first. Clients have met those, and should try the others."""
    return {server: named[server] for server in nlargest(count, named, key=lambda server: (named[server][0], server))}


class Outliers:
    """Turns reported packets into ``lagging``. ``due`` says when to call :meth:`review` if no packet is reported before."""

    def __init__(self, states: BackendStates) -> None:
        self.samples = Samples()
        self.lagging: dict[Pair, Lag] = {}
        self.due = inf
        self._states = states
        self._refused: dict[RawEndpoint, _Refused] = {}
        self._named: set[RawEndpoint] = set()
        self._judge_at = inf

    def is_full(self, vip: VIP, backend: Backend, now: float) -> bool:
        history = self.samples.histories.get(self._endpoint(vip, backend))
        return history is not None and history.has_backlog(now)

    def note(self, segments: Iterable[Segment], now: float) -> None:
        """Take reported packets. Call :meth:`review` next."""
        for segment in segments:
            if segment.kind in {SegmentKind.UNREACHABLE, SegmentKind.ABSENT}:
                self._note_refusal(segment.sender, now, is_absent=segment.kind is SegmentKind.ABSENT)
            elif (sample := self.samples.note(segment, now)) is None:
                continue
            elif sample.outcome is Outcome.CLOSED or sample.server in self._named:
                self._judge_at = now
            elif self._judge_at == inf:
                self._judge_at = now + LIMIT_SECONDS

    def _note_refusal(self, server: RawEndpoint, now: float, *, is_absent: bool) -> None:
        if not self._services_at(server, Protocol.UDP):
            return  # it is about some other traffic of this host
        before = self._refused.get(server)
        is_same = before is not None and now - before.last < _SAME_OUTAGE_SECONDS
        self._refused[server] = _Refused(before.since if before and is_same else now, now, is_absent)
        self._judge_at = now

    def review(self, now: float) -> bool:
        """Ask for the probes that are needed, and bring ``lagging`` up to date. Return whether that has changed."""
        for server in self.samples.take_overdue(now):
            self._probe_early(server, now)
        before = self.lagging
        if now >= self._judge_at:
            self._judge(now)
        self.due = min(self._judge_at, now + _OPENING_SECONDS if self.samples.is_opening else inf)
        return self.lagging != before

    def _probe_early(self, server: RawEndpoint, now: float) -> None:
        for vip, backend in self._states.backends_at(BackendKey(*server)):
            if vip.key.protocol is not Protocol.TCP or not is_watched(vip):
                continue
            if not any(self.samples.is_lossy(self._endpoint(vip, backend), now) for backend in vip.backends):
                self._states.suspect_early(vip, backend, now)
            return

    def _judge(self, now: float) -> None:
        suspects: dict[_Service, set[RawEndpoint]] = {}
        for protocol, found in (Protocol.TCP, self._with_streaks(now)), (Protocol.UDP, self._refusing(now)):
            for server in found:
                for service in self._services_at(server, protocol):
                    suspects.setdefault(service, set()).add(server)
        lagging: dict[Pair, Lag] = {}
        self._named = set()
        for (key, family), servers in suspects.items():
            vip = self._states.table.vips[key]
            usable = {self._endpoint(vip, backend): backend for backend in self._states.usable(vip, family)}
            peers = self._peers(vip, usable)
            if key.protocol is Protocol.TCP:
                named = _latest(len(usable) // 2, self._by_samples(servers, peers, now))
            else:
                named = self._by_refusals(servers, peers, len(usable), now)
            for server, (_, lag) in named.items():
                lagging[key, usable[server].key] = lag
                self._named.add(server)
        self.lagging = lagging
        self._judge_at = now + _JUDGE_SECONDS if self.samples.unsettled or suspects else inf

    def _with_streaks(self, now: float) -> list[RawEndpoint]:
        """The TCP backends that are worth comparing. Most are not."""
        found = []
        for server in tuple(self.samples.unsettled):
            history = self.samples.histories[server]
            if not history.samples or now - history.accepted_at > _FOLLOWED_SECONDS:
                self.samples.unsettled.discard(server)
            elif len(streak_of(history.samples, LIMIT_SECONDS, now)) < STREAK_MIN:
                if history.samples[-1].is_bad(LIMIT_SECONDS, now) is not None:
                    self.samples.unsettled.discard(server)  # its next connection brings it back
            elif self._is_wanted(server):
                found.append(server)
            else:
                self.samples.forget(server)  # it is removed or drained, and will be another process when it returns
        return found

    def _is_wanted(self, server: RawEndpoint) -> bool:
        return any(self._states.may_use(vip, backend) for vip, backend in self._states.backends_at(BackendKey(*server)))

    def _refusing(self, now: float) -> list[RawEndpoint]:
        self._refused = {
            server: refusals for server, refusals in self._refused.items() if now - refusals.last < _SAME_OUTAGE_SECONDS
        }
        return [server for server, refusals in self._refused.items() if now - refusals.last <= _FOLLOWED_SECONDS]

    def _peers(self, vip: VIP, usable: dict[RawEndpoint, Backend]) -> list[RawEndpoint]:
        """The backends that could take the connections of one that is passed over, and that one itself."""
        states = self._states
        sound = {server: backend for server, backend in usable.items() if not states.is_failing(vip.key, backend.key)}
        ordinary = [server for server, backend in sound.items() if not backend.backup]
        return ordinary or list(sound)

    def _by_samples(self, servers: Iterable[RawEndpoint], peers: Sequence[RawEndpoint], now: float) -> _Named:
        histories = self.samples.histories
        latest = nlargest(_PANEL_MAX + 1, peers, key=lambda peer: histories[peer].accepted_at if peer in histories else -inf)
        panels: dict[tuple[RawEndpoint, ...], Panel] = {}
        named: _Named = {}
        for server in set(servers).intersection(peers):
            siblings = tuple(peer for peer in latest if peer != server)
            if siblings not in panels:
                panels[siblings] = Panel([self._samples_of(peer) for peer in siblings], now)
            if (lag := panels[siblings].judge(histories[server].samples)) is not None:
                named[server] = histories[server].accepted_at, lag
        return named

    def _samples_of(self, server: RawEndpoint) -> Sequence[Sample]:
        history = self.samples.histories.get(server)
        return () if history is None else history.samples

    def _by_refusals(self, servers: Iterable[RawEndpoint], peers: Sequence[RawEndpoint], usable: int, now: float) -> _Named:
        named: _Named = {}
        for server in set(servers).intersection(peers):
            if (lag := self._refused[server].lag_at(now)) is not None:
                named[server] = self._refused[server].last, lag
        if all(peer in named and named[peer][1] is Lag.PASSED_OVER for peer in peers):
            return {}  # none is better
        working = [peer for peer in peers if peer not in named]
        steadiest = min(working, key=lambda peer: self._refused[peer].last if peer in self._refused else -inf, default=None)
        off = {server: named.pop(server) for server in list(named) if steadiest and self._is_switched_off(server, steadiest)}
        latest = _latest((usable - len(off)) // 2, named)
        # Backups and failing backends take no flows, so the half also holds for the peers alone.
        refusing = [peer for peer in peers if peer in latest][: (len(peers) - len(off)) // 2]
        return off | {server: latest[server] for server in refusing}

    def _is_switched_off(self, server: RawEndpoint, peer: RawEndpoint) -> bool:
        """Whether it was absent while the peer worked. Machines that restart together must not leave all flows to the first."""
        _, last, is_absent = self._refused[server]
        return is_absent and (peer not in self._refused or self._refused[peer].lag_at(last) is None)

    def _services_at(self, server: RawEndpoint, protocol: Protocol) -> list[_Service]:
        vips = (vip for vip, _ in self._states.backends_at(BackendKey(*server)))
        return [(vip.key, address_family(server[0])) for vip in vips if vip.key.protocol is protocol and is_compared(vip)]

    def _endpoint(self, vip: VIP, backend: Backend) -> RawEndpoint:
        endpoint = place_of_backend(vip, backend, self._states.table.here)
        return endpoint.address, endpoint.port
