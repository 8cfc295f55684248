"""Publishes this node's claims and health reports, as far as the store accepts them.

1. A change is one write. A large one is split so that other tasks can run in between, additions first; if the store is full,
   deletions first.
2. A refused VIP does not block others. If its head is refused and the store has no earlier one, its backends are not written.
3. :mod:`~pyminuteman.controller.claims.room` chooses what fits. If other nodes have filled the store meanwhile, earlier sources
   win, and a VIP gets as many backends as fit. Further new entries are not tried.
4. A refusal causes one event, and shows in the status while it lasts.
"""

from collections.abc import Mapping, Sequence
from itertools import chain, groupby, islice
from operator import sub
from typing import Final

import trio

from pyminuteman._util.differences import differences
from pyminuteman._util.time_slice import TimeSlice
from pyminuteman.controller.claims.own import ClaimEntries
from pyminuteman.controller.claims.room import Room, head_key, reserve_of
from pyminuteman.controller.event_log import Emit
from pyminuteman.kv.errors import InvalidKeyError, StoreError, StoreLimitError, TooManyKeys
from pyminuteman.kv.store import Changes, Store

_RETRY_SECONDS: Final = 5.0
_FULL_RETRY_SECONDS: Final = 60.0
"""Retry interval when the store is full: nothing signals that other nodes have made room."""
_RESERVED: Final = 2
"""For the entries by which a node announces a restart or a shutdown."""
_SHARE_OF_STORE: Final = 0.8
"""The rest stays free for the new claims of other nodes, which cannot push this node's entries out."""
_MAX_REPORTED: Final = 20
_ENTRIES_AT_ONCE: Final = 1000
"""Entries per write: about 10 ms of the loop."""

_Entry = tuple[str, bytes]
_Group = Sequence[_Entry]
"""A claim, its head first, or an entry of another kind."""


