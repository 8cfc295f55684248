"""A node's care for the floating addresses that it holds. Pure.

1. It announces an address when it takes it, and repeats that, since announcements can be lost.
2. It asks for its own addresses once a second. An answer comes from a rival, and then it asks five times a second.
3. Of two holders, the one that was cut off yields, since the clients are with the other. Otherwise the higher MAC address yields.
   A rival that never yields, such as a stranger, wins after two seconds.
4. Only answers make it yield. A rival that cannot hear does not answer, and could not serve clients either.
5. After a conflict the winner announces again, since some clients have the loser's MAC address.
6. It also announces every ten seconds or so, unless it hears nothing. A rival may have come and gone while they were apart.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import inf
from typing import Final

from pyminuteman.controller.floating.witness import Witness

_ANNOUNCE_AFTER_SECONDS: Final = (0.0, 0.2, 1.0, 2.0)
_REFRESH_SECONDS: Final = 10.0
_ASK_SECONDS: Final = 1.0
_CONFLICT_ASK_SECONDS: Final = 0.2
_CONFLICT_MISSES: Final = 3
_ANSWERS_TO_YIELD: Final = {
    # This node was cut off, and it has the lower MAC address.
    (True, False): 2,
    (True, True): 4,
    (False, False): 6,
    (False, True): 10,
}
"""Both holders count at the same pace. The steps are two apart, so that one lost packet does not make both yield."""


@dataclass(slots=True)
class _Conflict:
    address: str
    was_cut_off: bool
    claims: int = 0
    answers: int = 0
    misses: int = 0


class Holder:
    """The addresses that this node holds on one LAN.

    Attributes:
        announcements: Those that are still to be sent: when, whether it is a repetition, and the address.
        ask_at: When to send the next question.
    """

    def __init__(self, witness: Witness) -> None:
        self.addresses: list[str] = []
        self.announcements: list[tuple[float, bool, str]] = []
        self.ask_at = inf
        self._witness = witness
        self._announced_at: dict[str, float] = {}
        self._conflict: _Conflict | None = None
        self._winner: tuple[bytes, float] | None = None
        """The rival that has just won an address, and until when it wins the others at once."""

    def take(self, address: str, now: float) -> None:
        self.addresses.append(address)
        self.announce(address, now)
        self.ask_at = min(self.ask_at, now + _ASK_SECONDS)

    def inherit(self, address: str, now: float) -> None:
        """Hold an address that the last run has left. The clients know this host already, unless a rival has taken them."""
        self.addresses.append(address)
        self._announced_at[address] = self.ask_at = now

    def release(self, address: str) -> None:
        self.addresses.remove(address)
        self._cancel_announcements(address)
        if self._conflict is not None and self._conflict.address == address:
            self._conflict = None
        if not self.addresses:
            self.ask_at = inf

    def announce(self, address: str, now: float) -> None:
        self._cancel_announcements(address)
        self._announced_at[address] = now
        self.announcements += [(now + after, after > 0, address) for after in _ANNOUNCE_AFTER_SECONDS]

    def _cancel_announcements(self, address: str) -> None:
        self.announcements = [planned for planned in self.announcements if planned[2] != address]

    def is_contested(self, address: str) -> bool:
        return self._conflict is not None and self._conflict.address == address

    def note_claim(self, address: str, now: float) -> None:
        """Another machine claims an address of ours. Find out whether it answers."""
        if self._conflict is None:
            self._conflict = _Conflict(address, self._witness.was_cut_off(now))
            self.ask_at = now
        self._conflict.claims += 1

    def note_announcement(self, address: str, now: float) -> None:
        """A rival has drawn the clients to itself, so they must be told again if this node stays the holder."""
        self.note_claim(address, now)
        assert self._conflict is not None  # there is one now
        self._conflict.answers = max(self._conflict.answers, 1)

    def note_answer(self, address: str, rival: bytes, own_mac: bytes, now: float) -> bool:
        """A rival has answered for an address of ours. Return whether this node must yield it."""
        if self._winner is not None and rival == self._winner[0] and now < self._winner[1]:
            self._yield_to(rival, now)
            return True
        if self._conflict is None:
            self._conflict = _Conflict(address, self._witness.was_cut_off(now))
            self.ask_at = now + _CONFLICT_ASK_SECONDS
        conflict = self._conflict
        is_first_answer = conflict.misses > 0 or conflict.answers == 0  # a host with two devices on the LAN answers twice
        if address != conflict.address or not is_first_answer:
            return False
        conflict.was_cut_off |= self._witness.was_cut_off(now)
        conflict.answers += 1
        conflict.misses = 0
        if conflict.answers < _ANSWERS_TO_YIELD[conflict.was_cut_off, own_mac < rival]:
            return False
        self._yield_to(rival, now)
        return True

    def _yield_to(self, rival: bytes, now: float) -> None:
        self._winner = rival, now + _ASK_SECONDS
        self.ask_at = now + _CONFLICT_ASK_SECONDS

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
        self.ask_at = now + _ASK_SECONDS
        if now - self._announced_at[address] >= _REFRESH_SECONDS and not self._witness.is_deaf(now):
            self._announced_at[address] = now
            self.announcements.append((now, True, address))
        return address

    def _end_conflict(self, conflict: _Conflict, now: float) -> None:
        self._conflict = None
        if conflict.answers or conflict.claims > 1:  # a rival that hears us asks often; one that does not, once a second
            for address in self.addresses:
                self.announce(address, now)
