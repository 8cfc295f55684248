"""A node's watch over the floating addresses that it does not hold. Pure.

1. One standby asks for an address four times a second. The others hear its questions, and are silent while it has the better rank.
   So the rate of questions does not grow with the cluster, and does not depend on gossip.
2. Addresses that one machine answers for share that question. Only the first of them is asked for so often.
3. A question without an answer is repeated quickly. Six in a row mean that the address is free. Questions are counted, and not
   time, so that a stall of this process blames nobody.
4. Silence proves nothing if this node hears nobody at all: see :mod:`~pyminuteman.controller.floating.witness`.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from math import inf
from random import Random
from typing import Final

from pyminuteman.controller.floating.witness import Witness

_QUESTIONS: Final = 6
"""With 5 % of the packets lost in each direction, so many are lost in a row about once in three days."""
_ASK_SECONDS: Final = 0.25
_REPEAT_SECONDS: Final = 0.05
_PAUSE_SECONDS: Final = 0.2
"""The least time between questions for different addresses."""
_SELDOM_SECONDS: Final = 5.0
"""How often an address is asked for if it shares the question of another, or if it is free and this node cannot serve it."""
_CUT_OFF_SECONDS: Final = 0.5
_OVERDUE_SECONDS: Final = 0.08
"""How late a better standby's question may be."""
_SPREAD_SECONDS: Final = 0.08
"""It keeps the standbys from asking all at once."""
_AFTER_CHANGE_SECONDS: Final = 0.5
"""A new holder needs its share of packets for announcements."""
_WITNESS_AFTER: Final = (2, 4)
"""The numbers of the questions after which the gateway is asked, unless somebody has been heard."""


@dataclass(slots=True)
class Sighting:
    """What this node knows of an address that it does not hold.

    Attributes:
        mac: The machine that has last answered for it, or announced it.
        leader: The better standby that asks for it.
        misses: The unanswered questions that this node has sent in a row, until it draws a conclusion.
        has_heard: Whether anybody else has been heard since the first of these questions.
        is_free: Whether nobody answers, although this node's link works.
        is_cut_off: Whether nobody answers, and nobody is heard at all.
        is_settled: Whether one of these two is certain, so that a further miss need not be repeated.
        checked_at: When this node has last asked for it, or heard of its holder.
        due: When this node asks next, if no better standby does.
    """

    mac: bytes | None = None
    leader: bytes | None = None
    misses: int = 0
    has_heard: bool = False
    is_free: bool = False
    is_cut_off: bool = False
    is_settled: bool = False
    checked_at: float = -inf
    due: float = -inf

    @property
    def answerer(self) -> bytes | None:
        """The machine that still answers."""
        if self.is_free or self.is_cut_off:
            return None
        return self.mac


