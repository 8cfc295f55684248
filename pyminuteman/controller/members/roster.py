"""The members as operators see them. No decision on traffic depends on this list. Pure.

1. A member that is only remembered is down, or unheard if this node hears nobody.
2. A node with the name and the endpoint of a dead one takes its place in the list. The dead one's claims stay.
3. A forgotten member is not listed, unless it is alive.
4. Nor is a retired one: its host is long dead, and nothing but a drain is left of it.
"""

from collections.abc import Collection, Container, Iterable, Mapping
from dataclasses import dataclass, field, replace

from pyminuteman.addresses import Endpoint, NodeId
from pyminuteman.membership import Member, MemberStatus, Record


@dataclass(frozen=True, slots=True)
class Roster:
    """The other members. Each is in one of the first three attributes.

    Attributes:
        unlisted: Those that are replaced or retired, or that a starting node may yet hear. Commands still find them.
        successors: For each member that is replaced, the node in its place.
    """

    listed: dict[NodeId, Member] = field(default_factory=dict)
    unlisted: dict[NodeId, Member] = field(default_factory=dict)
    forgotten: dict[NodeId, Member] = field(default_factory=dict)
    successors: dict[NodeId, NodeId] = field(default_factory=dict)


def roster_of(
    me: Record,
    members: Mapping[NodeId, Member],
    *,
    remembered: Mapping[NodeId, Member],
    forgotten: Container[NodeId],
    is_starting: bool,
    retired: Container[NodeId] = (),
) -> Roster:
    """Sort the members that the protocol knows, and those that this node remembers."""
    hears_others = any(member.status is MemberStatus.ALIVE for member in members.values())
    status = MemberStatus.DOWN if hears_others else MemberStatus.UNHEARD
    known = {node: members.get(node) or replace(member, status=status) for node, member in remembered.items()} | dict(members)
    names_of_absent = {member.record.name for member in known.values() if member.status is not MemberStatus.ALIVE}
    if not names_of_absent:
        return Roster(listed=known)  # as nearly always, which saves the search
    roster = Roster(successors=_successors(me, (member for member in known.values() if member.record.name in names_of_absent)))
    for node, member in known.items():
        if member.status is MemberStatus.ALIVE:
            roster.listed[node] = member
        elif node in forgotten:
            roster.forgotten[node] = member
        elif not member.record.name:
            continue  # members stored by 0.3.0 have no name, so nobody can tell whether it is replaced
        elif node in roster.successors or node in retired or (is_starting and node not in members):
            roster.unlisted[node] = member
        else:
            roster.listed[node] = member
    return roster


def displaced(me: Record, members: Collection[Member]) -> frozenset[NodeId]:
    """The absent members at whose endpoints a node of another name has been heard since."""
    endpoints = {member.record.endpoint for member in members} - {me.endpoint}
    if len(endpoints) == len(members):
        return frozenset()  # as nearly always, which saves the search
    names = {me.endpoint: me.name}
    found = set()
    for member in sorted(members, key=lambda member: (member.status is not MemberStatus.ALIVE, -member.since)):
        record = member.record
        name = names.setdefault(record.endpoint, record.name)
        if name != record.name and member.status is not MemberStatus.ALIVE:
            found.add(record.id)
    return frozenset(found)


def _successors(me: Record, members: Iterable[Member]) -> dict[NodeId, NodeId]:
    # The port counts too: a daemon and a program on one host have the same name and address.
    holders: dict[tuple[str, Endpoint], NodeId] = {(me.name, me.endpoint): me.id}
    successors = {}
    for member in sorted(
        members, key=lambda member: (member.status is not MemberStatus.ALIVE, -member.record.epoch, -member.since)
    ):
        record = member.record
        holder = holders.setdefault((record.name, record.endpoint), record.id)
        if holder != record.id and member.status is not MemberStatus.ALIVE:
            successors[record.id] = holder
    return successors
