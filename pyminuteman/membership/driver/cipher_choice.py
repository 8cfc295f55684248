"""Chooses between AES-SIV and AES-GCM. It exists only for nodes of 0.10.0, which open nothing but AES-GCM. Pure.

1. A node seals with SIV, unless a member of 0.10.0 is alive or suspect, or a process of 0.10.0 has just answered a challenge.
2. A challenge is a probe with a random number. No recording holds its answer, so a replay cannot make a node use GCM.
3. While it seals with SIV, a node challenges whoever may be unable to open that:

   - a process of 0.10.0 that it hears. What that process has said waits for the answer.
   - an endpoint without a live member to which it sends a request. If 0.10.0 answers, the request is sent again.

4. Challenges, and the answers to probes of 0.10.0, are sealed by :meth:`Keyring.seal_once`, which a rollback cannot harm.

The boot id tells a process of 0.10.0, and the release in the record tells a member.
"""

from __future__ import annotations

import os
from collections import OrderedDict
from collections.abc import Callable
from math import inf
from typing import Final, NamedTuple

from pyminuteman.addresses import Endpoint, NodeId
from pyminuteman.membership.effects import (
    MemberDown,
    MemberLeft,
    MemberSuspect,
    MemberUnheard,
    MemberUp,
    MemberUpdated,
    Notification,
    Received,
    Send,
)
from pyminuteman.membership.messages import Disconnect, Join, Neighbor, Peer, Probe, ProbeReply
from pyminuteman.membership.records import Record, is_older
from pyminuteman.membership.security.keyring import Ring
from pyminuteman.membership.security.sealing import opens_siv

PROOF_SECONDS: Final = 30.0
"""How long an answer counts. Even on a busy host, the process that gave it is a member by then."""
ANSWER_SECONDS: Final = 5.0
"""How long a challenge stays open. Its request has been repeated by then, with another challenge."""
_CHALLENGES_MAX: Final = 256
_FIRST_RELEASE_WITH_SIV: Final = (0, 11)
_REQUESTS: Final = frozenset((Join, Neighbor, Probe, Disconnect))
"""The messages that go to a process which may not have spoken to us yet, or not for a long time."""
_NUMBER_MIN: Final = 1 << 62
"""Far above the numbers of all other probes. The pulse leaves the answer to such a probe to the loop."""


class Challenge(NamedTuple):
    """A probe for :meth:`Keyring.seal_once`. Its sender is made up, because a neighbour knows our id under one boot id only."""

    to: Endpoint
    sender: Peer
    probe: Probe


def is_challenge(received: Received) -> bool:
    """Whether this is a challenge, which its number tells from an ordinary probe."""
    match received.messages:
        case (Probe(number),):
            return number >= _NUMBER_MIN
        case _:
            return False


class CipherChoice:
    """The rules above, for one ring. Without keys there is nothing to choose, and nobody is challenged."""

    def __init__(self, ring: Ring, entropy: Callable[[int], bytes] = os.urandom) -> None:
        self._ring = ring
        self._entropy = entropy
        self._alive: dict[Endpoint, NodeId] = {}
        self._members: set[NodeId] = set()  # alive or suspect
        self._older: set[NodeId] = set()  # those of them that run 0.10.0
        self._proven_until = -inf
        self._open: OrderedDict[int, tuple[float, Send | Received]] = OrderedDict()
        self.uses_gcm = False
        self.has_used_gcm = False
        """Whether the ring has sealed with GCM under its present boot id."""

    def follow(self, now: float) -> None:
        """Apply rule 1, and close the challenges that nobody has answered."""
        while self._open:
            asked_at, _ = next(iter(self._open.values()))
            if now < asked_at + ANSWER_SECONDS:
                break
            self._open.popitem(last=False)
        needs_gcm = bool(self._older) or now < self._proven_until
        if self._ring.key_ids and needs_gcm != self.uses_gcm:
            self.uses_gcm = needs_gcm
            self.has_used_gcm |= needs_gcm
            self._ring.use_gcm(is_used=needs_gcm)

    def note_member(self, notification: Notification, now: float) -> None:
        match notification:
            case MemberUp(record):
                self._alive[record.endpoint] = record.id
                self._count(record)
            case MemberUpdated(record, previous) if record.id in self._members:
                if self._drop_endpoint(previous):
                    self._alive[record.endpoint] = record.id
                self._count(record)
            case MemberSuspect(record):
                self._drop_endpoint(record)
            case MemberUnheard(record) | MemberDown(record) | MemberLeft(record):
                self._drop_endpoint(record)
                self._members.discard(record.id)
                self._older.discard(record.id)
            case _:
                return
        self.follow(now)

    def note_proof(self, boot: bytes, now: float) -> None:
        """Note a process that has shown that it runs now: it has answered a challenge, or completed a stream's handshake."""
        if not opens_siv(boot):
            self._proven_until = now + PROOF_SECONDS
            self.follow(now)

    def note_new_boot(self) -> None:
        self.has_used_gcm = self.uses_gcm

    def is_understood_by(self, boot: bytes) -> bool:
        """Whether a process opens what the ring seals at present."""
        return self._is_understood_by_all() or opens_siv(boot)

    def may_be_lost(self, send: Send) -> bool:
        """Whether this is a request whose receiver may run 0.10.0, and would then not open it."""
        if self._is_understood_by_all() or send.to in self._alive:
            return False
        return not _REQUESTS.isdisjoint(map(type, send.messages))

    def challenge(self, to: Endpoint, me: Endpoint, waiting: Send | Received, now: float) -> Challenge:
        """Open a challenge. ``waiting`` is what :meth:`take_answer` returns if a process of 0.10.0 answers."""
        number = _NUMBER_MIN + int.from_bytes(self._entropy(8)) % _NUMBER_MIN
        self._open[number] = now, waiting
        if len(self._open) > _CHALLENGES_MAX:
            self._open.popitem(last=False)
        return Challenge(to, Peer(NodeId(self._entropy(NodeId.SIZE)), 1, me), Probe(number))

    def take_answer(self, received: Received, now: float) -> list[Send | Received] | None:
        """Return what has waited for this answer and is still to be done; None if the payload answers no open challenge."""
        match received.messages:
            case (ProbeReply(number),) if number in self._open:
                _, waiting = self._open.pop(number)
                self.note_proof(received.boot, now)
                return [] if opens_siv(received.boot) else [waiting]
            case _:
                return None

    def _is_understood_by_all(self) -> bool:
        return self.uses_gcm or not self._ring.key_ids

    def _count(self, record: Record) -> None:
        self._members.add(record.id)
        if is_older(record, _FIRST_RELEASE_WITH_SIV):
            self._older.add(record.id)
        else:
            self._older.discard(record.id)

    def _drop_endpoint(self, record: Record) -> bool:
        """Return whether the member was alive at this endpoint. Another one may have taken it over."""
        if self._alive.get(record.endpoint) != record.id:
            return False
        del self._alive[record.endpoint]
        return True
