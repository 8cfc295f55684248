"""Recognises two hosts that run with one identity, as after a machine was cloned with its state directory. Pure.

The two take the identity from each other every five seconds. Each of them sees a conflict every time, and the other members see
one member whose address alternates. A single conflict or move is normal: a state directory was restored, or a host has moved.
"""

from collections import deque
from typing import Final, NamedTuple

from pyminuteman.addresses import NodeId
from pyminuteman.membership.effects import Conflict, MemberUpdated, Notification

_WINDOW_SECONDS: Final = 30.0
_CONFLICTS: Final = 2
_MOVES: Final = 3


class Clone(NamedTuple):
    """A node's name, and the two endpoints that claim its id."""

    name: str
    endpoints: tuple[str, str]


class Clones:
    """The recent signs of clones."""

    def __init__(self) -> None:
        self._signs: dict[NodeId, tuple[deque[float], Clone]] = {}

    def note(self, notification: Notification, now: float) -> None:
        match notification:
            case Conflict(one, other) if one.id == other.id:
                needed = _CONFLICTS
            case MemberUpdated(one, other) if one.endpoint != other.endpoint:
                needed = _MOVES
            case _:
                return
        self._signs = {node: sign for node, sign in self._signs.items() if now - sign[0][-1] < _WINDOW_SECONDS}
        times = self._signs[one.id][0] if one.id in self._signs else deque(maxlen=needed)
        times.append(now)
        first, second = sorted((str(one.endpoint), str(other.endpoint)))
        self._signs[one.id] = times, Clone(one.name, (first, second))

    def current(self, now: float) -> tuple[Clone, ...]:
        signs = self._signs.values()
        return tuple(clone for times, clone in signs if len(times) == times.maxlen and now - times[-1] < _WINDOW_SECONDS)
