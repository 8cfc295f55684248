"""A node's watch over the floating addresses that it does not hold. Pure.

1. One standby asks for an address four times a second. The others hear its questions, and are silent while it has the better
   rank. So the rate of questions does not grow with the cluster, and does not depend on gossip.
2. Addresses that one machine answers for share that question. Only the first of them is asked for so often. Once one of them
   is free, one unanswered question is enough for each of the others.
3. A question without an answer is repeated quickly. Six in a row mean that the address is free. Questions are counted, and not
   time, so that a stall of this process blames nobody. A user who wants more patience gets slow questions before these, unless
   the holder has said that it has let go.
4. Silence proves nothing unless this node's own link works: see :mod:`~pyminuteman.controller.own_link`. An answer from
   anybody proves that. Other traffic counts only once no holder or working standby is heard, since this node may be unable to
   send.
5. A first question waits for a pause after another node's, so that the holder's kernel has few to answer. It does not wait for
   a less fit standby.
6. When a machine announces an address that it has just taken, the standbys are silent for a second. It needs its share of
   packets, and is left to take the former holder's other addresses too.
7. A node that has lost an address only with its link asks first when the link returns. So after a flap, or a restart of the
   switch, it gets the address back before a standby takes it.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from math import ceil, inf
from random import Random
from typing import Final
from zlib import crc32

from pyminuteman.controller.own_link import OwnLink
from pyminuteman.host.floating.packets import Kind, Packet

_QUESTIONS: Final = 6
"""With 5 % of the packets lost in each direction, so many are lost in a row about once in three days."""
_ASK_SECONDS: Final = 0.25
_REPEAT_SECONDS: Final = 0.05
WAIT_SECONDS: Final = _QUESTIONS * _REPEAT_SECONDS
"""For how long a holder must be silent at least."""
_PAUSE_SECONDS: Final = 0.2
"""The least time between this node's questions, unless one is repeated."""
_TURN_SECONDS: Final = (0.19, 0.3)
"""The pause after another node's question. It is random, and at times the shorter one, so that every node gets its turn."""
_SELDOM_SECONDS: Final = 5.0
"""How often an address is asked for if it shares the question of another, or if it is free and this node cannot serve it."""
_CUT_OFF_SECONDS: Final = 1.0
_CUT_OFF_ASKERS: Final = 2
"""How many standbys ask for an address in that time if all are cut off, as while their switch restarts."""
_LISTEN_SECONDS: Final = 0.55
"""Enough to hear a better standby, even if one of its questions is lost."""
_SPREAD_SECONDS: Final = 0.15
"""It keeps the standbys from asking all at once."""
_AFTER_CHANGE_SECONDS: Final = 1.0
_DESERTED_SECONDS: Final = 2.5
"""A holder asks once a second, and one question may be lost."""
_WITNESS_AFTER: Final = (2, 4)
_NEIGHBOUR_AFTER: Final = 3
"""The numbers of the questions after which the gateway or another standby is asked, unless the link has been shown to work."""


def tie_breaker_of(mac: bytes) -> float:
    """A number from 0 to 1 that orders standbys of equal rank. Unlike one vendor's MAC addresses, these are spread evenly."""
    return crc32(mac) / 2**32


@dataclass(slots=True)
class Sighting:
    """What this node knows of an address that it does not hold.

    Attributes:
        mac: The machine that has last answered for it, or announced it.
        waits: The slow questions that this node has sent in a row without an answer.
        misses: The quick questions that have followed them, until it draws a conclusion.
        has_link: Whether the link has been shown to work since the first of these questions.
        is_free: Whether nobody answers, although this node's link works.
        is_settled: Whether that is certain, so that a further miss need not be repeated.
        is_given_up: Whether its holder is known to have let it go, so that nobody need wait for it.
        was_ours: Whether this node has lost it with its link, and has heard of no other holder since.
        look_from: When this node has last asked for it, or heard of its holder.
        patience: A random factor for the time after which it looks for itself.
        due: When this node asks next, if no better standby does.
    """

    mac: bytes | None = None
    waits: int = 0
    misses: int = 0
    has_link: bool = False
    is_free: bool = False
    is_settled: bool = False
    is_given_up: bool = False
    was_ours: bool = False
    look_from: float = -inf
    patience: float = 1.0
    due: float = -inf

    @property
    def is_in_doubt(self) -> bool:
        return self.waits > 0 or self.misses > 0


