"""Outage policy for Mesos and Marathon: keep the last state, or withdraw it after a set time.

Minuteman withdrew a host's backends after 60 seconds without its agent; dcos-net never did. Neither suits everyone: containers
outlive their agent, but a host whose agent stays down is often failing too. So it is an option.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, NoReturn

import trio

from pyminuteman.errors import ConfigurationError
from pyminuteman.sources.base import LatestState, SourceState, SourceStatus
from pyminuteman.sources.lenient_json import address

_DAY_SECONDS: Final = 86400


def check_times(times: Mapping[str, float], *, poll: str, after: float | None, poll_seconds: float) -> None:
    """Validate a source's time options.

    Args:
        times: Values by option name, including ``retry_most_seconds`` and the one named by ``poll``.
        poll: The option that is also the first back-off.
        after: Length of an outage after which the state is withdrawn; None for never.
        poll_seconds: The normal polling interval.

    Raises:
        ConfigurationError: A time is out of range, or withdrawal would come before two polls.
    """
    for name, seconds in times.items():
        if not 0 < seconds <= _DAY_SECONDS:
            raise ConfigurationError(None, name, f"{seconds!r} is not a time (above 0, up to {_DAY_SECONDS} seconds)")
    if times["retry_most_seconds"] < times[poll]:
        raise ConfigurationError(None, "retry_most_seconds", f"is less than the {times[poll]:g} s between polls")
    if after is not None and not 2 * poll_seconds <= after <= _DAY_SECONDS:
        reason = f"{after!r} is not a time (from two polls, {2 * poll_seconds:g}, up to {_DAY_SECONDS} seconds)"
        raise ConfigurationError(None, "withdraw_after_seconds", reason)


def check_agent(text: str) -> str:
    """Return an agent's canonical address, or "" for all agents; raise ConfigurationError if it is invalid."""
    agent = address(text) if text else ""
    if agent is None:
        raise ConfigurationError(None, "agent", f"{text!r} is not an IP address")
    return agent


@dataclass(slots=True)
class OutageStatus(SourceStatus):
    """A source status that also tracks withdrawal, and what the source waits for."""

    withdrawn: str = ""
    """The withdrawal message; empty unless withdrawn."""
    heard_at: float | None = None
    """Time of the server's last valid message, even if it produced no state; None for never."""
    awaited: str = ""
    """What the source waits for although its server answers; empty for nothing."""

    def wait_for(self, awaited: str) -> None:
        self.awaited = awaited
        self.reason = f"{self.withdrawn}{awaited}"

    def heard(self, now: float) -> None:
        self.heard_at = now

    def good(self, now: float) -> None:
        SourceStatus.good(self, now)
        self.heard_at = now
        self.withdrawn = ""
        self.reason = self.awaited

    def failed(self, now: float, reason: str) -> None:
        SourceStatus.failed(self, now, f"{self.withdrawn}{reason}")


async def withdraw_when_silent(latest: LatestState, status: OutageStatus, after_seconds: float) -> NoReturn:
    """Publish an empty state after ``after_seconds`` without a valid message. Runs alongside the reader.

    The time counts from the last message or from the start, so a hanging server is treated like one that refuses.
    """
    started = trio.current_time()
    while True:
        heard = started if status.heard_at is None else status.heard_at
        left = heard + after_seconds - trio.current_time()
        if left > 0:
            await trio.sleep(left)
            continue
        if not status.withdrawn:
            status.withdrawn = f"all VIPs are withdrawn: no valid answer for {after_seconds:g} s; "
            status.reason = status.withdrawn + (status.reason or "no answer yet")
            status.counters["withdrawals"] = status.counters.get("withdrawals", 0) + 1
            latest.put(SourceState())
        await trio.sleep(min(after_seconds, 1.0))