class Publisher:
    """Writes this node's entries under ``prefixes``, and leaves its other keys alone."""

    def __init__(self, store: Store, emit: Emit, prefixes: tuple[str, ...]) -> None:
        self._store, self._emit, self._prefixes = store, emit, prefixes
        self._before: Mapping[str, bytes] = {}
        self._is_known = False
        """Whether ``_before`` matches the store, which saves re-reading some twenty thousand entries."""
        self._gone: list[str] = []
        self._is_in_parts = False
        self._refused: dict[str, str] = {}
        self._headless: set[str] = set()
        self._full = ""
        self._room = Room()
        self._nearest_limit = ""
        self._beside_ours = 0, 0
        self._reported_error = ""
        self.unpublished: Mapping[str, str] = {}
        """The VIPs and other entries that are not fully published, with the reason."""
        self.touched: frozenset[str] = frozenset()
        """The keys that the last :meth:`publish` has tried to write or delete."""

    def fit(self, claims: ClaimEntries, others: int, nodes: int) -> ClaimEntries:
        """What the next :meth:`publish` is to get of these claims, beside so many other entries, in a cluster of that size."""
        self._beside_ours = self._count_beside_ours()
        limits, (own, foreign) = self._store.limits, self._beside_ours
        rooms = {
            "own_keys_max": (limits.own_keys_max - own, reserve_of(limits.own_keys_max)),
            "entries_max": (limits.entries_max - foreign, reserve_of(limits.entries_max, nodes)),
        }
        self._nearest_limit = min(rooms, key=lambda name: sub(*rooms[name]))
        size, reserve = rooms[self._nearest_limit]
        return claims._replace(entries=self._room.fit(claims.entries, self._before, size - others, reserve))

    def is_writing(self, changes: Changes) -> bool:
        """Whether these changes are only parts of a publication that is still under way."""
        if changes.everything or changes.shared:
            return False
        return self._is_in_parts and changes.own <= self.touched

    def has_room_for(self, entries: int, nodes: int) -> bool:
        """Whether so many entries fit below both caps, as of the last :meth:`fit`."""
        limits, (own, foreign) = self._store.limits, self._beside_ours
        margin = reserve_of(limits.entries_max, nodes) // 2  # other nodes may take the same room at this moment
        return entries <= min(limits.own_keys_max - own, limits.entries_max - foreign - margin)

    def room_beside(self, entries: int) -> int:
        """How many entries of less importance this node may publish beside so many others, as of the last :meth:`fit`."""
        limits, (own, foreign) = self._store.limits, self._beside_ours
        shared = int(limits.entries_max * _SHARE_OF_STORE) - foreign
        return max(0, min(limits.own_keys_max - own - _RESERVED, shared) - entries)

    def _count_beside_ours(self) -> tuple[int, int]:
        """How many entries that are not ours to write this node has, and how many the whole store has."""
        self._read_own()
        ours, total = len(self._before), int(self._store.metrics().get("store_entries", 0))
        return len(self._store.own()) - ours, total - ours

    def _read_own(self) -> None:
        if not self._is_known:
            self._before = {key: value for key, value in self._store.own().items() if key.startswith(self._prefixes)}

    async def publish(self, claims: ClaimEntries, others: Mapping[str, bytes]) -> float | None:
        """Replace all entries under our prefixes. Calls must not overlap.

        Returns:
            Seconds until a retry; None if retrying the same entries would not help.
        """
        await trio.lowlevel.checkpoint()  # computing the entries has already held the loop
        self._read_own()
        self._is_known = False
        entries = {**claims.entries, **others}
        changed, self._gone = differences(self._before, entries)
        self.touched = frozenset(changed).union(self._gone)
        self._refused, self._headless, self._full = {}, set(), ""
        try:
            await self._publish_changed(changed)
        except StoreError as error:
            if str(error) != self._reported_error:
                self._reported_error = str(error)
                self._emit("refused", f"the claims of this node are not published: {error}", {"error": str(error)})
            return _RETRY_SECONDS
        finally:
            self._is_in_parts = False
        self._reported_error = ""
        if not self._refused:
            self._before, self._is_known = entries, True
        limit = self._limit()
        if self._room.cut_short:
            limit = self._nearest_limit
            self._full = f"the store has no room for more entries of VIPs; the limit is {getattr(self._store.limits, limit)}"
            self._refused |= dict.fromkeys(self._room.cut_short, self._full)
        self._report_refusals(claims, limit)
        await trio.lowlevel.checkpoint()
        return _FULL_RETRY_SECONDS if limit == "entries_max" else None

    async def _publish_changed(self, changed: Mapping[str, bytes]) -> None:
        if len(changed) + len(self._gone) <= _ENTRIES_AT_ONCE and await self._try({**changed, **dict.fromkeys(self._gone)}):
            return
        self._is_in_parts = True
        turn, waiting = TimeSlice(), iter(changed.items())
        while part := dict(islice(waiting, _ENTRIES_AT_ONCE)):
            if self._refused or not await self._try(part):
                groups = groupby(part.items(), lambda entry: head_key(entry[0]))
                await self._publish_groups([list(group) for _, group in groups])
            await turn.pause_if_over()
        await self._delete_gone()

    async def _try(self, changes: Mapping[str, bytes | None]) -> bool:
        """Make all these changes, or none if the store refuses one."""
        try:
            await self._store.change_own(changes)
        except InvalidKeyError, StoreLimitError:
            return False
        return True

    async def _delete_gone(self) -> None:
        gone, self._gone = self._gone, []
        for at in range(0, len(gone), _ENTRIES_AT_ONCE):
            await self._store.change_own(dict.fromkeys(gone[at : at + _ENTRIES_AT_ONCE]))

    async def _publish_groups(self, groups: Sequence[_Group]) -> None:
        """Write all groups at once, bisecting on refusal, so that a few bad entries cost few writes."""
        groups = self._worth_trying(groups)
        if not groups:
            return
        try:
            await self._store.change_own(dict(chain.from_iterable(groups)))
        except (InvalidKeyError, StoreLimitError) as error:
            if isinstance(error, TooManyKeys) and self._gone:
                await self._replace(groups)
            elif len(groups) > 1:
                middle = len(groups) // 2
                await self._publish_groups(groups[:middle])
                await self._publish_groups(groups[middle:])
            elif len(groups[0]) > 1:
                await self._publish_groups([groups[0][:1]])  # usually the head
                await self._publish_groups([[entry] for entry in groups[0][1:]])
            else:
                self._refuse(groups[0][0][0], error)

    async def _replace(self, groups: Sequence[_Group]) -> None:
        """Make room by deleting. A VIP loses its old backends in the write that adds its new ones, if that is enough."""
        heads = {head_key(group[0][0]) for group in groups}
        old = dict.fromkeys(key for key in self._gone if head_key(key) in heads)
        if await self._try({**dict(chain.from_iterable(groups)), **old}):
            self._gone = [key for key in self._gone if key not in old]
        else:
            await self._delete_gone()
            await self._publish_groups(groups)

    def _worth_trying(self, groups: Sequence[_Group]) -> Sequence[_Group]:
        """Drop backends of refused heads and, if the store is full, all new entries."""
        groups = [group for group in groups if head_key(group[0][0]) not in self._headless]
        if not self._full:
            return groups
        for group in groups:
            if any(key not in self._before for key, _ in group):
                self._refused[head_key(group[0][0])] = self._full
        return [kept for group in groups if (kept := [entry for entry in group if entry[0] in self._before])]

    def _refuse(self, key: str, error: StoreError) -> None:
        head = head_key(key)
        self._refused[head] = str(error)
        if key == head and key not in self._before:
            self._headless.add(head)
        if isinstance(error, TooManyKeys):
            self._full = str(error)

    def _limit(self) -> str:
        """The name of the store limit that was hit; empty if none."""
        if not self._full:
            return ""
        return "own_keys_max" if len(self._store.own()) >= self._store.limits.own_keys_max else "entries_max"

    def _report_refusals(self, claims: ClaimEntries, limit: str) -> None:
        unpublished = dict(claims.wrong)
        for head, reason in self._refused.items():
            unpublished.setdefault(claims.names.get(head, head), reason)
        fresh = {what: reason for what, reason in unpublished.items() if what not in self.unpublished}
        self.unpublished = unpublished
        if overflow := [what for what, reason in fresh.items() if reason == self._full]:
            whose = f"{overflow[0]} is" if len(overflow) == 1 else f"{len(overflow)} VIPs, such as {overflow[0]}, are"
            text = f"{whose} not published, or not completely: {self._full} (store.limits.{limit})"
            self._emit("refused", text, {"vip": overflow[0], "reason": self._full, "count": len(overflow)})
        others = [(what, reason) for what, reason in fresh.items() if reason != self._full]
        for what, reason in others[:_MAX_REPORTED]:
            self._emit("refused", f"{what} is not published, or not completely: {reason}", {"vip": what, "reason": reason})
        if len(others) > _MAX_REPORTED:
            more = len(others) - _MAX_REPORTED
            self._emit("refused", f"{more} more VIPs are not published, or not completely; see /v1/status", {"count": more})
