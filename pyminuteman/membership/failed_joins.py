"""Notices that others cannot reach the endpoint that this node announces. Pure.

A joiner's request goes to the address of its contact, but all that follows goes to the endpoint that the contact announces. If
that is wrong, the joiner becomes the contact's neighbour again and again, and never a member.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from math import inf
from typing import Final

from pyminuteman.addresses import NodeId
from pyminuteman.membership.messages import Peer

_TRIES: Final = 3
_PATIENCE_SECONDS: Final = 5.0
"""Even on a busy host, a neighbour's record has arrived by then."""
_PAUSE_SECONDS: Final = 600.0
_JOINERS_MAX: Final = 64


class FailedJoins:
    """The neighbours that have not become members."""

    def __init__(self, is_alive: Callable[[NodeId], bool]) -> None:
        self._is_alive = is_alive
        self._tries: dict[NodeId, tuple[float, int]] = {}
        self._neighbours: set[NodeId] = set()
        self._quiet_until = -inf

    def note_member(self, node: NodeId) -> None:
        self._tries.pop(node, None)

    def note_view(self, active: Iterable[Peer], now: float) -> Peer | None:
        """Return a neighbour that keeps trying in vain, when it is time to say so."""
        peers = {peer.id: peer for peer in active}
        before, self._neighbours = self._neighbours, set(peers)
        for node, peer in peers.items():
            if node in before or self._is_alive(node):
                continue
            first_at, tries = self._tries.get(node, (now, 0))
            self._tries[node] = first_at, tries + 1
            if len(self._tries) > _JOINERS_MAX:
                del self._tries[next(iter(self._tries))]
            if tries + 1 >= _TRIES and now >= max(first_at + _PATIENCE_SECONDS, self._quiet_until):
                self._quiet_until = now + _PAUSE_SECONDS
                return peer
        return None
