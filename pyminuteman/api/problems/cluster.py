"""Problems of the cluster, as this node sees it: isolation, dead members, clones and clocks. Pure."""

from __future__ import annotations

import shlex
from collections import Counter
from typing import Final

from pyminuteman.api.problems.wording import LISTED_MAX, Found, rest
from pyminuteman.controller.status import Observation
from pyminuteman.membership import Member, MemberStatus
from pyminuteman.strings import abbreviate

_TROUBLED: Final = (MemberStatus.DOWN, MemberStatus.SUSPECT, MemberStatus.UNHEARD)
_UNITS: Final = (("days", 86_400), ("hours", 3600), ("minutes", 60))


def troubled_members(observation: Observation) -> list[Member]:
    """The members that are neither alive nor have left, worst first. Isolation is reported once, not for each unheard member."""
    troubled = [
        member
        for member in observation.members.values()
        if member.status in _TROUBLED and not (observation.isolation and member.status is MemberStatus.UNHEARD)
    ]
    return sorted(troubled, key=lambda member: (_TROUBLED.index(member.status), member.since))


def of_this_member(observation: Observation) -> Found:
    """What keeps this node from its cluster."""
    if observation.isolation:
        yield "isolated", f"this node cannot reach any other node: {observation.isolation}"
    for clone in observation.clones[:LISTED_MAX]:
        text = (
            f"two hosts, {' and '.join(clone.endpoints)}, have the identity of {clone.name} and push each other out of the cluster. "
            "One is a copy of the other. On the copy, stop the daemon, empty node.state_directory, and give it a name of its own"
        )
        yield "clone", text
    yield from _clocks(observation)


def _clocks(observation: Observation) -> Found:
    if not observation.skews:
        return
    names, (node, skew) = observation.names(), max(observation.skews.items(), key=lambda pair: abs(pair[1]))
    unit, size = next((pair for pair in _UNITS if abs(skew) >= 2 * pair[1]), ("seconds", 1))
    others = sorted(names(other) for other in observation.skews.keys() - {node})
    text = (
        f"this host's clock is {abs(skew) / size:.0f} {unit} {'behind' if skew > 0 else 'ahead of'} that of {names(node)}"
        + (f", and also differs from {abbreviate(others)}" if others else "")
        + ". A new drain or weight may be overridden by an older one. On the host whose clock is wrong, type: timedatectl set-ntp true"
    )
    yield "clock", text


def of_members(observation: Observation) -> Found:
    """Members that do not answer, or that share a name."""
    troubled, names = troubled_members(observation), observation.names()
    for member in troubled[:LISTED_MAX]:
        name = names(member.record.id)
        text = (
            f"{name} at {member.record.endpoint} is {member.status.value}: its daemon, its host or the path to it has failed. "
            f"If it is gone for good, type: minuteman members forget {shlex.quote(name)}"
        )
        yield "member", text
    yield from rest("member", len(troubled), "members do not answer; see 'minuteman members list'")
    alive = (member.record.name for member in observation.members.values() if member.status is MemberStatus.ALIVE)
    if shared := sorted(name for name, count in Counter((observation.me.name, *alive)).items() if count > 1):
        yield (
            "name",
            f"several nodes are called {abbreviate(shared)}, so commands need their ids. Set node.name on each of them",
        )
