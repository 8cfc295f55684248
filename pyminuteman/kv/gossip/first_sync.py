"""Decides when a new replica has the cluster's data, and so is ready. Pure.

A replica has *caught up* with a neighbour when a comparison finds no difference, or when all that the neighbour has listed has
arrived or was refused. Later writes do not count, so busy writers delay nothing. It is ready in any of these cases:

1. It has caught up with a neighbour that is ready.
2. It has caught up with all neighbours that answer, and none of them knows of a ready store. The cluster is then starting as a
   whole. Without saved data, it first gives the members that it has not asked some time to be heard of. It also waits up to
   a minute for a contact that it has not met, which may have the data. So does a newcomer that has joined through it,
   because one that became ready would end the wait of all by rule 1.
3. It has no neighbour after ``alone_seconds``, and has saved data or no contacts. If it has had one, it gives that time to
   return, because the data itself can choke a slow link.
4. It is a node's, which must balance with what it has. That waits for no contact, and only as long as data keeps arriving.
   If it gives up, or goes on while newcomers wait, others take it for a newcomer until it is found equal to a ready store.

While a ready neighbour sends the data, no other comparison begins. Each would fetch it again, which a slow link cannot afford.
"""

from collections.abc import Collection, Iterable, Sequence, Sized
from dataclasses import dataclass
from math import inf
from typing import Final

from pyminuteman.addresses import NodeId
from pyminuteman.kv.gossip.messages import Awaited, Row
from pyminuteman.kv.gossip.owner_liveness import OwnerLiveness
from pyminuteman.kv.gossip.owners import OwnerTable
from pyminuteman.kv.store import NOT_COMPARED

ALONE_SECONDS: Final = 2.0
"""A first member is ready after this long without a neighbour."""
NO_CONTACT: Final = (
    "it has no saved data, and waits for the cluster's, but no other member is reachable. Start {}, "
    "or give the first member of a new cluster none"
)
UNMET_CONTACT: Final = (
    "it has met only other newcomers, and waits up to a minute for {}, which may have the cluster's data. "
    "Start that member, or take it out of the contacts"
)
NO_STORE: Final = "no neighbour answers for its store. Every member must open the store"
ARRIVING: Final = "the cluster's data is still arriving"
STALLED: Final = (
    "the cluster's data has stopped arriving. Check that the members' ports are open for TCP too, or wait if the link is slow"
)
INTERRUPTED: Final = "it has lost its neighbours before the cluster's data had arrived"
UNKNOWN_HOPS: Final = 4
"""The distance that stands for no ready store. Distances count up to it once that store has gone."""
_NEWS_SECONDS: Final = 2.0
"""A neighbour has answered by then if it has a store, and the membership has reported every live member."""
_CONTACT_SECONDS: Final = 60.0
"""How long newcomers wait for a contact. It counts from a replica's first answer, so later newcomers do not prolong it."""
_ASK_SECONDS: Final = 1.0
"""The pause between requests to such a contact. The membership's own grow to half a minute, and would miss a late return."""
_RELAY_SECONDS: Final = 1.0
"""By then, the neighbours of a contact that has come late have passed on that it is ready."""
_NAMED_MAX: Final = 3
_STALL_SECONDS: Final = 5.0
_RETURN_SECONDS: Final = 30.0
_NODES_PATIENCE_SECONDS: Final = 2.0
_QUIET_MIN_SECONDS: Final = 0.5
_QUIET_MAX_SECONDS: Final = 8.0


@dataclass(slots=True)
class _Listing:
    """What a neighbour had at one moment, and has not arrived: logs, and the hashes of shared keys."""

    at: float
    is_of_ready: bool
    logs: dict[NodeId, Row]
    shared: set[bytes]


@dataclass(slots=True)
class _Neighbour:
    asked_at: float = inf
    """Since when it has owed an answer."""
    is_asked: bool = False
    """Whether the answer to a Summary is due."""
    has_our_buckets: bool = False
    """Without them, its Rows answer a store that this member had open before."""
    hops: int | None = None
    """Its distance from a ready store; None until it has answered."""
    awaited: Awaited | None = None
    listing: _Listing | None = None


