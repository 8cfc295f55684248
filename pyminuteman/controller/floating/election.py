"""Decides which floating addresses of one LAN this node holds. Pure.

The LAN decides: a node takes an address only if nobody answers for it. Gossip cannot decide that, because it may
fail while the LAN works, or work on another network while the LAN fails. Every move breaks the open connections, so:

1. Nobody takes an address from a holder that answers (:mod:`~pyminuteman.controller.floating.standby`).
2. A holder lets go if it no longer serves the address, if it loses to a contender
   (:mod:`~pyminuteman.controller.floating.holder`), or if the standby that would take over is a fitter node
   (:mod:`~pyminuteman.controller.floating.fitness`).
3. No link, no address. A node without a carrier or without its own address lets go at once, and is silent until it has both.
   A network manager would take a lease for somebody else's configuration, and would not bring the host's own back.
4. A node sends few packets in any second, counting its kernel's answers to other nodes. Switches that inspect ARP shut a port
   at 15 a second by default.

The caller passes packets to :meth:`Election.receive`, and calls :meth:`Election.step` at :attr:`Election.due`. After each step
it makes the kernel's leases equal to :attr:`Election.held`, and only then sends the packets. Times are seconds of a monotonic
clock.
"""

from collections import deque
from collections.abc import Collection
from dataclasses import dataclass
from math import inf
from random import Random
from typing import Final, NamedTuple

from pyminuteman.controller.floating.holder import Holder
from pyminuteman.controller.floating.standby import WAIT_SECONDS, Standby, tie_breaker_of
from pyminuteman.controller.own_link import OwnLink
from pyminuteman.host.floating.packets import Kind, Packet

NEIGHBOURS_MAX: Final = 8
_HOLDER, _CUT_OFF, _NOT_SERVING = 0, 254, 255
"""The ranks in questions. The lowest is the best, and those of working standbys are between the first two."""
_PACKETS_MAX: Final = 12
_QUESTIONS_MAX: Final = 10
_REPETITIONS_MAX: Final = 8
"""The packets in the last second at which a takeover, routine questions and repeated announcements have to wait."""
_REPETITION_PAUSE_SECONDS: Final = 0.3
"""A burst of repetitions would leave no room for the answers to a standby that repeats its question."""
_WITNESS_SECONDS: Final = 0.9
_HANDOVER_SECONDS: Final = 1.5
"""How long a former holder leaves the address to others, before it would take it back."""


@dataclass(frozen=True, slots=True)
class Wishes:
    """What the rest of the node knows.

    Attributes:
        served: The addresses that this node may hold, because its kernel serves them. None while that is unknown, as at a
            start.
        handicap: From 0 for a node that is fit, to 100. Of the standbys, the one with the lowest takes over.
        successors: The MAC addresses of the nodes to which this one should hand its addresses over.
        reason: Why it should.
        crowd: How many nodes may be on this LAN.
        neighbours: The own addresses of some other standbys. Their answers show that the link works if the gateway is silent.
    """

    served: frozenset[str] | None = None
    handicap: int = 0
    successors: frozenset[bytes] = frozenset()
    reason: str = ""
    crowd: int = 1
    neighbours: tuple[str, ...] = ()


class Move(NamedTuple):
    """This node has taken an address or has let it go.

    ``other`` is the MAC address of the machine that had or has it, if known.
    """

    address: str
    is_taken: bool
    other: bytes | None = None
    reason: str = ""


