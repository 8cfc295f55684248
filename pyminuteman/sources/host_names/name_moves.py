"""Remembers for a few seconds which addresses a host name has left. Pure.

A VIP that refuses clients rather than use an unchecked backend would be closed from each new answer until its first checks
have passed. So it keeps the previous addresses as backups, and :mod:`pyminuteman.vips.choosing.choice` uses them only during
that wait.

1. Only an answer with a new address keeps any, because only a new address waits for its check.
2. Only the addresses of the answer before it are kept. Those of two earlier answers could be two writers.
3. They are kept for a short time, however long the check takes, because the name says that they are no longer right.
4. Addresses from before a restart are not kept, because they may be days old.
"""

from collections.abc import Mapping
from math import inf
from typing import Final, NamedTuple

from pyminuteman.sources.host_names.address_cache import Answer

_KEPT_SECONDS: Final = 6.0
"""A little longer than from one lookup to the next, so that a name which changes each time causes one change and not two."""


class _Move(NamedTuple):
    left: tuple[str, ...]
    until: float


class NameMoves:
    """The recent moves of one source's names. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._addresses: dict[str, tuple[str, ...]] = {}
        self._moves: dict[str, _Move] = {}

    @property
    def again_at(self) -> float:
        """When to call :meth:`follow` again without a new answer."""
        return min((move.until for move in self._moves.values()), default=inf)

    def follow(self, answers: Mapping[str, Answer], now: float) -> dict[str, tuple[str, ...]]:
        """Take the present answers, and return the addresses to keep, by name."""
        before = self._addresses
        self._addresses = {name: answer.addresses for name, answer in answers.items() if not answer.is_pending}
        moves = {name: move for name, move in self._moves.items() if name in self._addresses and now < move.until}
        for name, addresses in self._addresses.items():
            previous = before.get(name, addresses)
            if not set(addresses).issubset(previous):
                moves[name] = _Move(tuple(address for address in previous if address not in addresses), now + _KEPT_SECONDS)
        self._moves = moves
        return {name: move.left for name, move in moves.items()}