class FirstSync:
    """The start of one replica. Once it is ready, it stays so, and follows its neighbours no longer.

    Attributes:
        has_saved: Whether the replica has loaded the data of a run that was ready. The caller sets it.
        problem: Why it is not ready.
    """

    def __init__(self, me: NodeId, owners: OwnerTable, liveness: OwnerLiveness, *, is_of_node: bool) -> None:
        self._me, self._owners, self._liveness = me, owners, liveness
        self._is_of_node = is_of_node
        self.is_ready = self.has_saved = self._has_given_up = False
        self._has_contacts = False
        self._missing: Sequence[str] = ()
        """The contacts that the member has not met, or has met only at ``_met_at``, so that their stores may yet answer."""
        self._met_at = inf
        self._ask_at = -inf
        self.problem = NOT_COMPARED
        self.alone_at = inf
        self._neighbours: dict[NodeId, _Neighbour] = {}
        self._first_answer_at = self._progress_at = inf
        self._heard_at = -inf
        self._source: NodeId | None = None
        """The ready neighbour that was last asked for the data."""
        self._awaits_listing = self._has_arrivals = False
        self._quiet_seconds, self._quiet_until = _QUIET_MIN_SECONDS, -inf

    @property
    def hops(self) -> int:
        """The distance from a ready store."""
        if self.is_ready:
            return UNKNOWN_HOPS if self._has_given_up else 0
        return min(self._nearest() + 1, UNKNOWN_HOPS)

    @property
    def awaited(self) -> Awaited | None:
        """The nearest contact that this replica waits for, or would if it met only newcomers."""
        if self.is_ready or not self._is_newcomer:
            return None
        if self._missing and self._waits_for_contacts:
            return Awaited(0, self._missing[0])
        nearest = min((known.awaited for known in self._neighbours.values() if known.awaited), default=None)
        if nearest is None or nearest.hops >= UNKNOWN_HOPS:
            return None
        if nearest.hops and self._neighbours_are_all:  # that newcomer would tell us itself, so this is an echo
            return None
        return Awaited(nearest.hops + 1, nearest.contact)

    @property
    def _is_newcomer(self) -> bool:
        """A member without contacts is the first of its cluster, and so has all the data that there is."""
        return self._has_contacts and not self.has_saved

    @property
    def _waits_for_contacts(self) -> bool:
        return self._is_newcomer and not self._is_of_node

    @property
    def _neighbours_are_all(self) -> bool:
        return self._liveness.living() <= self._neighbours.keys()

    @property
    def _meets_only_newcomers(self) -> bool:
        """Whether neighbours have answered, and none knows of a ready store."""
        return not self.is_ready and self._first_answer_at < inf and self._nearest() >= UNKNOWN_HOPS

    def _nearest(self) -> int:
        return min((known.hops for known in self._neighbours.values() if known.hops is not None), default=UNKNOWN_HOPS)

    def follow(self, neighbours: Iterable[NodeId]) -> None:
        if not self.is_ready:
            self._neighbours = {node: self._neighbours.get(node) or _Neighbour() for node in neighbours}

    def follow_contacts(self, contacts: Sized, missing: Sequence[str], now: float) -> bool:
        """Note the member's contacts, and those that it has not met. Return whether it should ask those now.

        A member joins through one contact at random. Newcomers that have chosen each other must try the rest.
        """
        self._has_contacts = len(contacts) > 0
        if self._missing and not missing and self._waits_for_contacts and self._meets_only_newcomers:
            self._met_at = min(self._met_at, now)
        else:
            self._missing, self._met_at = missing, inf
        if not missing or not self._meets_only_newcomers or now < self._ask_at:
            return False
        self._ask_at = now + _ASK_SECONDS
        return True

    def _of(self, node: NodeId) -> _Neighbour:
        """A late message of a former neighbour counts for nothing."""
        return self._neighbours.get(node) or _Neighbour()

    # -- comparing -----------------------------------------------------------------------------------------------------

    def is_fetching(self, now: float) -> bool:
        """Whether a ready neighbour is sending the data."""
        return now < self._quiet_until and self._source in self._neighbours

    def whom_to_ask(self, shuffled: Collection[NodeId], now: float) -> list[NodeId]:
        """The neighbours that get a Summary now: one that is ready, and all that may have become so."""
        if self.is_fetching(now):
            return []
        ready = [node for node in shuffled if self._of(node).hops == 0]
        asked = ready[:1] + [node for node in shuffled if self._of(node).hops != 0]
        for known in map(self._of, asked):
            known.asked_at, known.is_asked = min(known.asked_at, now), True
        return asked

    def hear(self, node: NodeId, hops: int, now: float, awaited: Awaited | None = None) -> None:
        if node not in self._neighbours:
            return
        known = self._neighbours[node]
        known.hops, known.awaited, known.asked_at = min(hops, UNKNOWN_HOPS), awaited, inf
        self._heard_at = now
        if self._first_answer_at == inf:
            self._first_answer_at = self._progress_at = now

    def take_answer(self, node: NodeId) -> bool:
        """Whether a message of this neighbour answers our Summary. Buckets that do not are a request for our listing."""
        known = self._of(node)
        is_asked, known.is_asked = known.is_asked, False
        return is_asked

    def ask_for_listing(self, node: NodeId, now: float) -> None:
        if self._of(node).hops == 0:
            self._fetch_from(node, now)
            self._awaits_listing = True

    def _fetch_from(self, node: NodeId, now: float) -> None:
        if self._source is not None and not self._has_arrivals:  # the link may be slow, and more requests would only fill it
            self._quiet_seconds = min(2 * self._quiet_seconds, _QUIET_MAX_SECONDS)
        self._source, self._has_arrivals = node, False
        self._quiet_until = now + self._quiet_seconds

    def note_buckets_sent(self, node: NodeId) -> None:
        self._of(node).has_our_buckets = True

    def wants_listing(self, node: NodeId, now: float) -> bool:
        if node in self._neighbours and not self._neighbours[node].has_our_buckets:
            return False
        return not self.is_fetching(now) or (self._awaits_listing and node == self._source)

    def note_listing(self, node: NodeId, logs: Iterable[Row], shared: set[bytes], now: float) -> None:
        """Note a neighbour's rows: all its logs in the buckets that differ, and the shared values that differ."""
        if node not in self._neighbours:
            return
        known = self._neighbours[node]
        listing, earlier = _Listing(now, known.hops == 0, {row.owner: row for row in logs}, set(shared)), known.listing
        if earlier is None or earlier.is_of_ready != listing.is_of_ready:
            known.listing, self._progress_at = listing, now
        else:  # what it no longer lists has arrived in another way, or has gone
            earlier.logs = {owner: row for owner, row in earlier.logs.items() if owner in listing.logs}
            earlier.shared &= shared
        if listing.is_of_ready:
            if not self.is_fetching(now):
                self._fetch_from(node, now)
            self._awaits_listing, self._quiet_until = False, now + self._quiet_seconds

    def note_equal(self, node: NodeId, hops: int, now: float) -> None:
        if not hops:
            self._has_given_up = False
        self.note_listing(node, (), set(), now)

    def note_part(self, node: NodeId, owner: NodeId, now: float) -> None:
        """Note that a neighbour has sent a part of a log."""
        listing = self._of(node).listing
        if listing is not None and owner in listing.logs:
            self._note_progress(node, now)

    def note_states(self, node: NodeId, keys: Iterable[bytes], now: float) -> None:
        """Note that a neighbour has sent these whole values, even if they were refused."""
        listing = self._of(node).listing
        if listing is not None and (arrived := listing.shared.intersection(keys)):
            listing.shared -= arrived
            self._note_progress(node, now)

    def note_refused_log(self, owner: NodeId) -> None:
        for known in self._neighbours.values():
            if known.listing is not None:
                known.listing.logs.pop(owner, None)

    def _note_progress(self, node: NodeId, now: float) -> None:
        self._progress_at = self._heard_at = now
        if node == self._source:
            self._has_arrivals, self._quiet_until = True, now + self._quiet_seconds

    # -- deciding ------------------------------------------------------------------------------------------------------

    def review(self, now: float) -> bool:
        """Apply the rules. Return whether the wait for our contacts has just ended, which those who wait with us must hear."""
        if self.is_ready:
            return False
        if wait_ends := self._has_heard_contacts(now):
            self._missing, self._met_at = (), inf
        self.problem = self._obstacle(now) if self._neighbours else self._obstacle_when_alone(now)
        if not self.problem:
            self.is_ready, self._neighbours = True, {}
        return wait_ends

    def _has_heard_contacts(self, now: float) -> bool:
        """Whether the contacts that were missing have had their chance to say that they have the data."""
        if self._met_at == inf or self._is_answer_due(now):
            return False
        return self._neighbours_are_all or now >= self._met_at + _RELAY_SECONDS

    def _is_answer_due(self, now: float) -> bool:
        return any(known.hops is None and now < known.asked_at + _NEWS_SECONDS for known in self._neighbours.values())

    def _obstacle_when_alone(self, now: float) -> str:
        if now < self.alone_at:
            return NOT_COMPARED
        patience = _NODES_PATIENCE_SECONDS if self._is_of_node else _RETURN_SECONDS
        if now < self._heard_at + patience:
            return INTERRUPTED
        if self._waits_for_contacts:
            return NO_CONTACT.format(
                f"one of its contacts ({self._named_missing()})" if self._missing else "one of its contacts"
            )
        return ""

    def _obstacle(self, now: float) -> str:
        for known in self._neighbours.values():
            if known.hops == UNKNOWN_HOPS and now >= known.asked_at + _NEWS_SECONDS:  # that newcomer has closed its store
                known.hops = known.awaited = None
        heard = [known for known in self._neighbours.values() if known.hops is not None]
        is_due = self._is_answer_due(now)
        if not heard:
            return NOT_COMPARED if is_due else NO_STORE
        arrived = [known.listing for known in heard if known.listing is not None and self._has_arrived(known.listing, now)]
        if any(listing.is_of_ready for listing in arrived):
            return ""
        if len(arrived) == len(heard) and self._meets_only_newcomers:
            return self._obstacle_among_newcomers(now, is_due=is_due)
        if self._is_of_node and now >= self._progress_at + _NODES_PATIENCE_SECONDS:
            self._has_given_up = True
            return ""
        return ARRIVING if now < self._progress_at + _STALL_SECONDS else STALLED

    def _obstacle_among_newcomers(self, now: float, *, is_due: bool) -> str:
        awaited = self.awaited if now < self._first_answer_at + _CONTACT_SECONDS else None
        if awaited is not None and not self._is_of_node:
            return UNMET_CONTACT.format(self._named_missing() or awaited.contact)
        if is_due or self._awaits_strangers(now):
            return NOT_COMPARED
        self._has_given_up = awaited is not None and self._is_of_node
        return ""

    def _named_missing(self) -> str:
        return ", ".join(self._missing[:_NAMED_MAX]) + (" and others" if len(self._missing) > _NAMED_MAX else "")

    def _awaits_strangers(self, now: float) -> bool:
        if self.has_saved or self._is_of_node:
            return False
        return now < self._first_answer_at + _NEWS_SECONDS and not self._neighbours_are_all

    def _has_arrived(self, listing: _Listing, now: float) -> bool:
        if listing.shared:
            return False
        while listing.logs:  # each log is ticked off once, because this runs after every message
            row = next(reversed(listing.logs.values()))
            if self._lacks(row, listing.at, now):
                return False
            listing.logs.popitem()
        return True

    def _lacks(self, row: Row, listed_at: float, now: float) -> bool:
        if row.owner == self._me:
            return False
        ours = self._owners.row(row.owner)
        if ours is not None and ours >= row:
            return False
        if not self._liveness.is_known(row.owner, row.epoch):  # a newcomer never hears of a member that is down
            return now < listed_at + _NEWS_SECONDS
        return self._liveness.counts(row.owner, row.epoch, now)
