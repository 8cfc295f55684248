"""Detects that this node is isolated, and suggests what to check. Pure.

Peers are expected if contacts are configured or members were known; not on a cluster's first node, nor after all have left.
"""

from collections.abc import Collection, Container, Iterable, Mapping
from math import inf
from typing import Final

from pyminuteman._util.strings import abbreviate
from pyminuteman.addresses import Contact, NodeId
from pyminuteman.membership import Member, MemberStatus, Record

GRACE_SECONDS: Final = 5.0
"""Shorter isolation is not reported: joining at startup, or again after a partition, takes a second or two."""
RESTART_SECONDS: Final = 120.0
"""A member that has announced its restart, or its host's, may be silent for so long before that is taken for isolation."""
_HEARD: Final = frozenset({MemberStatus.ALIVE, MemberStatus.SUSPECT})
_MAX_NAMES: Final = 5
_DAY_SECONDS: Final = 86_400
RESTART_ADVICE: Final = (
    "If the clock is right now, restart the daemon with a new identity: "
    "stop it, remove identity.json from node.state_directory, and start it again"
)
"""A plain restart keeps the epoch, which never goes back."""
_FORMAT: Final = "refused_format_total"
_CLUES: Final = (
    (
        "datagrams_epoch_ahead_total",
        (
            "were from more than a day in the future: compare the clocks of the hosts. "
            "If they agree, another daemon was started with a wrong clock, so restart it as its own status says"
        ),
    ),
    ("refused_unknown_key_total", "were encrypted with a key that this node does not have: compare cluster.key_file"),
    ("refused_cluster_total", "belonged to another cluster: compare cluster.name"),
    ("refused_forged_total", "could not be decrypted: compare cluster.key_file and cluster.name"),
    (
        _FORMAT,
        "were not encrypted the way this node expects: is cluster.key_file set on all nodes, and do all run 0.11.0 or later?",
    ),
)


def is_from_the_future(me: Record, wall: float) -> bool:
    """Whether a node with this wall time would ignore the record."""
    return me.epoch > wall + _DAY_SECONDS


def isolation(
    me: Record,
    members: Collection[Member],
    contacts: Iterable[Contact],
    metrics: Mapping[str, float],
    *,
    started_at: float,
    now: float,
    wall: float = inf,
    restarting: Container[NodeId] = (),
    grace_seconds: float = GRACE_SECONDS,
) -> str:
    """The likely reason for this node's isolation; empty if it is not isolated, or only briefly.

    ``members`` excludes this node, and ``metrics`` are the membership's. Times are on the clock of :attr:`Member.since`,
    except for ``wall``, which is in seconds of the epoch. ``restarting`` has the nodes that have announced a restart.
    """
    if any(member.status in _HEARD for member in members):
        return ""
    if started_at > now:  # it was noted by the wall clock, which has been set back since
        started_at = -inf
    if now - max([started_at, *(member.since for member in members)]) < grace_seconds:
        return ""
    # A member that was already away when this node started may as well be behind a new firewall.
    stopped_at = (member.since for member in members if member.record.id in restarting)
    if any(max(started_at + GRACE_SECONDS, now - RESTART_SECONDS) < at for at in stopped_at):
        return ""
    left = {member.record.endpoint for member in members if member.status is MemberStatus.LEFT}
    lost = sorted(member.record.name for member in members if member.status is not MemberStatus.LEFT)
    tried = [str(contact) for contact in dict.fromkeys(contacts) if contact != me.endpoint and contact not in left]
    if not lost and not tried:
        return ""
    parts = [f"no other member answers (lost: {abbreviate(lost, _MAX_NAMES)})" if lost else "no other node answers"]
    if tried:
        parts.append(f"contacts that were tried: {abbreviate(tried, _MAX_NAMES)}")
    if stopped := sorted(member.record.name for member in members if member.record.id in restarting):
        parts.append(f"the daemon on {abbreviate(stopped, _MAX_NAMES)} was stopped, so start it if it is not running")
    clues = [f"{metrics[name]:.0f} received datagrams {text}" for name, text in _CLUES if metrics.get(name)]
    if is_from_the_future(me, wall):
        clues.append(
            "this node once ran with a clock that was more than a day ahead of today's, and the others ignore such a node. "
            + RESTART_ADVICE
        )
    silence = (
        "nothing has arrived from another cluster or with another key, so check addresses, ports and firewalls "
        f"(UDP and TCP port {me.endpoint.port} must be open here), and this host's clock. "
        f"This node announces {me.endpoint}; if the others cannot reach that, set node.advertise"
    )
    # A sound member of 0.11.0 sends a few probes in the format of its predecessor, so that clue alone rules out no firewall.
    weak_clues = 1 if metrics.get(_FORMAT) else 0
    if len(clues) == weak_clues:
        clues.append(silence)
    return "; ".join([*parts, *clues])
