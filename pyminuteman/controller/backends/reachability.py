"""What the membership says of each member's host, by address. Pure."""

from collections.abc import Collection, Mapping
from typing import Final

from pyminuteman.addresses import NodeId
from pyminuteman.controller.backends.knowledge import HostNews
from pyminuteman.controller.backends.rule import Gossip
from pyminuteman.membership.effects import MemberStatus
from pyminuteman.membership.protocol.members import Member
from pyminuteman.membership.records import Record

_GOSSIP: Final = {
    MemberStatus.ALIVE: Gossip.ALIVE,
    MemberStatus.UNHEARD: Gossip.UNHEARD,
    MemberStatus.SUSPECT: Gossip.SUSPECTED,
    MemberStatus.DOWN: Gossip.SUSPECTED,
    MemberStatus.LEFT: Gossip.LEFT,
}


def addresses_of(record: Record) -> tuple[str, ...]:
    """The addresses of a member's host, the membership endpoint first."""
    return tuple(dict.fromkeys((record.endpoint.address, *record.addresses)))


def hosts_of_members(
    members: Mapping[NodeId, Member], restarting: Collection[NodeId] = (), shut_down: Collection[NodeId] = ()
) -> dict[str, HostNews]:
    """The hosts of the other members, given those that have announced a restart of their daemon or a shutdown of their host."""
    hosts: dict[str, HostNews] = {}
    for member in members.values():
        gossip = _GOSSIP[member.status]
        if member.record.id in shut_down:
            gossip = Gossip.SHUT_DOWN
        elif gossip is Gossip.SUSPECTED and member.record.id in restarting:
            gossip = Gossip.UNHEARD
        news = HostNews(gossip, member.record.endpoint.port)
        for address in addresses_of(member.record):
            hosts[address] = max(news, hosts.get(address, news))  # a reinstalled host leaves its old record behind
    return hosts


def hosts_with_tags(members: Mapping[NodeId, Member], tags: Mapping[str, str]) -> dict[str, frozenset[str]]:
    """For each of these tags, the addresses of the members that have it with the same value."""
    return {
        name: frozenset(
            address
            for member in members.values()
            if (name, value) in member.record.tags
            for address in addresses_of(member.record)
        )
        for name, value in tags.items()
    }
