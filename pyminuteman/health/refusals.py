"""Decides what the silence of a UDP port means. Pure. Times are seconds of a monotonic clock.

A closed port refuses a datagram with an ICMP error, but Linux limits those for each peer with a token bucket
(inet_peer_xrlim_allow): six at once, and then one for each ``net.ipv4.icmp_ratelimit``, which is a second. ``icmp_ratemask``
includes them by default. IPv6 has the same bucket, with ``net.ipv6.icmp.ratelimit``, and fills it at least as fast. Our
clients are the same peer as our checks, so their datagrams to a dead server take nearly all errors.

So a check is now and then followed at once by a *control*, a datagram to a port that is always closed.

1. If the control is refused, the host had an error to spare. The check's silence then shows that its port is open.
2. Any other silence does not undo a refusal, until that is ``REFUSAL_STANDS_SECONDS`` old.
3. If the control is not refused, the errors may be used up. The check then *insists*: it repeats its datagram quickly, to get
   the next error before a client does. That takes about as many datagrams as the clients send in a second.
4. Only a refusal of its own port counts against a backend. The errors may have gone to another port, or a firewall may drop
   the control.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import inf
from typing import Final

REFUSAL_STANDS_SECONDS: Final = 30.0
"""The longest that a restarted server stays out. A shorter time would let a dead one in between two rare errors."""
_CONTROL_PAUSE_SECONDS: Final = 2.0
"""The controls of all backends on a host take at most half of its errors."""
_ALLOWANCE_MAX_SECONDS: Final = 60.0
"""For how long a check may insist. The server may be healthy, and then receives all of those datagrams."""
_FIRST_ALLOWANCE_SECONDS: Final = 5.0
"""The same for a host that has never refused anything. It is probably behind a firewall, but may have had no error left
since we started."""
_ALLOWANCE_GROWTH: Final = 0.01
"""The share of the time for which a check insists if the errors stay used up."""


@dataclass
class HostErrors:
    """What the checks of one host know of its ICMP errors."""

    has_refused: bool = False
    are_used_up: bool = False
    tested_at: float = -inf


class Refusals:
    """What the check of one UDP port remembers."""

    def __init__(self, host: HostErrors) -> None:
        self._host = host
        self._refused_at = -inf
        self._was_silent = False
        self._insisted_seconds = 0.0
        self._ended_at = -inf

    @property
    def insists(self) -> bool:
        """Whether the next check repeats its datagram, and starts without a pause."""
        if not self._was_silent:
            return False
        if not self._host.are_used_up:
            return False
        return self._insisted_seconds < (_ALLOWANCE_MAX_SECONDS if self._host.has_refused else _FIRST_ALLOWANCE_SECONDS)

    def stands(self, now: float) -> bool:
        """Whether the last refusal still counts."""
        return now < self._refused_at + REFUSAL_STANDS_SECONDS

    def take_control(self, now: float) -> bool:
        """Return whether the check that begins now sends a control."""
        is_due = now >= self._host.tested_at + _CONTROL_PAUSE_SECONDS
        may_have_returned = self._was_silent and self.stands(now)
        if not is_due and not may_have_returned:
            return False
        self._host.tested_at = now
        return True

    def note_reply(self) -> None:
        self._refused_at = -inf
        self._was_silent = False

    def note_refusal(self, now: float) -> None:
        self._refused_at = now
        self._was_silent = False
        self._insisted_seconds = 0.0  # no server has received those datagrams
        self._host.tested_at = now  # it says as much about the host as a control does
        self._note_error()

    def note_silence(self, now: float, *, insisted_seconds: float, is_control_refused: bool | None) -> None:
        """``is_control_refused`` is None if the check sent no control."""
        if self._host.has_refused:
            self._insisted_seconds = max(0.0, self._insisted_seconds - (now - self._ended_at) * _ALLOWANCE_GROWTH)
        self._insisted_seconds += insisted_seconds
        self._ended_at = now
        self._was_silent = True
        if is_control_refused is None:
            return
        if not is_control_refused:
            self._host.are_used_up = True
            return
        self._refused_at = -inf
        self._note_error()

    def _note_error(self) -> None:
        self._host.has_refused = True
        self._host.are_used_up = False
