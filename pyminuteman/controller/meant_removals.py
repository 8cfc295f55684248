"""Which removals are meant, so that the guard against large losses lets them pass. Pure.

1. The backends of claims that have ended with their node are *dismissed*, for as long as the guard looks back.
2. So are those of a member that withdraws its claims and then leaves, because an operator has asked for that.
3. An operator may confirm any other removal, through the store.
"""

from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from typing import Final

from pyminuteman.addresses import NodeId
from pyminuteman.controller.claims.entries import ClaimTable
from pyminuteman.controller.claims.reader import StoreReader
from pyminuteman.controller.kernel.held_back import QUIET_SECONDS
from pyminuteman.controller.operators import removals
from pyminuteman.kv.store import Changes
from pyminuteman.membership.effects import MemberStatus
from pyminuteman.membership.protocol.members import Member
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import BackendKey

_LEAVING_SECONDS: Final = 30.0
"""A node that leaves withdraws its claims first, for up to 10 s, and then says goodbye."""


class MeantRemovals:
    """Those that one node knows of."""

    def __init__(self, store: StoreReader, claims: ClaimTable) -> None:
        self._store = store
        self._claims = claims
        self._dismissed: dict[BackendKey, float] = {}
        self._withdrawing: dict[NodeId, tuple[float | None, list[Claim]]] = {}
        """What members claimed before they began to withdraw claims, and until when that may turn out to be a leave."""
        self._confirmations: Mapping[str, bytes] = {}

    @property
    def are_timed(self) -> bool:
        """Whether :meth:`follow` must be called again, even without news."""
        return bool(self._dismissed or self._withdrawing)

    def dismissed(self) -> frozenset[BackendKey]:
        return frozenset(self._dismissed)

    def confirmations(self) -> Mapping[str, bytes] | None:
        """None until the store has been read."""
        return self._confirmations if self._store.is_complete else None

    def update(self, changes: Changes) -> None:
        if changes.everything or any(key.name.startswith(removals.CONFIRMED) for key in changes.shared):
            self._confirmations = removals.read_confirmations(self._store.shared(removals.CONFIRMED), self._store.me)

    def note_withdrawal(self, owner: NodeId, members: Callable[[], Container[NodeId]]) -> None:
        """A node is about to lose a claim. ``members`` is called only for its first, because that takes time."""
        if owner not in self._withdrawing and owner in members():
            self._withdrawing[owner] = None, self._claims.claims_by(owner)

    def follow(self, ended: Iterable[Claim], members: Mapping[NodeId, Member], now: float) -> None:
        """Dismiss the backends of these claims, and of the members that have just left."""
        claims = [*ended, *self._left_behind(members, now)]
        for key in [key for key, until in self._dismissed.items() if until <= now]:
            del self._dismissed[key]  # a new dict would hash every key again at each look
        self._dismissed.update((backend.key, now + QUIET_SECONDS) for claim in claims for backend in claim.vip.backends)

    def _left_behind(self, members: Mapping[NodeId, Member], now: float) -> Iterator[Claim]:
        withdrawing, self._withdrawing = self._withdrawing, {}
        for owner, (until, claims) in withdrawing.items():
            if owner in members and members[owner].status is MemberStatus.LEFT:
                yield from claims
            elif until is None or now < until:
                self._withdrawing[owner] = until or now + _LEAVING_SECONDS, claims
