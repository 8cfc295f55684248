"""The rule for a backend's state. Pure.

What this host sees for itself has the last word for this host's kernel. Gossip and other nodes' checks are early warnings.

=======================================================================  =========================================
 what is known                                                            the backend
=======================================================================  =========================================
 **Of its host** (:func:`host_reach`); the first row that fits counts
 its member is alive, or it is no member                                  see below
 its member has left                                                      is drained and removed
 it answers our probe, so only its daemon is missing                      see below
 it has ignored our probes for :data:`DEAD_SECONDS`                       is removed without a drain
 it ignores our probe                                                     has weight 0
 there is no result yet, and its member is suspected or down              has weight 0
 there is no result yet, and it restarts or this node is isolated         see below
 **Of itself** (:func:`backend_state`); every row that fits counts
 our probe cannot connect                                                 is ejected
 it fails our check, or answers our probe with a bad status               is unhealthy
 another node reports it, and neither our check nor our probes disagree   is unhealthy
 it was out with its host, or flaps, and has not proved itself since      waits
 none of these                                                            takes connections
=======================================================================  =========================================

A client's failing connection is in no row. It only makes this host probe, so no client can get a good backend ejected.
Whether a failure counts at all is up to :func:`is_knowledge` and :func:`silent_to_eject`.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import Flag, IntEnum, auto
from typing import Final, NamedTuple, TypeVar

from pyminuteman.health.results import Result
from pyminuteman.verdict import Verdict
from pyminuteman.vips.resolution import Reach

DEAD_SECONDS: Final = 10.0
"""Longer than a paused machine or a flapping link is away, and shorter than a client should hang."""

T = TypeVar("T")


class Gossip(IntEnum):
    """What the membership says of a host, from worst to best."""

    LEFT = 0
    SUSPECTED = 1
    """Its member is suspect or down."""
    UNHEARD = 2
    """Nobody can tell: it has announced a restart, or this node is isolated or has just started."""
    ALIVE = 3


class HostNews(NamedTuple):
    """What is said of a host, and the port of its daemon."""

    gossip: Gossip
    port: int


def host_reach(gossip: Gossip, probe: Verdict, *, has_lasted: bool) -> Reach:
    """Decide on a host. ``has_lasted``: whether a bad probe has been so for :data:`DEAD_SECONDS`."""
    if gossip is Gossip.LEFT:
        return Reach.DOWN
    if gossip is Gossip.ALIVE or probe is Verdict.GOOD:
        return Reach.UP
    if probe is Verdict.BAD:
        return Reach.DOWN if has_lasted else Reach.SUSPECT
    return Reach.SUSPECT if gossip is Gossip.SUSPECTED else Reach.UP


class State(Flag):
    """What keeps a backend out."""

    IN = 0
    WAITING = auto()
    UNHEALTHY = auto()
    EJECTED = auto()


class Evidence(NamedTuple):
    """What is known of a backend whose host is reachable. Failures that do not count are left out.

    Attributes:
        check: The verdict of this node's own configured check.
        probe: How this host's last probe failed, if it did.
        is_reported: Whether another node's check fails.
        is_refuted: Whether that same check passes from this host.
        must_prove: Whether it has been out, and has not answered for long enough since.
    """

    check: Verdict = Verdict.UNKNOWN
    probe: Result | None = None
    is_reported: bool = False
    is_refuted: bool = False
    must_prove: bool = False


def backend_state(evidence: Evidence) -> State:
    """Decide on a backend."""
    check, probe, is_reported, is_refuted, must_prove = evidence
    state = State.WAITING if must_prove else State.IN
    if probe in {Result.REFUSED, Result.SILENT}:
        state |= State.EJECTED
    if check is Verdict.BAD or probe is Result.FAILED or (is_reported and check is not Verdict.GOOD and not is_refuted):
        state |= State.UNHEALTHY
    return state


def is_knowledge(failure: Result | None, *, has_answered: bool, is_routed: bool, sibling_answers: bool) -> bool:
    """Whether a failure says something of the backend, or may be wrong about a working service.

    A routed or tunnelled backend may listen on the VIP alone. Silence of all backends may be a firewall that lets only clients
    through. Neither is the case if the backend has ever answered.
    """
    if has_answered or failure is Result.FAILED:
        return True
    return not is_routed and (failure is not Result.SILENT or sibling_answers)


def silent_to_eject(silent: Sequence[T], *, ejected: int, backends: int, siblings: Verdict) -> Sequence[T]:
    """Which of a VIP's silent backends are out, given that the first ``ejected`` of them already are.

    Silence may be overload, which would get worse on the rest. So it ejects at most half of the backends, and only while a
    sibling answers. If none does, all count as ejected: the VIP then uses them all, and the status says so.
    """
    if siblings is Verdict.BAD:
        return silent
    return silent[: min(backends // 2, len(silent) if siblings is Verdict.GOOD else ejected)]