class Election:
    """One node's part in the election, for the addresses of one family on one device.

    Args:
        mac: That of the device.
        addresses: The floating addresses.
        leased: Those of them that the device has already, from the last run.
        gateway: The address of the witness, if there is one.
        rng: For the spread of timers.
        now: The time.
        wait_seconds: For how long a holder must be silent before this node takes over.

    Attributes:
        moves: Those that the caller has not taken out yet.
        link_fault: Why the device has no link; empty if it has one.
    """

    def __init__(  # noqa: PLR0917 - the facts of one device
        self,
        mac: bytes,
        addresses: Collection[str],
        leased: Collection[str],
        gateway: str | None,
        rng: Random,
        now: float,
        wait_seconds: float = WAIT_SECONDS,
    ) -> None:
        self.moves: list[Move] = []
        self.link_fault = ""
        self.link = OwnLink(gateway, now)
        self._mac = mac
        self._rng = rng
        self._holder = Holder(self.link)
        self._standby = Standby(sorted(set(addresses) - set(leased)), tie_breaker_of(mac), self.link, rng, now)
        self._standby.wait_for(wait_seconds)
        self._farewells: list[tuple[float, str]] = []
        """When to tell patient standbys that this node has let an address go. One packet speaks for all that it had."""
        self._wishes = Wishes()
        self._sent: deque[float] = deque(maxlen=_PACKETS_MAX)
        self._announced_at = -inf
        for address in leased:
            self._holder.inherit(address, now)

    # What it knows

    @property
    def held(self) -> frozenset[str]:
        return frozenset(self._holder.addresses)

    def answerer(self, address: str) -> bytes | None:
        """The MAC address of the other machine that answers for an address, if one is known to."""
        return self._standby.answerer(address)

    def is_free(self, address: str) -> bool:
        """Whether the LAN was asked, and nobody answers."""
        return address in self._standby.sightings and self._standby.sightings[address].is_free

    @property
    def is_cut_off(self) -> bool:
        """Whether this node's link to the LAN seems to have failed."""
        return self._standby.is_cut_off or bool(self.link_fault)

    # News

    def wish(self, wishes: Wishes, now: float) -> None:
        before, self._wishes = self._wishes.served or frozenset(), wishes
        self._standby.crowd = wishes.crowd
        if wishes.served is None:
            return
        for address in sorted(self.held - wishes.served):
            self._release(address, None, "this node no longer serves it", now)
        for address in wishes.served - before:
            if self.is_free(address):
                self._standby.ask_again(address)

    def note_link(self, fault: str, now: float) -> None:
        """Take in why the device has no link; empty if it has one."""
        before, self.link_fault = self.link_fault, fault
        if before and not fault:
            self._farewells = []
            self._standby.regain_link(now)
        if fault and not before:
            held = sorted(self.held)
            for address in held:
                self._release(address, None, fault, now)
            self._standby.lose_link(held, self._mac)

    def change_mac(self, mac: bytes, now: float) -> None:
        """The device has another MAC address, which the clients must learn."""
        self._mac = mac
        self._standby.tie_breaker = tie_breaker_of(mac)
        for address in self._holder.addresses:
            self._holder.announce(address, now)

    def note_missing(self, address: str, *, has_expired: bool, now: float) -> None:
        """A lease is gone from the device. It stays in :attr:`held` if it is to be put back."""
        if has_expired:
            self._release(address, None, "its lease ended while the daemon stood still", now)
        elif self._holder.is_contested(address):
            self._release(address, None, "another program removed it, and another machine has taken it", now)

    def receive(self, packet: Packet, now: float) -> None:
        """Take in a packet of another machine."""
        if packet.rank is not None and packet.rank < _CUT_OFF:
            self._standby.note_working_node(now)
        self._standby.note_traffic(packet, now)
        if packet.kind is Kind.ANSWER and packet.address == self.link.gateway:
            self.link.note_answer(now)
            return
        self.link.note_traffic(now)
        if packet.address in self._holder.addresses:
            self._receive_as_holder(packet, now)
        elif packet.address in self._standby.sightings:
            self._receive_as_standby(packet, now)

    def _receive_as_holder(self, packet: Packet, now: float) -> None:
        address, sender = packet.address, packet.sender
        if packet.kind is Kind.ANSWER:
            if self._holder.note_answer(address, sender, self._mac, now):
                self._release(address, sender, "another machine answers for it too", now)
            return
        if packet.kind is Kind.ANNOUNCEMENT:
            self._holder.note_claim(address, now, has_announced=True)
            return
        if packet.rank is None:  # a client's question
            return
        self._sent.append(now)  # the kernel has answered
        if packet.rank == _HOLDER:
            self._holder.note_claim(address, now, has_announced=False)
        elif packet.rank < _CUT_OFF and sender in self._wishes.successors:
            # Its question proves that the successor runs and reaches the LAN, however old the gossip about it is.
            for held in sorted(self.held):
                self._release(held, None, self._wishes.reason, now)

    def _receive_as_standby(self, packet: Packet, now: float) -> None:
        address = packet.address
        if packet.kind is Kind.ANSWER:
            self.link.note_other_answer(now)
        if packet.kind is not Kind.QUESTION or packet.rank == _HOLDER:
            self._standby.note_holder(packet, now)
        if packet.rank == _NOT_SERVING:
            self._standby.note_farewell(packet)
        # The watch cannot be left to a client, or to a standby that may be deaf.
        if packet.rank is None or packet.rank == _CUT_OFF:
            return
        rank = self._rank(address)
        if packet.rank > rank:  # if this node waited for it, it would take the address
            return
        self._standby.note_other_question(now)
        if packet.rank != _HOLDER and (packet.rank, tie_breaker_of(packet.sender)) < (rank, self._standby.tie_breaker):
            self._standby.note_better_standby(packet, now)

    def _rank(self, address: str) -> int:
        if address not in (self._wishes.served or ()):
            return _NOT_SERVING
        if self.is_cut_off:
            return _CUT_OFF
        # Among equals, a node that holds other addresses comes first. With one holder, one question covers them all.
        comes_first = bool(self._holder.addresses) or self._standby.was_holder
        return 1 + 2 * self._wishes.handicap + (not comes_first)

    def _release(self, address: str, winner: bytes | None, reason: str, now: float) -> None:
        self._holder.release(address)
        self._standby.watch(address, winner, after=now + _HANDOVER_SECONDS)
        self.moves.append(Move(address, is_taken=False, other=winner, reason=reason))
        if self._standby.waits and winner is None:
            self._farewells = [(now, address), (now + _REPETITION_PAUSE_SECONDS, address)]  # one may be lost

    # Steps

    @property
    def due(self) -> float:
        """When :meth:`step` has something to do."""
        times = [when for when, _ in self._farewells]
        if self.link_fault:
            return min(times, default=inf)
        times.append(max(self._holder.ask_at, self._room_at(_QUESTIONS_MAX)))
        times += [self._announcement_at(planned) for planned in self._holder.announcements]
        if (turn := self._standby.next_address()) is not None:
            times.append(self._watch_at(*turn))
        return min(times)

    def step(self, now: float) -> list[Packet]:
        """Do what is due, and return the packets to send. Pass in all packets that have arrived first."""
        packets: list[Packet] = []
        if self._farewells and self._farewells[0][0] <= now:
            self._send(Packet(Kind.QUESTION, self._farewells.pop(0)[1], self._mac, _NOT_SERVING), packets, now)
        if self.link_fault:  # a question to the gateway would name an own address that may be another machine's by now
            return packets
        turn = self._standby.next_address()
        if turn is not None and self._watch_at(*turn) <= now:
            self._watch(turn[1], packets, now)
        for planned in sorted(self._holder.announcements):
            if self._announcement_at(planned) <= now:
                self._holder.announcements.remove(planned)
                self._announced_at = now
                self._send(Packet(Kind.ANNOUNCEMENT, planned[2], self._mac), packets, now)
        if max(self._holder.ask_at, self._room_at(_QUESTIONS_MAX)) <= now:
            self._send(Packet(Kind.QUESTION, self._holder.next_question(now), self._mac, _HOLDER), packets, now)
            if now - self.link.asked_at > _WITNESS_SECONDS:
                self._ask_witness(packets, now)
        return packets

    def _watch_at(self, when: float, address: str) -> float:
        if self._standby.has_asked_enough(address):
            return when
        is_urgent = self._standby.sightings[address].misses > 0
        return max(when, self._room_at(_PACKETS_MAX if is_urgent else _QUESTIONS_MAX))

    def _watch(self, address: str, packets: list[Packet], now: float) -> None:
        if self._standby.is_cut_off:
            if self._standby.note_cut_off_turn(address, now):
                self._send(Packet(Kind.QUESTION, address, self._mac, self._rank(address)), packets, now)
            self._ask_witness(packets, now)
            self._ask_neighbour(packets, now)
            return
        if not self._standby.has_asked_enough(address):
            needs_witness = self._standby.note_question(address, now)
            self._send(Packet(Kind.QUESTION, address, self._mac, self._rank(address)), packets, now)
            if needs_witness:
                self._ask_witness(packets, now)
            if self._standby.needs_neighbour(address):
                self._ask_neighbour(packets, now)
            return
        is_free = self._standby.conclude(address, now)
        if is_free and address in (self._wishes.served or ()):
            last = self._standby.sightings.pop(address)
            self._holder.take(address, now)
            self.moves.append(Move(address, is_taken=True, other=None if last.was_ours else last.mac))

    def _ask_witness(self, packets: list[Packet], now: float) -> None:
        if self.link.gateway is not None:
            self.link.note_question(now)
            self._send(Packet(Kind.QUESTION, self.link.gateway, self._mac), packets, now)

    def _ask_neighbour(self, packets: list[Packet], now: float) -> None:
        if self._wishes.neighbours and self.link.has_gateway and self._room_at(_PACKETS_MAX) <= now:
            self._send(Packet(Kind.QUESTION, self._rng.choice(self._wishes.neighbours), self._mac), packets, now)

    def _send(self, packet: Packet, packets: list[Packet], now: float) -> None:
        self._sent.append(now)
        packets.append(packet)

    def _announcement_at(self, planned: tuple[float, bool, str]) -> float:
        when, is_repetition, _ = planned
        if is_repetition:
            return max(when, self._room_at(_REPETITIONS_MAX), self._announced_at + _REPETITION_PAUSE_SECONDS)
        return max(when, self._room_at(_PACKETS_MAX))

    def _room_at(self, packets_max: int) -> float:
        """From when there are fewer packets than that in the last second."""
        if len(self._sent) < packets_max:
            return -inf
        return self._sent[-packets_max] + 1.0