class Standby:
    """The watch over some addresses of one LAN.

    Attributes:
        sightings: By address.
        crowd: How many nodes may be on this LAN.
        tie_breaker: This node's, by :func:`tie_breaker_of`.
        is_cut_off: Whether nobody answers, and nothing shows that the link works.
        waits: How many slow questions come before the quick ones.
    """

    def __init__(self, addresses: Iterable[str], tie_breaker: float, link: OwnLink, rng: Random, now: float) -> None:
        # A holder makes itself known within a second, which saves the first look.
        self.sightings = {address: Sighting(look_from=now + 1.0, patience=rng.random()) for address in addresses}
        self.crowd = 1
        self.waits = 0
        self.tie_breaker = tie_breaker
        self.is_cut_off = False
        self._link = link
        self._rng = rng
        self._watched_at = self._hinted_at = self._quiet_until = -inf
        self._keep_quiet(_LISTEN_SECONDS, now)

    def wait_for(self, seconds: float) -> None:
        """Take an address only when its holder has been silent for so long."""
        self.waits = ceil(round((seconds - WAIT_SECONDS) / _ASK_SECONDS, 6))

    def answerer(self, address: str) -> bytes | None:
        """The machine that still answers for an address."""
        sighting = self.sightings.get(address)
        if sighting is None or sighting.is_free or sighting.was_ours or self.is_cut_off:
            return None
        return sighting.mac

    def watch(self, address: str, mac: bytes | None, *, after: float) -> None:
        """Begin to watch an address that this node has held, and leave it to others for a while."""
        self.sightings[address] = Sighting(mac, look_from=after, due=after)

    def lose_link(self, held: Iterable[str], mac: bytes) -> None:
        """The link has failed. ``held`` are the addresses that this node had, with its own ``mac``."""
        for address in held:
            self.sightings[address] = Sighting(mac, is_given_up=True, was_ours=True)
        for sighting in self.sightings.values():
            self._start_over(sighting)
            sighting.is_free = sighting.is_settled = False

    def regain_link(self, now: float) -> None:
        for sighting in self.sightings.values():
            sighting.due = now
        self._rejoin(_LISTEN_SECONDS, now)

    def ask_again(self, address: str) -> None:
        """Confirm from the beginning that an address is free, since the last questions may be old."""
        sighting = self.sightings[address]
        sighting.is_settled = False
        sighting.due = -inf

    # What is heard

    def note_holder(self, packet: Packet, now: float) -> None:
        """A machine says that it has an address."""
        address, before = packet.address, self.sightings[packet.address]
        known = self.answerer(address)
        if packet.kind is Kind.QUESTION:
            # A holder that cannot hear goes on asking. That must not delay its replacement, or hide the new holder.
            if before.is_in_doubt or known not in {None, packet.sender}:
                return
        elif packet.kind is Kind.ANSWER:
            for other in self._sharing(address):  # their holder has not gone, so one question is not enough
                self._start_over(self.sightings[other])
        elif packet.sender != known:
            self._keep_quiet(_AFTER_CHANGE_SECONDS, now)
            for other in self._sharing(address):  # they may have lost their holder
                self.sightings[other].due = min(self.sightings[other].due, now)
        sighting = self.sightings[address] = Sighting(packet.sender, due=before.due)
        self._postpone_look(sighting, now)
        if packet.kind is Kind.ANSWER or before.is_free:
            sighting.due = now + self._period(address)

    def note_farewell(self, packet: Packet) -> None:
        """A node says that it cannot hold an address. If it is the last known holder, nobody need wait for it."""
        if self.sightings[packet.address].mac == packet.sender:
            for address in self._sharing(packet.address):
                self.sightings[address].is_given_up = True

    def note_better_standby(self, packet: Packet, now: float) -> None:
        """A standby with a better rank has asked for an address. It will take the address, or give up its rank."""
        address, sighting = packet.address, self.sightings[packet.address]
        if sighting.mac == packet.sender:  # the holder is back, and needs time to take all of its addresses
            self._keep_quiet(_AFTER_CHANGE_SECONDS, now)
        self._start_over(sighting)
        # If it could miss only one turn, every lost packet in a large cluster would cost a question.
        sighting.due = now + 2 * self._period(address) + _REPEAT_SECONDS + self.tie_breaker * _SPREAD_SECONDS

    def note_working_node(self, now: float) -> None:
        """A holder has asked, or a standby that could take over."""
        self._watched_at = now

    def note_other_question(self, now: float) -> None:
        """Another node has asked, and the holder has answered it."""
        if not self.is_cut_off:  # only an answer of its own ends that
            self._quiet_until = max(self._quiet_until, now + self._rng.uniform(*_TURN_SECONDS))

    def note_traffic(self, packet: Packet, now: float) -> None:
        """Somebody is heard. If that shows that the link works, it may only just have returned, so more questions follow."""
        if packet.kind is not Kind.ANSWER and now - self._watched_at < _DESERTED_SECONDS:
            return
        if self.is_cut_off and packet.kind is Kind.ANSWER:
            self._rejoin(_LISTEN_SECONDS, now)
        elif self.is_cut_off:  # unlike the gateway, this sender cannot be asked again, so the questions must follow at once
            self._rejoin(0.0, now)
            self._hinted_at = now
        for sighting in self.sightings.values():
            if sighting.misses and not sighting.has_link:
                sighting.has_link = True
                sighting.misses = min(sighting.misses, _WITNESS_AFTER[0])

    # What to do

    def next_address(self) -> tuple[float, str] | None:
        """When to do something next, and for which address. One that is being confirmed goes first."""
        for address, sighting in self.sightings.items():
            if sighting.is_in_doubt:
                return sighting.due, address
        if not self.sightings:
            return None
        when, address = min((self._due(sighting), address) for address, sighting in self.sightings.items())
        if self.is_cut_off:
            return self._quiet_until, address
        return max(self._quiet_until, when), address

    def _due(self, sighting: Sighting) -> float:
        # Only the asker gets the answers. So each standby looks for itself now and then, at two questions a second in all.
        look_seconds = max(2.0, self.crowd / 2) * len(self.sightings)
        return min(sighting.due, sighting.look_from + sighting.patience * look_seconds)

    def has_asked_enough(self, address: str) -> bool:
        return self.sightings[address].misses >= _QUESTIONS

    def needs_neighbour(self, address: str) -> bool:
        """Whether to ask another standby's host now, because the gateway may have gone with the holder."""
        sighting = self.sightings[address]
        return sighting.misses == _NEIGHBOUR_AFTER and not sighting.has_link

    def conclude(self, address: str, now: float) -> bool:
        """Note what it means that all questions are unanswered. Return whether the address is free."""
        sighting, link = self.sightings[address], self._link
        if not sighting.has_link:
            link.note_doubt(now)
        self.is_cut_off = link.has_gateway and not sighting.has_link
        sighting.is_free = sighting.is_settled = not self.is_cut_off
        self._start_over(sighting)
        if self.is_cut_off:
            for watched in self.sightings.values():
                self._start_over(watched)
            self._keep_quiet(self._cut_off_seconds(), now)
            return False
        sighting.due = now + _SELDOM_SECONDS
        for other in self._sharing(address):
            if not self.sightings[other].is_free:  # its holder has probably gone, so one question is enough
                last = Sighting(sighting.mac, misses=_QUESTIONS - 1, has_link=True, was_ours=sighting.was_ours, due=now)
                self.sightings[other] = last
        return True

    def note_cut_off_turn(self, address: str, now: float) -> bool:
        """This node is cut off, and asks the gateway again. Return whether it should ask for an address too."""
        if not self._link.has_gateway:  # there is nobody to ask
            self._rejoin(_LISTEN_SECONDS, now)
            return False
        self._quiet_until = now + self._cut_off_seconds()
        self.sightings[address].due = now  # the addresses take turns
        return self._rng.random() * self.crowd < _CUT_OFF_ASKERS

    def note_question(self, address: str, now: float) -> bool:
        """This node asks for an address. Return whether it should ask the gateway too."""
        sighting = self.sightings[address]
        self._postpone_look(sighting, now)
        self._quiet_until = max(self._quiet_until, now + _PAUSE_SECONDS)
        if sighting.is_settled:
            sighting.due = now + _SELDOM_SECONDS
            return False
        if self._must_wait(sighting):
            sighting.waits += 1
            sighting.due = now + _ASK_SECONDS
            return sighting.waits == 1 and self._is_witness_due(now)
        sighting.has_link |= now - self._hinted_at < _SPREAD_SECONDS + _REPEAT_SECONDS
        sighting.misses += 1
        sighting.due = now + _REPEAT_SECONDS
        if sighting.misses in _WITNESS_AFTER:
            return not sighting.has_link
        return sighting.misses == 1 and self._is_witness_due(now)

    def _must_wait(self, sighting: Sighting) -> bool:
        if sighting.mac is None or sighting.is_free or sighting.is_given_up:
            return False  # there is nobody to wait for
        if sighting.misses:
            return False
        return sighting.waits < self.waits

    def _is_witness_due(self, now: float) -> bool:
        """Whether to ask the gateway now, to learn in time whether it works."""
        return now - self._link.asked_at > (1.0 if self._link.awaits_gateway else _SELDOM_SECONDS)

    @property
    def was_holder(self) -> bool:
        """Whether this node has lost an address with its link, and nobody is known to have taken it."""
        return any(sighting.was_ours for sighting in self.sightings.values())

    def _cut_off_seconds(self) -> float:
        return _CUT_OFF_SECONDS / 2 if self.was_holder else _CUT_OFF_SECONDS

    def _sharing(self, address: str) -> list[str]:
        """The addresses that the same machine has last answered for, including this one."""
        mac = self.sightings[address].mac
        if mac is None:
            return [address]
        return [other for other, sighting in self.sightings.items() if sighting.mac == mac]

    def _period(self, address: str) -> float:
        if any(other < address and not self.sightings[other].is_free for other in self._sharing(address)):
            return max(_SELDOM_SECONDS, len(self.sightings))
        return _ASK_SECONDS

    def _rejoin(self, seconds: float, now: float) -> None:
        self.is_cut_off = False
        self._quiet_until = now
        if not self.was_holder:
            self._keep_quiet(seconds, now)

    def _keep_quiet(self, seconds: float, now: float) -> None:
        # Of equal standbys, the best speaks first, so that the others need not.
        self._quiet_until = max(self._quiet_until, now + seconds + self.tie_breaker * _SPREAD_SECONDS)

    def _postpone_look(self, sighting: Sighting, now: float) -> None:
        sighting.look_from = now
        sighting.patience = self._rng.uniform(1, 2)

    @staticmethod
    def _start_over(sighting: Sighting) -> None:
        sighting.waits = sighting.misses = 0
        sighting.has_link = False
