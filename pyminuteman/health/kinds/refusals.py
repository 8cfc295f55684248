"""Remembers the ICMP errors that this host's UDP checks and clients have got, to tell what the silence of a port means.

A closed port refuses a datagram with an ICMP error, but Linux sends each peer only one of those a second, after a burst of six
(inet_peer_xrlim_allow and ``net.ipv4.icmp_ratelimit``; IPv6 allows at least as many). All our checks and clients share them.

1. A refusal stands until the port replies, or is silent although its host had an error to spare.
2. If the port then soon refuses again, errors go where we do not see them, and silence no longer ends its refusal.
3. A refusal expires, because other ports may use up the errors for ever.
"""

from collections import deque
from dataclasses import dataclass, field
from math import inf
from typing import Final

import trio

_REFILL_SECONDS: Final = 1.1
"""A host that has sent no error for this long has one to spare."""
_DELAY_SECONDS: Final = 0.2
"""An error may be noted this long after it was sent."""
_RELAPSE_SECONDS: Final = 10.0
_SECONDS_PER_PORT: Final = 10.0
"""Each of n closed ports gets an error every n seconds on average. One gap in 20,000 is ten times as long."""
_STANDS_MIN_SECONDS, _STANDS_MAX_SECONDS = 30.0, 600.0
_ERRORS_MAX: Final = 64


@dataclass(slots=True)
class _Refusal:
    at: float
    has_relapsed: bool = False
    ended_at: float = -inf


@dataclass(slots=True)
class _Host:
    error_times: deque[float] = field(default_factory=lambda: deque(maxlen=_ERRORS_MAX))
    refusals: dict[int, _Refusal] = field(default_factory=dict)
    """By port, the oldest first."""

    def expire(self, now: float) -> None:
        seconds = min(_STANDS_MAX_SECONDS, max(_STANDS_MIN_SECONDS, _SECONDS_PER_PORT * len(self.refusals)))
        while self.refusals:
            port, oldest = next(iter(self.refusals.items()))
            if now - oldest.at < seconds:
                break
            del self.refusals[port]

    def had_spare_error(self, at: float) -> bool:
        return not any(at - _REFILL_SECONDS < error_at < at + _DELAY_SECONDS for error_at in self.error_times)


_hosts: Final[trio.lowlevel.RunVar[dict[str, _Host]]] = trio.lowlevel.RunVar("refusing_hosts")
"""By address, the oldest first. The number of checks and the packet filter's rate limit bound its size."""


def note_refusal(address: str, port: int) -> None:
    """Note an ICMP error about a datagram that was sent there."""
    now, hosts = trio.current_time(), _hosts.get({})
    host = hosts[address] = hosts.pop(address, _Host())
    host.error_times.append(now)
    host.expire(now)
    last = host.refusals.pop(port, _Refusal(now))
    host.refusals[port] = _Refusal(now, has_relapsed=last.has_relapsed or now - last.ended_at < _RELAPSE_SECONDS)
    while now - hosts[oldest := next(iter(hosts))].error_times[-1] > _STANDS_MAX_SECONDS:
        del hosts[oldest]
    _hosts.set(hosts)


def note_reply(address: str, port: int) -> None:
    """Note that the port has replied to a check."""
    if host := _hosts.get({}).get(address):
        host.refusals.pop(port, None)


def note_silence(address: str, port: int, sent_at: float) -> bool:
    """Note that a check's datagram has got neither a reply nor an error. Return whether a refusal still stands."""
    now, host = trio.current_time(), _hosts.get({}).get(address)
    if host is None:
        return False
    host.expire(now)
    refusal = host.refusals.get(port)
    if refusal is None or refusal.ended_at > refusal.at:
        return False
    if refusal.has_relapsed or refusal.at >= sent_at:
        return True
    if not host.had_spare_error(sent_at):
        return True
    refusal.ended_at = now
    return False
