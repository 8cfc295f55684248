"""How clients and servers begin a connection, and what the kernel and the sampling rules see of it."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from math import inf
from random import Random
from typing import Final, NamedTuple

from pyminuteman.host.second_chance.packets import Segment, SegmentKind
from tests.simulation.worlds.sampling_host import OWN_ADDRESS, Row, SamplingHost

DATA, FIN, RESET = SegmentKind.DATA, SegmentKind.FIN, SegmentKind.RESET
PATIENCE_SECONDS: Final = 5.0
_ROUND_TRIP_SECONDS: Final = 0.001
_COUNTED_SECONDS: Final = {FIN: 120.0, RESET: 10.0}
"""How long IPVS counts a connection that has ended so."""
_SLOW_SECONDS: Final = 2.5


class Talk(NamedTuple):
    """One connection as its protocol means it. Times count from the handshake.

    Attributes:
        reply: The first thing that the server does; None if it only follows the client.
        leaving: How the client closes its side, at ``leave_seconds`` if it has not heard the server by then.
        patience_seconds: The request fails without data by then. None if the client expects none.
        held_seconds: How long the connection stays open after the server's data.
    """

    reply: SegmentKind | None
    reply_seconds: float = 0.0
    leaving: SegmentKind = FIN
    leave_seconds: float = PATIENCE_SECONDS
    patience_seconds: float | None = None
    held_seconds: float = 0.0


def _request(rng: Random, work_seconds: float) -> Talk:
    return Talk(DATA, work_seconds * rng.uniform(0.5, 1.5), patience_seconds=PATIENCE_SECONDS)


PROTOCOLS: Final[Mapping[str, Callable[[Random, float], Talk]]] = {
    "requests": _request,
    "servers that speak first": lambda rng, _: _request(rng, 0.002)._replace(held_seconds=rng.uniform(0, 3)),
    "half-closing clients": lambda rng, work: _request(rng, work)._replace(leave_seconds=0.0),
    "long polls": lambda rng, _: Talk(DATA, rng.uniform(2, 30), leave_seconds=60, patience_seconds=60),
    "idle pools": lambda rng, _: Talk(DATA, rng.uniform(5, 120), leave_seconds=60, held_seconds=30),
    "long streams": lambda rng, _: Talk(None, leave_seconds=rng.uniform(2, 60)),
    "short streams": lambda rng, _: Talk(None, leave_seconds=rng.uniform(0, 1.5)),
    "scans that close": lambda *_: Talk(None, leave_seconds=0.0),
    "scans that reset": lambda *_: Talk(None, leaving=RESET, leave_seconds=0.0),
    "servers that close without a byte": lambda rng, work: Talk(FIN, work * rng.uniform(0.5, 1.5)),
}
"""Each draws a connection, given the time that a request usually takes. All are innocent."""

FAULTS: Final[Mapping[str, Callable[[Talk], Talk]]] = {
    "closes": lambda talk: talk._replace(reply=FIN, reply_seconds=0.0),
    "resets": lambda talk: talk._replace(reply=RESET, reply_seconds=0.0),
    "is slow": lambda talk: talk._replace(reply_seconds=max(_SLOW_SECONDS, 50 * talk.reply_seconds)),
    "is frozen": lambda talk: talk,  # a long pause: see Server.pauses
}
"""What a grey backend makes of a connection."""


@dataclass(slots=True)
class Server:
    """When a server gets round to a connection that its kernel has accepted.

    Attributes:
        pauses: When each begins and ends.
        gap_seconds: The time between two connections that it accepts, if its capacity is limited.
        queued_until: When it accepts the last connection that has had to wait for more than a second behind others.
    """

    pauses: list[tuple[float, float]] = field(default_factory=list)
    gap_seconds: float = 0.0
    free_at: float = 0.0
    queued_until: float = 0.0

    def awake_at(self, time: float) -> float:
        return max([time, *(end for start, end in self.pauses if start <= time)])

    def accept(self, now: float) -> float:
        accepted_at = self.awake_at(max(now, self.free_at))
        if self.free_at - self.awake_at(now) > 1:
            self.queued_until = accepted_at
        self.free_at = accepted_at + self.gap_seconds
        return accepted_at


def converse(host: SamplingHost, row: Row, server: Server, talk: Talk, port: int) -> bool:
    """Play a connection that the scheduler has given to this row. Return whether its request fails."""
    began = host.now + _ROUND_TRIP_SECONDS
    left_at = began + talk.leave_seconds
    accepted_at = server.accept(began)
    ready_at = accepted_at + talk.reply_seconds if talk.reply else max(accepted_at, left_at)
    reply, replied_at = talk.reply or FIN, server.awake_at(ready_at) + _ROUND_TRIP_SECONDS
    ending, ended_at = (FIN, replied_at + talk.held_seconds) if reply is DATA else (reply, replied_at)
    has_left = left_at < replied_at
    if has_left:
        ending, ended_at = talk.leaving, left_at
    if has_left and talk.leaving is RESET:
        replied_at = inf
    host.call_at(ended_at, row.close)
    host.call_at(ended_at + _COUNTED_SECONDS[ending], row.expire)
    if host.draws(row):
        client, backend = (OWN_ADDRESS, port), (row.key.address, row.key.port)
        host.report(Segment(SegmentKind.SYN, client, backend))
        host.call_at(began, partial(host.report, Segment(SegmentKind.SYN_ACK, backend, client)))
        if has_left:
            host.call_at(left_at, partial(host.report_closing, Segment(talk.leaving, client, backend)))
        host.call_at(replied_at, partial(host.report, Segment(reply, backend, client)))
    if talk.patience_seconds is None:
        return False
    return reply is not DATA or replied_at - began > talk.patience_seconds
