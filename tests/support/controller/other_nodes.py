"""Lets other nodes publish, die and lose their leases in the store of a lone controller."""

from dataclasses import replace
from itertools import count

from pyminuteman._util.pieces import at_once
from pyminuteman.addresses import NodeId
from pyminuteman.controller.claims.absences import ABSENT, ORPHAN, PREFIXES, Notice, Rank
from pyminuteman.controller.claims.entries import WRITTEN
from pyminuteman.kv.store import Changes
from pyminuteman.membership.effects import MemberStatus
from tests.support.controller.lone_controller import OTHER, Node
from tests.support.controller.member_states import record

ALIVE, DOWN, LEFT = MemberStatus.ALIVE, MemberStatus.DOWN, MemberStatus.LEFT
EPOCHS = count(2)
THIRD, THIRD_HOST = NodeId(b"\3" * 16), "10.0.0.3"
BY_HAND = {WRITTEN: b"file"}
LOWER = [replace(record(0, f"10.0.1.{number}"), id=NodeId(bytes(15) + bytes([number]))) for number in (1, 2, 3)]


def write(node: Node, owner: NodeId, entries) -> None:
    """Replace another node's entries."""
    node.replica.owners.begin(owner, next(EPOCHS), list(entries.items()))
    node.update()


def lapse(node: Node, owner: NodeId = OTHER, **changed) -> None:
    """End another node's lease."""
    node.replica.lapses.add(node.replica._last_of(owner)._replace(**changed), 0.0)
    node.replica.owners.lapse(owner)
    node.update()


def copy_of(claims, rank: Rank | None, owner: NodeId = OTHER) -> dict[str, bytes]:
    """What a node publishes of an absent one. Without a rank, it is what 0.2.0 has stored."""
    copies = {f"{ORPHAN}{owner}/{key}": value for key, value in claims.items()}
    return copies if rank is None else copies | {f"{ABSENT}{owner}": Notice(rank, 1, ("file",)).encode()}


def publish(node: Node) -> None:
    gone = dict.fromkeys(key for key in node.replica.own() if key.startswith(PREFIXES))
    node.replica.change_own(gone | node.controller.orphans.entries)
    at_once(node.controller.update(Changes(own=frozenset(gone | node.controller.orphans.entries))))
