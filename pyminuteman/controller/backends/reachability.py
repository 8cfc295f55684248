"""Derives the reachability of hosts from the members and their addresses. Pure.

A host is *unheard* if its member is, or if it fell silent after announcing a restart. Its backends are then probed
(:mod:`pyminuteman.controller.backends.probes`). An address of no member counts as reachable: its host is not in the cluster.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field

from pyminuteman.addresses import NodeId
from pyminuteman.membership.effects import MemberStatus
from pyminuteman.membership.members import Member
from pyminuteman.membership.records import Record
from pyminuteman.verdict import Verdict
from pyminuteman.vips.resolution import Reach


@dataclass(frozen=True, slots=True)
class Hosts:
    """The hosts of members, by address.

    Attributes:
        heard: Their reachability, as the membership knows it.
        unheard: Hosts of unknown reachability, with the port of their daemon.
        alone: Whether no member at all is heard.
    """

    heard: Mapping[str, Reach] = field(default_factory=dict)
    unheard: Mapping[str, int] = field(default_factory=dict)
    alone: bool = True


def addresses_of(record: Record) -> tuple[str, ...]:
    """The addresses of a member's host, the membership endpoint first."""
    return tuple(dict.fromkeys((record.endpoint.address, *record.addresses)))


def hosts_of_members(members: Mapping[NodeId, Member], restarting: Collection[NodeId] = ()) -> Hosts:
    """Classify the hosts of the other members. ``restarting`` holds the nodes that announced a restart."""
    heard: dict[str, Reach] = {}
    unheard: dict[str, int] = {}
    for member in members.values():
        status, verdict = member.status, member.status.verdict
        if verdict is Verdict.BAD and status is not MemberStatus.LEFT and member.record.id in restarting:
            verdict = Verdict.UNKNOWN
        reach = Reach.UP if verdict is Verdict.GOOD else Reach.SUSPECT if status is MemberStatus.SUSPECT else Reach.DOWN
        for address in addresses_of(member.record):
            if verdict is Verdict.UNKNOWN:
                unheard[address] = member.record.endpoint.port
            else:  # the better state wins, because a reinstalled host leaves its old record behind
                heard[address] = max(reach, heard.get(address, reach))
    for address in heard.keys() & unheard.keys():
        if heard[address] is Reach.UP:
            del unheard[address]
        else:
            del heard[address]
    alone = not any(member.status in {MemberStatus.ALIVE, MemberStatus.SUSPECT} for member in members.values())
    return Hosts(heard, unheard, alone)
