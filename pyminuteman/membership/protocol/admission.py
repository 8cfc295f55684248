"""Admission of senders: which process may use which node id. Pure."""

from collections import Counter, OrderedDict
from typing import Final

from pyminuteman.addresses import NodeId
from pyminuteman.membership.config import MembershipConfig
from pyminuteman.membership.messages import Peer
from pyminuteman.membership.protocol.census import Census
from pyminuteman.membership.protocol.detector import Detector
from pyminuteman.membership.protocol.hyparview import HyParView
from pyminuteman.membership.protocol.steps import Step

_FORMER_MAX: Final = 64


class Admission:
    """Current and recent neighbours by boot id, the random value that identifies a process in its datagrams.

    The boot id is all that shows who sent a datagram without an identity.
    """

    def __init__(
        self,
        views: HyParView,
        census: Census,
        detector: Detector,
        *,
        config: MembershipConfig,
        counters: Counter[str],
    ) -> None:
        self._views = views
        self._census = census
        self._detector = detector
        self._config = config
        self._counters = counters
        self._neighbours: dict[bytes, NodeId] = {}
        self._former: OrderedDict[bytes, Peer] = OrderedDict()

    def neighbour(self, boot: bytes) -> NodeId | None:
        return self._neighbours.get(boot)

    def former(self, boot: bytes) -> Peer | None:
        return self._former.get(boot)

    def linked(self, peer: Peer, boot: bytes) -> None:
        self._neighbours[boot] = peer.id
        self._former.pop(boot, None)

    def unlinked(self, peer: Peer) -> None:
        for boot in [boot for boot, linked in self._neighbours.items() if linked == peer.id]:
            del self._neighbours[boot]
            self._former[boot] = peer
            if len(self._former) > _FORMER_MAX:
                self._former.popitem(last=False)

    def admit(self, sender: Peer, boot: bytes, now: float) -> tuple[bool, list[Step]]:
        """Check that the sender may use this identity, and update its link if so."""
        if sender.id == self._census.me.id:
            self._counters["datagrams_under_our_id"] += 1
            return False, []
        if sender.epoch > now + self._census.wall_offset + self._config.clock_skew_max_seconds:
            self._counters["datagrams_epoch_ahead"] += 1
            return False, []
        record = self._census.table.record(sender.id)
        if record is not None and sender.epoch < record.epoch:
            self._counters["datagrams_old_epoch"] += 1
            return False, self._census.correct(sender)
        steps: list[Step] = []
        link = self._views.active.get(sender.id)
        if link is not None:
            if link.boot == boot:
                if sender.epoch > link.peer.epoch:
                    self._views.active.add(link._replace(peer=sender))  # same process, new epoch
                steps += self._detector.heard(sender, now)
            elif sender.epoch == link.peer.epoch:
                # An epoch belongs to one process, so this is a copied state directory or a forgery.
                self._counters["datagrams_impersonating"] += 1
                return False, []
            else:
                steps += self._views.supersede(sender.id, now)
        return True, [*steps, *self._census.heard_of(sender.id, now)]
