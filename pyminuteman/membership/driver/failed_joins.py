"""Notices that others cannot reach the endpoint that this node announces. Pure.

A joiner's request goes to the address of its contact, but all that follows goes to the endpoint that the contact announces. If
that is wrong, the joiner asks again and again, and never becomes a member.
"""

from collections.abc import Callable
from math import inf
from typing import Final

from pyminuteman.addresses import NodeId

_TRIES: Final = 3
_PATIENCE_SECONDS: Final = 5.0
"""Even on a busy host, a joiner's record has arrived by then."""
_PAUSE_SECONDS: Final = 600.0
_JOINERS_MAX: Final = 64


class FailedJoins:
    """The joiners that have not become members."""

    def __init__(self, is_alive: Callable[[NodeId], bool]) -> None:
        self._is_alive = is_alive
        self._tries: dict[NodeId, tuple[float, int]] = {}
        self._quiet_until = -inf

    def note_member(self, node: NodeId) -> None:
        self._tries.pop(node, None)

    def is_in_vain(self, joiner: NodeId, now: float) -> bool:
        """Note a request to join. Return whether it is time to say that its sender keeps failing."""
        if self._is_alive(joiner):
            return False
        first_at, tries = self._tries.get(joiner, (now, 0))
        self._tries[joiner] = first_at, tries + 1
        if len(self._tries) > _JOINERS_MAX:
            del self._tries[next(iter(self._tries))]
        if tries + 1 < _TRIES or now < max(first_at + _PATIENCE_SECONDS, self._quiet_until):
            return False
        self._quiet_until = now + _PAUSE_SECONDS
        return True
