"""A node's care for the floating addresses that it holds. Pure.

1. It announces an address when it takes it, and repeats that, since announcements can be lost.
2. It asks for its own addresses once a second. An answer comes from a contender, and then it asks four times a second.
3. Of two holders, the one that was cut off yields, since the clients are with the other. Otherwise the higher MAC address
   yields. A contender that never yields, such as a stranger, wins after two seconds.
4. Only answers make it yield. A contender that cannot hear does not answer, and could not serve clients either.
5. After a conflict the winner announces again, since some clients have the loser's MAC address.
6. It also announces every ten seconds or so, unless it hears nothing. A contender may have come and gone while they were apart.
"""

from dataclasses import dataclass
from math import inf
from typing import Final

from pyminuteman.controller.own_link import OwnLink

_ANNOUNCE_AFTER_SECONDS: Final = (0.0, 0.3, 1.0, 2.0)
_REFRESH_SECONDS: Final = 10.0
_ASK_SECONDS: Final = 1.0
_CONFLICT_ASK_SECONDS: Final = 0.25
_CONFLICT_MISSES: Final = 3
_WINNER_SECONDS: Final = 1.5
_YIELD_AFTER_SECONDS: Final = {
    # This node was cut off, and it has the lower MAC address.
    (True, False): 0.1,
    (True, True): 0.6,
    (False, False): 1.1,
    (False, True): 1.85,
}
"""From the contender's first answer. The steps are two questions apart, so that one lost packet does not make both yield."""


@dataclass(slots=True)
class _Conflict:
    address: str
    was_cut_off: bool = False
    has_drawn_clients: bool = False
    answered_at: float | None = None
    misses: int = 0


class Holder:
    """The addresses that this node holds on one LAN.

    Attributes:
        announcements: Those that are still to be sent: when, whether it can wait for other packets, and the address.
        ask_at: When to send the next question.
    """

    def __init__(self, link: OwnLink) -> None:
        self.addresses: list[str] = []
        self.announcements: list[tuple[float, bool, str]] = []
        self.ask_at = inf
        self._link = link
        self._announced_at: dict[str, float] = {}
        self._conflict: _Conflict | None = None
        self._winner: bytes | None = None
        """The contender that has just won an address. For a while it wins the others at once."""
        self._winner_until = -inf

    def take(self, address: str, now: float) -> None:
        self.addresses.append(address)
        self.announce(address, now)
        self.ask_at = min(self.ask_at, now + _ASK_SECONDS)

    def inherit(self, address: str, now: float) -> None:
        """Hold an address that the last run has left. The clients know this host already, unless a contender has taken them."""
        self.addresses.append(address)
        self._announced_at[address] = self.ask_at = now

    def release(self, address: str) -> None:
        self.addresses.remove(address)
        self._cancel_announcements(address)
        if self._conflict is not None and self._conflict.address == address:
            self._conflict = None
        if not self.addresses:
            self.ask_at = inf

    def announce(self, address: str, now: float, *, is_urgent: bool = True) -> None:
        self._cancel_announcements(address)
        self._announced_at[address] = now
        self.announcements += [(now + after, after > 0 or not is_urgent, address) for after in _ANNOUNCE_AFTER_SECONDS]

    def _cancel_announcements(self, address: str) -> None:
        self.announcements = [planned for planned in self.announcements if planned[2] != address]

    def is_contested(self, address: str) -> bool:
        return self._conflict is not None and self._conflict.address == address

    def note_claim(self, address: str, now: float, *, has_announced: bool) -> None:
        """Another machine claims an address of ours. Find out whether it answers."""
        if self._conflict is None:
            self._conflict = _Conflict(address, self._link.was_cut_off(now))
            self.ask_at = now
        self._conflict.has_drawn_clients |= has_announced

    def note_answer(self, address: str, contender: bytes, own_mac: bytes, now: float) -> bool:
        """A contender has answered for an address of ours. Return whether this node must yield it."""
        has_won = contender == self._winner and now < self._winner_until
        if not has_won and not self._has_lost(address, own_mac < contender, now):
            return False
        self._winner, self._winner_until = contender, now + _WINNER_SECONDS
        self.ask_at = now + _CONFLICT_ASK_SECONDS
        return True

    def _has_lost(self, address: str, has_lower_mac: bool, now: float) -> bool:
        if self._conflict is None:
            self._conflict = _Conflict(address)
            self.ask_at = now + _CONFLICT_ASK_SECONDS
        conflict = self._conflict
        if address != conflict.address:
            return False
        if conflict.answered_at is None:
            conflict.answered_at = now
            # Repetitions would delay the questions, and the winner announces anyway.
            self.announcements = [planned for planned in self.announcements if not planned[1]]
        conflict.misses = 0
        conflict.has_drawn_clients = True
        conflict.was_cut_off |= self._link.was_cut_off(now)
        return now - conflict.answered_at >= _YIELD_AFTER_SECONDS[conflict.was_cut_off, has_lower_mac]

    def next_question(self, now: float) -> str:
        """The address to ask for now."""
        if self._conflict is not None and self._conflict.misses >= _CONFLICT_MISSES:
            self._end_conflict(self._conflict, now)
        if self._conflict is not None:
            self._conflict.misses += 1
            self.ask_at = now + _CONFLICT_ASK_SECONDS
            return self._conflict.address
        address = self.addresses.pop(0)
        self.addresses.append(address)  # they take turns
        self.ask_at = now + (_CONFLICT_ASK_SECONDS if now < self._winner_until else _ASK_SECONDS)
        if now - self._announced_at[address] >= _REFRESH_SECONDS and not self._link.is_deaf(now):
            self._announced_at[address] = now
            self.announcements.append((now, True, address))
        return address

    def _end_conflict(self, conflict: _Conflict, now: float) -> None:
        self._conflict = None
        if conflict.has_drawn_clients:
            for address in self.addresses:
                self.announce(address, now, is_urgent=False)
