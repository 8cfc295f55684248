"""A node's watch over the floating addresses that it does not hold. Pure.

1. One standby asks for an address four times a second. The others hear its questions, and are silent while it has the better rank.
   So the rate of questions does not grow with the cluster, and does not depend on gossip.
2. Addresses that one machine answers for share that question. Only the first of them is asked for so often.
3. A question without an answer is repeated quickly. Six in a row mean that the address is free. Questions are counted, and not
   time, so that a stall of this process blames nobody.
4. Silence proves nothing unless this node's own link works: see :mod:`~pyminuteman.controller.floating.witness`. An answer from
   anybody proves that. Other traffic counts only once the holder has long been silent, since this node may be unable to send.
5. When a machine announces an address that it has just taken, the standbys are silent for a second. It needs its share of packets,
   and is left to take the former holder's other addresses too.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from math import inf
from random import Random
from typing import Final
from zlib import crc32

from pyminuteman.controller.floating.witness import Witness
from pyminuteman.host.floating.packets import Kind, Packet

_QUESTIONS: Final = 6
"""With 5 % of the packets lost in each direction, so many are lost in a row about once in three days."""
_ASK_SECONDS: Final = 0.25
_REPEAT_SECONDS: Final = 0.05
_PAUSE_SECONDS: Final = 0.2
"""The least time between questions for different addresses."""
_SELDOM_SECONDS: Final = 5.0
"""How often an address is asked for if it shares the question of another, or if it is free and this node cannot serve it."""
_CUT_OFF_SECONDS: Final = 1.0
_LISTEN_SECONDS: Final = 0.55
"""Enough to hear a better standby, even if one of its questions is lost."""
_SPREAD_SECONDS: Final = 0.15
"""It keeps the standbys from asking all at once."""
_AFTER_CHANGE_SECONDS: Final = 1.0
_HOLDER_SILENCE_SECONDS: Final = 2.5
"""A holder asks once a second, and one question may be lost."""
_WITNESS_AFTER: Final = (2, 4)
"""The numbers of the questions after which the gateway is asked, unless somebody has been heard."""


def place_of(mac: bytes) -> float:
    """A number from 0 to 1 that orders standbys of equal rank. Unlike the MAC addresses of one vendor, these are spread evenly."""
    return crc32(mac) / 2**32


@dataclass(slots=True)
class Sighting:
    """What this node knows of an address that it does not hold.

    Attributes:
        mac: The machine that has last answered for it, or announced it.
        is_led: Whether a better standby has asked for it since this node did.
        misses: The unanswered questions that this node has sent in a row, until it draws a conclusion.
        has_heard: Whether the link has been shown to work since the first of these questions.
        is_free: Whether nobody answers, although this node's link works.
        is_cut_off: Whether nobody answers, and nobody is heard at all.
        is_settled: Whether one of these two is certain, so that a further miss need not be repeated.
        heard_at: When that machine was last heard.
        checked_at: When this node has last asked for it, or heard of its holder.
        patience: A random factor for the time after which it looks for itself.
        due: When this node asks next, if no better standby does.
    """

    mac: bytes | None = None
    is_led: bool = False
    misses: int = 0
    has_heard: bool = False
    is_free: bool = False
    is_cut_off: bool = False
    is_settled: bool = False
    heard_at: float = -inf
    checked_at: float = -inf
    patience: float = 1.0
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
        place: This node's, by :func:`place_of`.
    """

    def __init__(self, addresses: Iterable[str], place: float, witness: Witness, rng: Random, now: float) -> None:
        # A holder makes itself known within a second, which saves the first look.
        self.sightings = {address: Sighting(checked_at=now + 1.0, patience=rng.random()) for address in addresses}
        self.crowd = 1
        self.place = place
        self._witness = witness
        self._rng = rng
        self._quiet_until = -inf
        self._keep_quiet(_LISTEN_SECONDS, now)

    def watch(self, address: str, mac: bytes | None, *, after: float) -> None:
        """Begin to watch an address that this node has held, and leave it to others for a while."""
        self.sightings[address] = Sighting(mac, checked_at=after, due=after)

    def ask_again(self, address: str) -> None:
        """Confirm from the beginning that an address is free, since the last questions may be old."""
        sighting = self.sightings[address]
        sighting.is_settled = False
        sighting.due = -inf

    # What is heard

    def note_holder(self, packet: Packet, now: float) -> None:
        """A machine says that it has an address."""
        address, before = packet.address, self.sightings[packet.address]
        is_new = packet.sender != before.answerer
        if packet.kind is Kind.QUESTION:
            # A holder that cannot hear goes on asking. That must not delay its replacement, or hide the new holder.
            if before.misses or (is_new and before.answerer is not None):
                return
        elif is_new:
            for other in self._sharing(address):  # they may have lost their holder
                self.sightings[other].due = min(self.sightings[other].due, now)
            if packet.kind is Kind.ANNOUNCEMENT:
                self._keep_quiet(_AFTER_CHANGE_SECONDS, now)
        sighting = self.sightings[address] = Sighting(packet.sender, before.is_led, heard_at=now, due=before.due)
        self._note_check(sighting, now)
        if before.is_led:
            sighting.due = min(sighting.due, self._overdue_at(address, now))
        if before.misses or before.is_settled:
            sighting.due = now + self._period(address) + self.place * _SPREAD_SECONDS * before.is_settled

    def note_better_standby(self, address: str, now: float) -> None:
        """A standby with a better rank has asked for an address. It will take the address, or give up its rank."""
        sighting = self.sightings[address]
        if not sighting.is_led:  # it is probably about to ask for the other addresses too
            self._keep_quiet(_LISTEN_SECONDS, now)
        sighting.is_led = True
        sighting.misses = 0
        sighting.has_heard = False
        sighting.due = self._overdue_at(address, now)

    def note_traffic(self, packet: Packet, now: float) -> None:
        """Somebody is heard. If that shows that the link works, it may only just have returned, so some more questions follow."""
        for sighting in self.sightings.values():
            if packet.sender == sighting.mac:
                sighting.heard_at = now
            if sighting.has_heard:
                continue
            if packet.kind is not Kind.ANSWER and now - sighting.heard_at < _HOLDER_SILENCE_SECONDS:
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
        return max(self._quiet_until, when), address

    def _due(self, sighting: Sighting) -> float:
        # Only the one that asks gets the answers. So each standby looks for itself now and then, at two questions a second at most in all.
        look_seconds = max(2.0, self.crowd / 2) * len(self.sightings)
        return min(sighting.due, sighting.checked_at + sighting.patience * look_seconds)

    def has_asked_enough(self, address: str) -> bool:
        return self.sightings[address].misses >= _QUESTIONS

    def conclude(self, address: str, now: float) -> None:
        """Note what it means that all questions are unanswered."""
        sighting = self.sightings[address]
        has_link = sighting.has_heard or not self._witness.is_needed
        sighting.is_free = has_link and self._witness.has_carrier
        sighting.is_cut_off = not sighting.is_free
        if not sighting.has_heard:
            self._witness.note_doubt(now)
        sighting.is_settled = True
        sighting.misses = 0
        sighting.has_heard = False
        sighting.due = now + self._period(address)
        if sighting.is_cut_off:
            return
        for other in self._sharing(address):
            if not self.sightings[other].is_free:  # its holder has probably gone, so one question is enough
                self.sightings[other] = Sighting(sighting.mac, misses=_QUESTIONS - 1, has_heard=True, due=now)

    def note_question(self, address: str, now: float) -> bool:
        """This node asks for an address. Return whether it should ask the gateway too."""
        sighting, witness = self.sightings[address], self._witness
        self._quiet_until = max(self._quiet_until, now + _PAUSE_SECONDS)
        self._note_check(sighting, now)
        sighting.is_led = False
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
        return sighting.misses == 1 and now - witness.asked_at > (1.0 if witness.is_awaited else _SELDOM_SECONDS)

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
            return _SELDOM_SECONDS if sighting.is_settled else _ASK_SECONDS
        if address == min(other for other in self._sharing(address) if not self.sightings[other].is_free):
            return _ASK_SECONDS
        return max(_SELDOM_SECONDS, len(self.sightings))

    def _overdue_at(self, address: str, now: float) -> float:
        """When a better standby has missed two turns. After one, every lost packet in a large cluster would cost a question."""
        return now + 2 * self._period(address) + _REPEAT_SECONDS + self.place * _SPREAD_SECONDS

    def _keep_quiet(self, seconds: float, now: float) -> None:
        # Of equal standbys, the best speaks first, so that the others need not.
        self._quiet_until = max(self._quiet_until, now + seconds + self.place * _SPREAD_SECONDS)

    def _note_check(self, sighting: Sighting, now: float) -> None:
        sighting.checked_at = now
        sighting.patience = self._rng.uniform(1, 2)
