"""An owner's log of entries, written by the owner and replicated by the others. Pure.

Only the owner writes, so one number orders all changes of an epoch: the **version** starts at 1 and increases with each put or
delete. A replica that has the log up to a version knows the exact state at that version. Therefore:

1. **A deleted entry never comes back.** A transfer that ends at or below our version changes nothing, and one that ends above
   it comes from a replica that knows all earlier changes.
2. **This needs no tombstones.** They only shorten transfers: a replica that lacks forgotten deletions gets the whole log, and
   drops the entries not in it. The newest :data:`TOMBSTONES_KEPT` are kept, and a transfer states how far deletions are
   forgotten.
3. **An epoch replaces the previous one** only when all its initial entries have arrived, so an owner that restarts with the
   same entries causes no visible change.
4. A **whole log** hides forgotten deletions. A replica that lacks one needs all parts up to the last such deletion, since one
   part does not show which older entries are deleted. No part may be older than a deletion that another hides.
5. Changes beyond a gap apply immediately, but the version stays at the start of the gap, so that the gap is requested.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from typing import Final

from pyminuteman.addresses import NodeId
from pyminuteman.kv.gossip.messages import CHANGE_OVERHEAD_BYTES, Change, LogPart
from pyminuteman.kv.gossip.versions import Ranges

TOMBSTONES_KEPT: Final = 256
"""Tombstones kept per owner, besides those beyond a gap."""
GAPS_MAX: Final = 64
"""Gaps per log. A part that would open another is dropped, and arrives with the repair of the others."""


class Log:
    """One owner's entries in one epoch. ``entries`` maps each key to (version, value).

    ``base`` is the version at which the initial entries end. ``floor`` is the version seen before the log lapsed; it stays
    hidden until it has caught up with both.
    """

    __slots__ = (
        "_collected",
        "_final",
        "_floor",
        "_is_mixed",
        "_removed",
        "_unlisted",
        "_versions",
        "_whole",
        "_whole_final",
        "base",
        "entries",
        "epoch",
        "owner",
    )

    def __init__(self, owner: NodeId, epoch: int, *, base: int, floor: int = 0) -> None:
        self.owner = owner
        self.epoch = epoch
        self.base = base
        self._floor = floor
        self.entries: dict[str, tuple[int, bytes]] = {}
        self._removed: dict[str, int] = {}
        self._collected = 0
        self._versions = Ranges()
        self._unlisted: dict[str, tuple[int, int]] = {}
        self._final = 0
        self._whole = Ranges()
        """Ranges received of whole logs that hide deletions from us (rule 4)."""
        self._whole_final = 0
        """The lowest ``final`` of those parts."""
        self._is_mixed = False
        """Whether some entries came from parts since discarded from ``_whole``."""

    @classmethod
    def restored(cls, owner: NodeId, epoch: int, base: int, version: int, entries: Mapping[str, tuple[int, bytes]]) -> Log:
        """Rebuild a log from disk, which stores no tombstones."""
        log = cls(owner, epoch, base=base)
        log.entries = dict(entries)
        log._versions = Ranges(version)
        log._collected = version
        return log

    # -- state ---------------------------------------------------------------------------------------------------------

    @property
    def version(self) -> int:
        """The highest version with no gap below it; 0 for an empty log."""
        return self._versions.upto

    @property
    def reached(self) -> int:
        """Like :attr:`version`, but counting a whole-log transfer in progress."""
        return max(self.version, self._whole.upto)

    @property
    def consistent(self) -> bool:
        """Whether this equals the owner's state at :attr:`version`: no gap, and no unfinished transfer."""
        return not self._versions and self.version >= self._final

    @property
    def complete(self) -> bool:
        """Whether the log may be shown: it is consistent and has reached its base and floor."""
        return self.version >= max(1, self.base, self._floor) and self.consistent

    @property
    def tombstones(self) -> int:
        return len(self._removed)

    # -- writing, by the owner -----------------------------------------------------------------------------------------

    def write(self, changes: Iterable[tuple[str, bytes | None]]) -> LogPart | None:
        """Apply puts and deletes, one version each, skipping no-ops. Return the part to broadcast; None if nothing changed."""
        low = self.version
        written: list[Change] = []
        for key, value in changes:
            held = self.entries.get(key)
            if value == (None if held is None else held[1]):
                continue
            change = Change(low + 1 + len(written), key, value)
            self._apply(change)
            written.append(change)
        if not written:
            return None
        self._versions.add(low, low + len(written))
        assert self.consistent, "an owner's own log has no gaps"
        self._collect()
        return LogPart(self.owner, self.epoch, self.base, low, self.version, self.version, tuple(written))

    def begin(self, entries: Iterable[tuple[str, bytes]]) -> None:
        """Write the epoch's initial entries and set the base after them."""
        self.entries = {key: (version, value) for version, (key, value) in enumerate(entries, start=2)}
        self._versions.add(0, 1 + len(self.entries))
        self.base = self.version

    # -- replication ---------------------------------------------------------------------------------------------------

    def since(self, version: int, *, part_bytes: int) -> Iterator[LogPart]:
        """Yield the changes after ``version``, in parts of about ``part_bytes``.

        An inconsistent log yields nothing; the requester will retry, here or elsewhere.
        """
        if version >= self.version or not self.consistent:
            return
        low = 0 if version < self._collected else version
        final = self.version
        changes = [Change(at, key, value) for key, (at, value) in self.entries.items() if at > low]
        changes += [Change(at, key, None) for key, at in self._removed.items() if at > low]
        changes.sort()
        whole = LogPart(self.owner, self.epoch, self.base, low, final, final, tuple(changes), 0 if low else self._collected)
        yield from cut(whole, part_bytes)

    def growth(self, part: LogPart) -> int:
        """An upper bound of the number of keys that the part would add."""
        held = self.entries
        return sum(
            (value is not None) - (key in held) for _, key, value in part.changes if (value is not None) != (key in held)
        )

    def receive(self, part: LogPart) -> set[str] | None:
        """Apply a part. Return the changed keys, or None if it was rejected for too many gaps."""
        assert (part.owner, part.epoch) == (self.owner, self.epoch), "the part belongs to another owner or epoch"
        versions = self._versions
        if part.final <= versions.upto or part.final < self._collected:  # or it may revive forgotten deletions
            return set()
        hides = part.forgotten > versions.upto
        if hides and part.forgotten > self._whole_final:
            self._is_mixed = self._whole_final > 0
            self._whole, self._whole_final = Ranges(), part.final
        received = self._whole if hides else versions
        if part.low > received.upto and len(received) >= GAPS_MAX:
            return None
        # A part that lists all its versions implies no deletions, so deltas need not scan the log while a gap is open.
        overlaps = len(part.changes) < part.high - part.low and (
            part.low < versions.upto or len(versions) > 0 or self._is_mixed
        )
        self.base = part.base
        self._final = max(self._final, part.final)
        self._collected = max(self._collected, part.forgotten)
        changed = {change.key for change in part.changes if self._apply(change)}
        if overlaps:
            self._mark_unlisted(part)
        if not hides:
            versions.add(part.low, part.high)
        else:
            received.add(part.low, part.high)
            self._whole_final = min(self._whole_final, part.final)
            if received.upto >= self._collected:
                versions.join(received)
                self._whole, self._whole_final, self._is_mixed = Ranges(), 0, False
        if self._unlisted:
            changed |= self._delete_unlisted()
        self._collect()
        return changed

    def _apply(self, change: Change) -> bool:
        """Apply a change, and return whether the key's value changed."""
        version, key, value = change
        held = self.entries.get(key)
        if version <= (held[0] if held is not None else self._removed.get(key, 0)):
            return False
        if value is not None:
            self._removed.pop(key, None)
            self.entries[key] = (version, value)
            return held is None or held[1] != value
        self.entries.pop(key, None)
        self._removed.pop(key, None)  # reinsert, to keep tombstones in order of arrival
        self._removed[key] = version
        return held is not None

    def _mark_unlisted(self, part: LogPart) -> None:
        """Mark entries in the part's range that it does not list: they were deleted, or overwritten by a later version."""
        named = {change.key for change in part.changes}
        for key, (version, _) in self.entries.items():
            if part.low < version <= part.high and key not in named:
                self._unlisted[key] = (version, part.final)

    def _delete_unlisted(self) -> set[str]:
        """Delete the marked entries that the finished transfer did not overwrite."""
        gone = set()
        for key, (version, final) in list(self._unlisted.items()):
            held = self.entries.get(key)
            if held is None or held[0] != version:
                del self._unlisted[key]
            elif self.version >= final:
                del self._unlisted[key], self.entries[key]
                gone.add(key)
        return gone

    def _collect(self) -> None:
        """Drop the oldest tombstones, except beyond a gap: the missing part may still contain the keys they deleted."""
        surplus = len(self._removed) - TOMBSTONES_KEPT
        if surplus <= 0:
            return
        for key, version in sorted(self._removed.items(), key=lambda pair: pair[1])[:surplus]:
            if version > self.version:
                return
            del self._removed[key]
            self._collected = max(self._collected, version)  # a transfer may have raised it further


def cut(whole: LogPart, part_bytes: int) -> Iterator[LogPart]:
    """Split into parts of about ``part_bytes`` of keys and values (more if a single value is larger)."""
    low, begin, size = whole.low, 0, 0
    for end, (version, key, value) in enumerate(whole.changes, start=1):
        size += len(key) + len(value or b"") + CHANGE_OVERHEAD_BYTES
        if size >= part_bytes and end < len(whole.changes):
            yield replace(whole, low=low, high=version, changes=whole.changes[begin:end])
            low, begin, size = version, end, 0
    yield replace(whole, low=low, changes=whole.changes[begin:])
