"""The interface between a node and its failure detector. Pure."""

from dataclasses import dataclass
from typing import Protocol

from pyminuteman.addresses import NodeId
from pyminuteman.membership.messages import Heartbeat, IndirectProbe, Peer
from pyminuteman.membership.protocol.steps import DeadlineDue, HeartbeatDue, Step


@dataclass(frozen=True, slots=True)
class DetectorState:
    """Detector statistics. Times are seconds, one per neighbour; unmeasured round trips are omitted."""

    health: int
    confirmations: int
    false_alarms: int
    timeouts: tuple[float, ...]
    round_trips: tuple[float, ...]


class Detector(Protocol):
    """A failure detector for a node's neighbours. The rules are in :mod:`pyminuteman.membership.protocol.failure_detector`.

    A detector inside the node is driven by the timers it sets. One in its own thread sets none, and reports failures through
    :meth:`~pyminuteman.membership.protocol.node.MembershipNode.silent`.
    """

    def watch(self, peer: Peer, boot: bytes, interval: float, now: float) -> list[Step]:
        """Start monitoring a neighbour."""

    def unwatch(self, node: NodeId) -> None:
        """Stop monitoring a neighbour."""

    def neighbour(self, node: NodeId) -> Peer | None:
        """The monitored peer with this id."""

    def heard(self, peer: Peer, now: float) -> list[Step]:
        """Record a message from a neighbour, and its current epoch and endpoint."""

    def heartbeat(self, node: NodeId, message: Heartbeat, now: float) -> list[Step]:
        """Record a neighbour's heartbeat."""

    def heard_indirectly(self, node: NodeId, number: int, now: float) -> None:
        """Record the reply to indirect probe ``number``."""

    def asked(self, question: IndirectProbe, asker: Peer, now: float) -> list[Step]:
        """Handle another node's request to probe one of our neighbours."""

    def suspect(self, node: NodeId, now: float) -> list[Step]:
        """Start confirming a neighbour that another node reports as failed."""

    def is_doubtful(self, node: NodeId) -> bool:
        """Whether a neighbour may be dead."""

    def silence(self, now: float) -> float:
        """Seconds since any neighbour was heard; 0 without neighbours."""

    def is_unsure(self, node: NodeId) -> bool:
        """Whether the neighbour may not recognise our boot id, so that datagrams must carry our identity."""

    def introduce(self) -> None:
        """Send our identity with the next heartbeats, after an epoch change."""

    def forgive(self, seconds: float, now: float) -> None:
        """Extend all deadlines after a local stall of ``seconds``."""

    def state(self, now: float) -> DetectorState:
        """A snapshot for metrics."""

    def heartbeat_due(self, timer: HeartbeatDue, due: float, now: float, table_hash: int) -> list[Step]:
        """Send a heartbeat and schedule the next."""

    def deadline_due(self, timer: DeadlineDue, now: float) -> list[Step]:
        """Check a neighbour whose deadline has passed."""

    def fresh_deadline(self, timer: DeadlineDue, now: float) -> float | None:
        """The timer's up-to-date deadline, or None if it is stale."""
