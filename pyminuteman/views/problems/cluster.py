"""Problems of the cluster, as this node sees it: isolation, dead members, clones and clocks. Pure."""

from collections import Counter
from typing import Final

from pyminuteman._util.strings import abbreviate
from pyminuteman.controller.members.isolation import GRACE_SECONDS, RESTART_ADVICE, is_from_the_future
from pyminuteman.controller.status.snapshot import Observation
from pyminuteman.ipvs import Protocol
from pyminuteman.membership import Member, MemberStatus, Record
from pyminuteman.membership.records import is_older
from pyminuteman.views.problems.wording import LISTED_MAX, Found, forget_command, rest
from pyminuteman.vips.claims import Claim

_TROUBLED: Final = (MemberStatus.DOWN, MemberStatus.SUSPECT, MemberStatus.UNHEARD)
_AWAY: Final = (MemberStatus.DOWN, MemberStatus.UNHEARD)
_OLDEST_RELEASE: Final = (0, 11, 0)
"""The oldest release whose nodes can be members."""
_UNITS: Final = (("days", 86_400), ("hours", 3600), ("minutes", 60))


def troubled_members(observation: Observation) -> list[Member]:
    """The members that are neither alive nor have left, newest first.

    Isolation is reported once, not for each unheard member.
    """
    troubled = [
        member
        for member in observation.members.values()
        if member.status in _TROUBLED and not (observation.isolation and member.status is MemberStatus.UNHEARD)
    ]
    return sorted(troubled, key=lambda member: (-member.since, _TROUBLED.index(member.status)))


def of_this_member(observation: Observation) -> Found:
    """What keeps this node from its cluster."""
    if observation.isolation:
        yield "isolated", f"this node cannot reach any other node: {observation.isolation}{_how_to_forget(observation)}"
    if observation.unmet:
        unmet = abbreviate(sorted(map(observation.names(), observation.unmet)))
        yield "starting", f"this node has just started, and does not know its members yet: it has not heard from {unmet}"
    for clone in observation.clones[:LISTED_MAX]:
        text = (
            f"two hosts, {' and '.join(clone.endpoints)}, have the identity of {clone.name} "
            "and push each other out of the cluster. One is a copy of the other. "
            "On the copy, stop the daemon, empty node.state_directory, and give it a name of its own"
        )
        yield "clone", text
    yield from _clocks(observation)


def _how_to_forget(observation: Observation) -> str:
    """Advice for a lone survivor. Its leases pause, so only an operator can end the claims of the others."""
    unheard = {str(node) for node, member in observation.members.items() if member.status is MemberStatus.UNHEARD}
    names = sorted(map(observation.names(), unheard))
    if not names:
        return ""
    if len(names) > 1:
        return ". For each member that is gone for good, type: minuteman members forget NAME"
    return f". If {names[0]} is gone for good, type: {forget_command(names[0])}"


def _unlisted_claimants(observation: Observation) -> Found:
    """Absent nodes that are no members, and whose leases cannot end because this node hears nobody."""
    if observation.neighbours or observation.store.engine != "gossip":
        return
    if observation.moment.wall < observation.started_at + GRACE_SECONDS:
        return
    reported = {str(observation.me.id), *map(str, observation.members), *(claim.node for claim in observation.orphans)}
    names = sorted(map(observation.names(), observation.claimants() - reported))
    for name in names[:LISTED_MAX]:
        text = f"{name} is not heard, and its VIPs stay in use. If it is gone for good, type: {forget_command(name)}"
        yield "orphaned", text
    yield from rest("orphaned", len(names), "nodes are not heard, and their VIPs stay in use")


def _clocks(observation: Observation) -> Found:
    if not observation.skews:
        yield from _wrong_start(observation)
        return
    names, (node, skew) = observation.names(), max(observation.skews.items(), key=lambda pair: abs(pair[1]))
    unit, size = next((pair for pair in _UNITS if abs(skew) >= 2 * pair[1]), ("seconds", 1))
    others = sorted(names(other) for other in observation.skews.keys() - {node})
    text = (
        f"this host's clock is {abs(skew) / size:.0f} {unit} {'behind' if skew > 0 else 'ahead of'} that of {names(node)}"
        + (f", and also differs from {abbreviate(others)}" if others else "")
        + ". A new drain or weight may be overridden by an older one. "
        "On the host whose clock is wrong, type: timedatectl set-ntp true"
    )
    yield "clock", text


