"""Remembers how a sample of this host's connections to each backend began. Pure. Times are seconds of a monotonic clock.

The packet filter reports a sampled connection's SYN, the answer to it, and the first thing that the backend does afterwards. It
also reports if the client closes before that, because a backend that only follows the client has done nothing wrong.
"""

from collections import deque
from dataclasses import dataclass, field
from enum import Enum, auto
from itertools import takewhile
from math import inf
from typing import Final

from pyminuteman.host.kernel_calls.nfnetlink import RawEndpoint
from pyminuteman.host.second_chance.packets import Segment, SegmentKind

LIMIT_SECONDS: Final = 1.0
"""An answer within this time is always good."""
KEPT: Final = 32
BACKENDS_MAX: Final = 4096
"""The backends that have had no connection for longest make room."""
_FORGET_SECONDS: Final = 600.0
_OVERDUE_SECONDS, _OVERDUE_ROUND_TRIPS = 0.05, 4
_REPEAT_SECONDS: Final = 1.0
"""Linux repeats its SYN then, which other rules report."""
_LOSSY_SECONDS: Final = 15.0
_BACKLOG_MIN: Final = 3


class Outcome(Enum):
    """What has become of a connection that the backend's kernel accepted."""

    WAITING = auto()
    ANSWERED = auto()
    CLOSED = auto()
    """The backend has ended it without a byte."""
    ABANDONED = auto()
    """The client has given up, and the backend has not reacted."""
    FOLLOWED = auto()
    """The client has given up, and then the backend has closed its side."""


@dataclass(slots=True, eq=False)
class Sample:
    """One connection. ``seconds`` is the time until its outcome or, if the client closed first, until then."""

    client: RawEndpoint
    server: RawEndpoint
    began: float
    outcome: Outcome = Outcome.WAITING
    seconds: float = inf

    def is_bad(self, limit_seconds: float, now: float) -> bool | None:
        """None if it says nothing, or nothing yet."""
        if self.outcome is Outcome.CLOSED:
            return True
        if self.outcome is Outcome.ANSWERED:
            return self.seconds > limit_seconds
        waited = now - self.began if self.outcome is Outcome.WAITING else self.seconds
        return True if waited > limit_seconds else None


