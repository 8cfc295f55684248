"""Since when a member or a backend has been in its state, also if that began before this daemon started. Pure.

1. A change that this daemon has watched has its own time.
2. A state that it found when it started may be older. The true time is used if anything has kept it: the store has those of
   drains and weights, the saved members have those of their losses, and a member's epoch is the time of its start.
3. Otherwise the time is only that of the first finding that is known, and the state has lasted *at least* since then.
"""

from typing import Final, NamedTuple

from pyminuteman.controller.operators.overrides import Override
from pyminuteman.controller.status.snapshot import Observation
from pyminuteman.membership import Member, MemberStatus, Record
from pyminuteman.vips.model import BackendKey, VIPKey
from pyminuteman.vips.resolution import Reason

FINDING_SECONDS: Final = 30.0
"""A starting node needs up to so long to read its sources, meet the members, and get the first results of checks."""
_SET_CLOCK: Final = 1_000_000_000
"""An epoch below this, the year 2001, comes from a host whose clock was not set yet."""
_OF_LOST_HOSTS: Final = frozenset({Reason.SUSPECT, Reason.DOWN, Reason.SHUT_DOWN})


class Since(NamedTuple):
    """When a state began, in seconds of the epoch. With ``at_least``, it may have begun earlier."""

    at: float
    at_least: bool = False


def member_since(observation: Observation, member: Member) -> Since:
    """When a member got its present status."""
    at = observation.moment.wall_of(member.since)
    if at >= observation.started_at + FINDING_SECONDS:
        return Since(at)
    if member.status is MemberStatus.ALIVE:
        started_at = member.record.epoch
        return Since(min(at, started_at)) if started_at >= _SET_CLOCK else Since(at, at_least=True)
    died_at = observation.died_at.get(member.record.id)
    if died_at and died_at < at:  # another node knows more, but the daemon may have stopped before its host
        return Since(died_at, at_least=True)
    # The membership starts before the rest of the node, within the second of its epoch.
    is_from_an_earlier_run = at < min(observation.me.epoch - 1, observation.started_at)
    return Since(at, at_least=not is_from_an_earlier_run)


def backend_since(
    observation: Observation,
    vip: VIPKey,
    backend: BackendKey,
    reason: Reason | None,
    *,
    host: Record | None,
    drain: Override | None = None,
    weight: Override | None = None,
) -> Since | None:
    """When a backend began to fail, or else entered its state. ``reason`` is why it is out, if it is."""
    if reason is Reason.DRAINED and drain is not None:
        return Since(drain.at)
    at = observation.since(vip, backend)
    if at is None:
        return None
    if not _was_found(observation, vip, backend, at):
        return Since(at)
    if reason is Reason.OPERATOR and weight is not None:
        return Since(weight.at)
    member = observation.members.get(host.id) if host is not None and reason in _OF_LOST_HOSTS else None
    if member is not None and member.status is not MemberStatus.ALIVE:
        lost = member_since(observation, member)
        if lost.at < at:
            return lost
    return Since(at, at_least=True)


def _was_found(observation: Observation, vip: VIPKey, backend: BackendKey, at: float) -> bool:
    """Whether a backend may have had its state before this daemon saw it, at ``at``."""
    failures = observation.failures_of(vip, backend)
    if failures.since is None:
        has_recovered = failures.times > 0
        return not has_recovered and at < observation.started_at + FINDING_SECONDS
    if failures.times > 1:  # it has worked in between
        return False
    times = observation.state_times.get(vip)  # a source that was out of reach at the start gives its VIPs late
    return at < (observation.started_at if times is None else times.first) + FINDING_SECONDS
