"""Steps: the internal events that the core's components return to the node.

Pure. Unlike :mod:`pyminuteman.membership.effects`, these never leave the core. Timers are never cancelled: each carries a
serial, number or time that shows whether it is stale, and a stale timer does nothing.
"""

from dataclasses import dataclass

from pyminuteman.addresses import NodeId
from pyminuteman.membership.effects import Effect
from pyminuteman.membership.messages import DisconnectReason, Peer


@dataclass(frozen=True, slots=True)
class HeartbeatDue:
    """Send a heartbeat; stale if the link's ``serial`` has changed."""

    node: NodeId
    serial: int


@dataclass(frozen=True, slots=True)
class DeadlineDue:
    """A neighbour's deadline; stale if the link's ``serial`` has changed."""

    node: NodeId
    serial: int


@dataclass(frozen=True, slots=True)
class RequestDue:
    """A request's timeout; stale if it was answered."""

    number: int


@dataclass(frozen=True, slots=True)
class JoinDue:
    """Try to join again, unless there are neighbours by now."""


@dataclass(frozen=True, slots=True)
class SearchDue:
    """Look for neighbours, if there is room."""


@dataclass(frozen=True, slots=True)
class ShuffleDue:
    """Exchange contacts."""


@dataclass(frozen=True, slots=True)
class HealDue:
    """Retry an unreachable member."""


@dataclass(frozen=True, slots=True)
class AskDue:
    """Ask the added contacts again."""


@dataclass(frozen=True, slots=True)
class FlushDue:
    """Send the queued gossip."""


@dataclass(frozen=True, slots=True)
class PublishDue:
    """Publish the changes of our links that were put off."""


@dataclass(frozen=True, slots=True)
class RefreshDue:
    """Recompute reachability."""


@dataclass(frozen=True, slots=True)
class OrphanDue:
    """The end of an unaccused, unreachable member's grace period; stale if ``since`` has changed."""

    node: NodeId
    since: float


@dataclass(frozen=True, slots=True)
class DownDue:
    """Mark a suspect down; stale if ``since`` has changed."""

    node: NodeId
    since: float


@dataclass(frozen=True, slots=True)
class ReturnDue:
    """Mark a returning member up; stale if ``since`` has changed."""

    node: NodeId
    since: float


@dataclass(frozen=True, slots=True)
class ForgetDue:
    """Look for members to forget."""


@dataclass(frozen=True, slots=True)
class AnnounceDue:
    """Announce multicast packets to the neighbours that are not known to have them."""

    again: bool


@dataclass(frozen=True, slots=True)
class MissingDue:
    """Ask for packets that were announced and did not come."""


type Timer = (
    HeartbeatDue
    | DeadlineDue
    | RequestDue
    | JoinDue
    | SearchDue
    | ShuffleDue
    | HealDue
    | AskDue
    | FlushDue
    | PublishDue
    | RefreshDue
    | OrphanDue
    | DownDue
    | ReturnDue
    | ForgetDue
    | AnnounceDue
    | MissingDue
)


@dataclass(frozen=True, slots=True)
class SetTimer:
    """Fire ``timer`` at ``due`` (seconds of the node's clock)."""

    timer: Timer
    due: float


@dataclass(frozen=True, slots=True)
class LinkMade:
    """A new link.

    ``interval`` is the peer's heartbeat interval in seconds; a peer that has just ``joined`` needs all records.
    """

    peer: Peer
    boot: bytes
    interval: float
    joined: bool = False


@dataclass(frozen=True, slots=True)
class LinkLost:
    """A link was ended by either side. With ``accuse``, we report the peer as failed."""

    peer: Peer
    reason: DisconnectReason
    accuse: bool = False


@dataclass(frozen=True, slots=True)
class LinkSilent:
    """The failure detector's verdict on a neighbour: dead (``FAILED``), or alive on other paths only (``PATH``)."""

    node: NodeId
    reason: DisconnectReason


@dataclass(frozen=True, slots=True)
class Accused:
    """Another member reports ``node`` as failed. If it is our neighbour, confirm that now."""

    node: NodeId


@dataclass(frozen=True, slots=True)
class UnaccusedLoss:
    """A node became unreachable without being accused: the overlay may have split."""

    node: NodeId


@dataclass(frozen=True, slots=True)
class ContactGone:
    """A node has left or was forgotten, and must be removed from the passive view."""

    node: NodeId


@dataclass(frozen=True, slots=True)
class EpochChanged:
    """This node has taken a new epoch."""

    me: Peer


type Step = Effect | SetTimer | LinkMade | LinkLost | LinkSilent | Accused | UnaccusedLoss | ContactGone | EpochChanged