@dataclass(slots=True)
class History:
    """The samples of one backend, the oldest first, and what its handshakes were like."""

    samples: deque[Sample] = field(default_factory=deque)
    accepted_at: float = -inf
    handshake_seconds: float = inf
    has_lost_syn: bool = False
    lossy_at: float = -inf
    """When it last ignored a SYN in the way of a server whose queue is full."""

    def has_backlog(self, now: float) -> bool:
        """Whether its latest connections have been waiting for longer than usual, as they do before a queue overflows."""
        waiting = list(takewhile(lambda sample: sample.outcome is Outcome.WAITING, reversed(self.samples)))
        usual = [sample.seconds for sample in self.samples if sample.outcome is Outcome.ANSWERED]
        if len(waiting) < _BACKLOG_MIN or not usual:
            return False
        quick = sorted(usual)[len(usual) // 4]  # the median has already grown with the queue
        return now - waiting[-1].began > 2 * (quick + _OVERDUE_SECONDS)


@dataclass(slots=True)
class _Opening:
    server: RawEndpoint
    sent_at: float
    is_overdue: bool = False


class Samples:
    """The samples of all backends. The packet filter's rate limit bounds how many connections are open here.

    Attributes:
        histories: By the endpoint that the kernel sends to. The backend that has had no connection for longest is first.
        unsettled: The backends whose latest sample is not known to be good. The reader may remove some.
    """

    def __init__(self) -> None:
        self.histories: dict[RawEndpoint, History] = {}
        self.unsettled: set[RawEndpoint] = set()
        # Both are by the client's port, which is all that the reports of one connection have in common. A client's packet may
        # still be addressed to the VIP, and the answer of a backend on this host to the masqueraded address.
        # If two clients have the same port at once, a sample is lost.
        self._opening: dict[int, _Opening] = {}
        self._waiting: dict[int, Sample] = {}

    @property
    def is_opening(self) -> bool:
        return bool(self._opening)

    def note(self, segment: Segment, now: float) -> Sample | None:
        """Take a reported packet, and return the sample that it has begun or decided."""
        kind, sender, receiver = segment
        if kind is SegmentKind.SYN:
            self._discard(self._waiting.get(sender[1]))  # its port is used again
            self._opening[sender[1]] = _Opening(receiver, now)
            return None
        if kind is SegmentKind.SYN_ACK:
            return self._accepted(receiver, sender, now)
        self._opening.pop(receiver[1], None)  # a refusal, which the second chance deals with
        sample = self._waiting.get(receiver[1])
        if sample is not None and sample.server == sender:
            self._of_backend(sample, kind, now)
            return sample
        if (sample := self._waiting.get(sender[1])) is not None:
            self._of_client(sample, kind, now)
        return None

    def _accepted(self, client: RawEndpoint, server: RawEndpoint, now: float) -> Sample | None:
        if client[1] in self._waiting:
            return None  # the backend repeats itself
        history = self._renew(server, now)
        opening = self._opening.pop(client[1], None)  # a backend on this host has none for clients from elsewhere
        if opening is not None:
            history.handshake_seconds = now - opening.sent_at
        if history.has_lost_syn and not (opening and opening.is_overdue):  # a SYN that was only slow is no loss
            history.lossy_at = now
        history.has_lost_syn = False
        if len(history.samples) >= KEPT:
            # Under heavy traffic, the connections to a mute backend would all be dropped before they are overdue.
            is_mute = all(sample.outcome is not Outcome.ANSWERED for sample in history.samples)
            self._discard(history.samples[KEPT // 2 if is_mute else 0])
        sample = self._waiting[client[1]] = Sample(client, server, now)
        history.samples.append(sample)
        self.unsettled.add(server)
        return sample

    def _renew(self, server: RawEndpoint, now: float) -> History:
        history = self.histories.pop(server, None) or History()
        while self.histories:
            oldest = next(iter(self.histories))
            if len(self.histories) < BACKENDS_MAX and now - self.histories[oldest].accepted_at < _FORGET_SECONDS:
                break
            self.forget(oldest)
        self.histories[server], history.accepted_at = history, now
        return history

    def _of_backend(self, sample: Sample, kind: SegmentKind, now: float) -> None:
        if kind is SegmentKind.FIN and sample.seconds < inf:
            self._give_up(sample, Outcome.FOLLOWED)
            return
        del self._waiting[sample.client[1]]
        sample.outcome = Outcome.ANSWERED if kind is SegmentKind.DATA else Outcome.CLOSED
        sample.seconds = now - sample.began
        if sample is self.histories[sample.server].samples[-1] and not sample.is_bad(LIMIT_SECONDS, now):
            self.unsettled.discard(sample.server)

    def _of_client(self, sample: Sample, kind: SegmentKind, now: float) -> None:
        """After its FIN, a client may still be waiting for the answer."""
        sample.seconds = min(sample.seconds, now - sample.began)
        if kind is SegmentKind.RESET:
            self._give_up(sample, Outcome.ABANDONED)

    def _give_up(self, sample: Sample, outcome: Outcome) -> None:
        if sample.seconds <= LIMIT_SECONDS:  # a port scan, or a short message that needs no answer
            self._discard(sample)
            return
        del self._waiting[sample.client[1]]
        sample.outcome = outcome

    def _discard(self, sample: Sample | None) -> None:
        if sample is None:
            return
        self.histories[sample.server].samples.remove(sample)
        if sample.outcome is Outcome.WAITING:
            del self._waiting[sample.client[1]]

    def forget(self, server: RawEndpoint) -> None:
        """Forget a backend's samples, if it has any."""
        for sample in self.histories.pop(server, History()).samples:
            if sample.outcome is Outcome.WAITING:
                del self._waiting[sample.client[1]]
        self.unsettled.discard(server)

    def lose_track(self, since: float) -> None:
        """Forget the connections whose next packet may have been lost or read late. All was well until ``since``."""
        self._opening.clear()
        for sample in [sample for sample in self._waiting.values() if since - sample.began < LIMIT_SECONDS]:
            self._discard(sample)

    def take_overdue(self, now: float) -> set[RawEndpoint]:
        """The backends that have newly left a SYN unanswered for several round trips, unless a full queue explains that."""
        overdue = set()
        for port, opening in list(self._opening.items()):
            history, waited = self.histories.get(opening.server), now - opening.sent_at
            if waited >= _REPEAT_SECONDS:
                del self._opening[port]
            if history is None or opening.is_overdue:
                continue
            if waited < max(_OVERDUE_SECONDS, _OVERDUE_ROUND_TRIPS * history.handshake_seconds):
                continue
            opening.is_overdue = True
            has_answered_later_syn = history.accepted_at - history.handshake_seconds > opening.sent_at
            if has_answered_later_syn or history.has_backlog(now):
                history.lossy_at = now
            else:
                history.has_lost_syn = True
                overdue.add(opening.server)
        return overdue

    def is_lossy(self, server: RawEndpoint, now: float) -> bool:
        history = self.histories.get(server)
        return history is not None and now - history.lossy_at < _LOSSY_SECONDS