class Standby:
    """The watch over some addresses of one LAN.

    Attributes:
        sightings: By address.
        crowd: How many nodes may be on this LAN.
    """

    def __init__(self, addresses: Iterable[str], witness: Witness, rng: Random) -> None:
        self.sightings = {address: Sighting() for address in addresses}
        self.crowd = 1
        self._witness = witness
        self._rng = rng
        self._asked_at = -inf

    def watch(self, address: str, mac: bytes | None, *, after: float) -> None:
        """Begin to watch an address that this node has held, and leave it to others for a while."""
        self.sightings[address] = Sighting(mac, checked_at=after, due=after)

    def ask_again(self, address: str) -> None:
        """Confirm from the beginning that an address is free, since the last questions may be old."""
        sighting = self.sightings[address]
        sighting.is_settled = False
        sighting.due = -inf

    # What is heard

    def note_holder(self, address: str, mac: bytes, now: float) -> None:
        """A machine says that it has an address."""
        before = self.sightings[address]
        sighting = self.sightings[address] = Sighting(mac, before.leader, checked_at=now, due=before.due)
        if before.mac is not None and mac != before.answerer:
            sighting.due = now + _AFTER_CHANGE_SECONDS + self._spread()
        elif before.misses or before.is_settled:
            sighting.due = now + self._period(address)

    def note_better_standby(self, address: str, mac: bytes, now: float) -> None:
        """A standby with a better rank has asked for an address. It will take the address, or give up its rank."""
        sighting = self.sightings[address]
        sighting.leader = mac
        sighting.misses = 0
        sighting.has_heard = False
        sighting.due = now + self._period(address) + _OVERDUE_SECONDS + self._spread()

    def note_cut_off_standby(self, address: str, mac: bytes, now: float) -> None:
        """A standby believes that it is cut off. If this node has left the questions to it, both have lost the gateway."""
        sighting = self.sightings[address]
        if mac == sighting.leader and not sighting.misses:
            sighting.leader = None
            sighting.has_heard = True
            sighting.due = now + self._spread()

    def note_traffic(self, sender: bytes, now: float) -> None:
        """Somebody is heard, so the link works now. It may only just have returned, so some more questions follow."""
        for sighting in self.sightings.values():
            if sighting.has_heard or sender == sighting.mac:
                continue
            if sighting.is_cut_off and sighting.is_settled:
                sighting.is_settled = False
                sighting.has_heard = True
                sighting.due = now
            elif sighting.misses:
                sighting.has_heard = True
                sighting.misses = min(sighting.misses, _WITNESS_AFTER[0])

    # What to do

    def next_address(self) -> tuple[float, str] | None:
        """When to do something next, and for which address. One that is being confirmed goes first."""
        for address, sighting in self.sightings.items():
            if sighting.misses:
                return sighting.due, address
        if not self.sightings:
            return None
        when, address = min((self._due(sighting), address) for address, sighting in self.sightings.items())
        return max(self._asked_at + _PAUSE_SECONDS, when), address

    def _due(self, sighting: Sighting) -> float:
        # Only the one that asks gets the answers. So each standby looks for itself now and then, at two questions a second in all.
        look_seconds = max(2.0, self.crowd / 2) * len(self.sightings)
        return min(sighting.due, sighting.checked_at + look_seconds)

    def has_asked_enough(self, address: str) -> bool:
        return self.sightings[address].misses >= _QUESTIONS

    def conclude(self, address: str, now: float) -> None:
        """Note what it means that all questions are unanswered."""
        sighting = self.sightings[address]
        has_link = sighting.has_heard or not self._witness.is_needed
        sighting.is_free = has_link and self._witness.has_carrier
        sighting.is_cut_off = not sighting.is_free
        sighting.is_settled = True
        sighting.misses = 0
        sighting.has_heard = False
        if sighting.is_cut_off:
            sighting.due = self._asked_at = -inf  # its next question tells the others, in case they do hear it
            return
        sighting.due = now + self._period(address)
        for other in self._sharing(address):
            if not self.sightings[other].is_free:  # its holder has probably gone, so one question is enough
                self.sightings[other] = Sighting(sighting.mac, misses=_QUESTIONS - 1, has_heard=True, due=now)

    def note_question(self, address: str, now: float) -> bool:
        """This node asks for an address. Return whether it should ask the gateway too."""
        sighting, witness = self.sightings[address], self._witness
        self._asked_at = sighting.checked_at = now
        if sighting.is_cut_off and witness.has_carrier and not witness.is_needed:
            sighting.is_settled = False  # the carrier is back, and there is nobody else to ask
        if sighting.is_settled:
            sighting.due = now + self._period(address)
            return sighting.is_cut_off
        sighting.misses += 1
        sighting.due = now + _REPEAT_SECONDS
        if sighting.misses in _WITNESS_AFTER:
            return not sighting.has_heard
        # To learn in time whether the gateway works.
        return sighting.misses == 1 and now - witness.asked_at > (1.0 if witness.is_silent else _SELDOM_SECONDS)

    def _sharing(self, address: str) -> list[str]:
        """The addresses that the same machine has last answered for, including this one."""
        mac = self.sightings[address].mac
        if mac is None:
            return [address]
        return [other for other, sighting in self.sightings.items() if sighting.mac == mac]

    def _period(self, address: str) -> float:
        sighting = self.sightings[address]
        if sighting.is_cut_off:
            return _CUT_OFF_SECONDS
        if sighting.is_free:
            return _SELDOM_SECONDS
        if address == min(other for other in self._sharing(address) if not self.sightings[other].is_free):
            return _ASK_SECONDS
        return max(_SELDOM_SECONDS, len(self.sightings))

    def _spread(self) -> float:
        return self._rng.uniform(0, _SPREAD_SECONDS)