def _wrong_start(observation: Observation) -> Found:
    """The present members go on hearing this node, so the harm would show only at their next start."""
    if observation.isolation or not observation.members:  # the reason of an isolation has the same advice
        return
    if is_from_the_future(observation.me, observation.moment.wall):
        text = "this daemon was started with a clock that was more than a day ahead, so nodes that start from now on ignore it"
        yield "clock", f"{text}. {RESTART_ADVICE}"


def absent_nodes(observation: Observation) -> set[str]:
    """The ids of the nodes that are away."""
    away = {str(node) for node, member in observation.members.items() if member.status in _AWAY}
    return away.union(claim.node for claim in observation.orphans)


def of_absent_checks(observation: Observation) -> Found:
    """Health checks that only absent nodes can run, or that no stand-in has seen pass."""
    away = absent_nodes(observation)
    if not away:
        return
    claims = observation.judgement.accepted
    attended = {(claim.vip.key, backend.key) for claim in claims if claim.node not in away for backend in claim.vip.backends}
    hosts, names = observation.nodes_by_address(), observation.names()
    unchecked: dict[tuple[str, bool], set[str]] = {}
    for claim in claims:
        for backend in claim.vip.backends:
            pair = claim.vip.key, backend.key
            if pair in attended or observation.is_covered(pair):
                continue
            if _needs_its_claimant(claim, hosts.get(backend.agent)):
                unchecked.setdefault((names(claim.node), bool(claim.repeatable_check)), set()).add(str(claim.vip.key))
    for (name, has_stand_ins), vips in sorted(unchecked.items())[:LISTED_MAX]:
        checks = f"the health checks of {abbreviate(sorted(vips))}"
        lack = f"no node runs {checks}"
        if has_stand_ins:
            lack = f"no other node has seen {checks} pass on every backend, perhaps because of a firewall or an allow list"
        remedy = "To keep a VIP checked, define it on a second node too"
        yield "check", f"while {name} is away, {lack}. Their last results stay in effect. {remedy}"
    yield from rest("check", len(unchecked), "absent nodes have health checks that no other node runs")


def _needs_its_claimant(claim: Claim, host: Record | None) -> bool:
    """Whether a backend on this member, or with None on no member, goes unchecked without the node that lists it."""
    if host is not None and str(host.id) == claim.node:
        return False  # it is away with its node
    if claim.check_kind is not None:
        return bool(claim.check_kind)
    return host is None and claim.vip.key.protocol is Protocol.TCP  # a member runs the default check of its own backends


def _too_old(observation: Observation) -> Found:
    """Live members of a release that this one is not made to work with."""
    names = observation.names()
    alive = (member.record for member in observation.members.values() if member.status is MemberStatus.ALIVE)
    old = sorted(names(record.id) for record in alive if is_older(record, _OLDEST_RELEASE))
    if old:
        oldest = ".".join(map(str, _OLDEST_RELEASE))
        text = (
            f"the release on {abbreviate(old)} is older than {oldest}, and may ignore drains or send clients elsewhere than "
            f"this node does. Upgrade it to {oldest}, one release at a time"
        )
        yield "member", text


def of_members(observation: Observation) -> Found:
    """Members that do not answer, are too old, or share a name."""
    troubled, names = troubled_members(observation), observation.names()
    for member in troubled[:LISTED_MAX]:
        name = names(member.record.id)
        cause = "its daemon, its host or the path to it has failed"
        if member.record.id in observation.shut_down:
            cause = "its host was shut down"
        text = (
            f"{name} at {member.record.endpoint} is {member.status.value}: {cause}. "
            f"If it is gone for good, type: {forget_command(name)}"
        )
        yield "member", text
    yield from rest("member", len(troubled), "members do not answer; see 'minuteman members list'")
    yield from _unlisted_claimants(observation)
    yield from _too_old(observation)
    alive = (member.record.name for member in observation.members.values() if member.status is MemberStatus.ALIVE)
    if shared := sorted(name for name, count in Counter((observation.me.name, *alive)).items() if count > 1):
        yield (
            "name",
            f"several nodes are called {abbreviate(shared)}, so commands need their ids. Set node.name on each of them",
        )
