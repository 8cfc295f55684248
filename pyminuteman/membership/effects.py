"""Inputs, effects and notifications of the sans-I/O core.

Pure. The core takes an input and the time, and returns effects for the driver to perform. After each call the driver sleeps
until :attr:`pyminuteman.membership.protocol.node.MembershipNode.next_wake` or until a message arrives.
"""

from dataclasses import dataclass
from enum import Enum

from pyminuteman._util.verdict import Verdict
from pyminuteman.addresses import Endpoint, NodeId
from pyminuteman.membership.messages import Message, PacketId, Peer
from pyminuteman.membership.records import Record


class MemberStatus(Enum):
    """A member's status as this node sees it."""

    ALIVE = "alive"
    """Reachable over links that both ends confirm."""
    SUSPECT = "suspect"
    """Unreachable: send it no new work. Cheap to undo."""
    DOWN = "down"
    """Unreachable for longer than a freeze lasts: move its work elsewhere."""
    LEFT = "left"
    """Left the cluster on purpose."""
    UNHEARD = "unheard"
    """Unreachable while this node is isolated, so it is unknown which of the two has failed."""

    @property
    def verdict(self) -> Verdict:
        """The status as good, bad or unknown."""
        return Verdict.of(None if self is MemberStatus.UNHEARD else self is MemberStatus.ALIVE)


@dataclass(frozen=True, slots=True)
class Received:
    """An authenticated datagram, or a message over TCP.

    ``boot`` is the boot id of the sending process. ``sender`` is its claimed identity, or None: heartbeats between neighbours
    leave it out. ``size`` is the bytes on the wire.
    """

    boot: bytes
    sender: Peer | None
    messages: tuple[Message, ...]
    size: int = 0


@dataclass(frozen=True, slots=True)
class Send:
    """Send messages, in order, in as few datagrams as possible; one too large for a datagram goes over TCP.

    ``identify`` includes our identity, which established neighbours do not need.
    """

    to: Endpoint
    messages: tuple[Message, ...]
    identify: bool = True


@dataclass(frozen=True, slots=True)
class MemberUp:
    """A member has joined or become reachable again."""

    record: Record


@dataclass(frozen=True, slots=True)
class MemberSuspect:
    """The member has become unreachable."""

    record: Record


@dataclass(frozen=True, slots=True)
class MemberUnheard:
    """The member is unreachable, but this node is isolated and cannot tell whether it has failed."""

    record: Record


@dataclass(frozen=True, slots=True)
class MemberDown:
    """The member has been unreachable for longer than a freeze lasts."""

    record: Record


@dataclass(frozen=True, slots=True)
class MemberLeft:
    """The member has left on purpose."""

    record: Record


@dataclass(frozen=True, slots=True)
class MemberUpdated:
    """A member changed its tags, addresses, endpoint, name, keys or epoch.

    This is the only notification of a restart too quick to raise suspicion.
    """

    record: Record
    previous: Record


@dataclass(frozen=True, slots=True)
class Conflict:
    """Two live members share a name, or another process uses our id."""

    record: Record
    other: Record
    reason: str


@dataclass(frozen=True, slots=True)
class ViewChanged:
    """The active view changed."""

    active: tuple[Peer, ...]


@dataclass(frozen=True, slots=True)
class PartitionSuspected:
    """Many members became unreachable together, which suggests a network partition."""

    unreachable: int
    reachable: int


@dataclass(frozen=True, slots=True)
class LocalStall:
    """This process was stalled; failure deadlines were extended by the time lost."""

    seconds: float


@dataclass(frozen=True, slots=True)
class EpochTaken:
    """This node has taken a new epoch, which the driver persists.

    Another process has used our id, our address has changed, the clock was set before we had joined, or the machine was rolled
    back to a snapshot.
    """

    epoch: int


@dataclass(frozen=True, slots=True)
class Delivered:
    """A multicast packet, delivered once, or a unicast, whose ``id`` is (sender, epoch, 0)."""

    id: PacketId
    topic: str
    payload: bytes
    route: tuple[NodeId, ...] | None = None


Notification = (
    MemberUp
    | MemberSuspect
    | MemberUnheard
    | MemberDown
    | MemberLeft
    | MemberUpdated
    | Conflict
    | ViewChanged
    | PartitionSuspected
    | LocalStall
    | EpochTaken
    | Delivered
)


@dataclass(frozen=True, slots=True)
class Notify:
    """Pass a notification to subscribers."""

    notification: Notification


Effect = Send | Notify
