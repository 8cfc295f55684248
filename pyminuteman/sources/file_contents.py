"""What is in effect of each VIP file, by the rules of :mod:`pyminuteman.sources.file`, and the state of all together."""

import os
from collections.abc import Container, Iterator, Mapping
from dataclasses import dataclass, field, replace
from math import inf
from pathlib import Path
from typing import Final, NamedTuple

from pyminuteman.sources.base import SourceProblem, SourceState
from pyminuteman.sources.host_names.backend_names import NamesOfVIP
from pyminuteman.sources.inotify import Changes
from pyminuteman.sources.waiting_removals import Listing, with_lost_parts
from pyminuteman.sources.writers import WRITER_SECONDS, is_being_written
from pyminuteman.vips.model import VIP, VIPKey

BEING_WRITTEN: Final = (
    "a program has this file open for writing, so its new content counts when that closes it, or after a minute"
)
NOT_QUIET: Final = "this file is still being written, so what it no longer lists stays for now; 'minuteman reload' removes that"
_QUIET_SECONDS: Final = 2.0
"""A script that builds a file with several commands hardly ever pauses for longer."""
_NOT_QUIET_SECONDS: Final = 5.0
"""The status names a file whose removal has waited for this long."""
WRITER_POLL_SECONDS: Final = 1.0
"""How often an open file is looked at. The status names it only after that time, because most writers are quicker."""


class Origin(NamedTuple):
    """Which file was last read under a name, and how it had got there."""

    real_path: str = ""
    inode: tuple[int, ...] = ()
    size: int = -1
    modified_ns: int = 0
    written_at: float | None = None
    """When it was last written in place, by trio's clock. None if it was moved into place."""


@dataclass(frozen=True, slots=True)
class Content:
    """The current content of one file, or its last valid one."""

    stamp: tuple[int, ...] = ()
    """The stat fingerprint; empty to force a read at the next scan."""
    digest: bytes = b""
    vips: tuple[VIP, ...] = ()
    problems: tuple[SourceProblem, ...] = ()
    wrong: frozenset[VIPKey | None] = frozenset()
    error: str = ""
    """The error in the file's current text, if any."""
    ever_good: bool = False
    missing_since: float | None = None
    named: Mapping[VIPKey, NamesOfVIP] = field(default_factory=dict)
    warnings: tuple[SourceProblem, ...] = ()
    open_since: float | None = None
    """When a writer that has not closed the file began its change."""
    is_awaited: bool = False
    """Whether the status names that writer."""
    is_unfinished: bool = False
    """Whether ``vips`` were read while that writer was at work."""
    origin: Origin = field(default_factory=Origin)
    waiting: Listing | None = None
    """``vips`` and ``named`` together with what the file has lost, while rule 5 keeps any of that."""
    is_restless: bool = False
    """Whether the status names that wait."""
    doubted_since: float | None = None
    """Set if rule 5 applies to the first reading. Only the source's reader knows what the file had before."""

    @property
    def listing(self) -> Listing:
        """What is in effect."""
        return self.waiting or Listing(self.vips, self.named)

    @property
    def awaits_quiet(self) -> bool:
        if self.waiting is not None:
            return True
        return self.doubted_since is not None and not self.error

    @property
    def unknown(self) -> frozenset[VIPKey | None]:
        """The VIPs to leave alone. An unreadable or half-written file may describe any VIP."""
        if self.is_unfinished or self.doubted_since is not None:
            return frozenset({None})
        return self.wrong if self.ever_good and not self.error else frozenset({None})

    @property
    def complaint(self) -> str:
        if not self.error:
            return ""
        if self.ever_good:
            return f"{self.error}; until it is corrected its last valid content is used, and no VIP is removed"
        return f"{self.error}; this file is ignored until it is fixed, and no VIP is removed"


@dataclass(frozen=True, slots=True)
class Occasion:
    """What a scan knows before it looks at the files. ``is_start`` says that the source has given no state yet."""

    changes: Changes
    being_written: Container[str]
    now: float
    wall: float
    is_start: bool
    is_reload: bool = False
    is_polling: bool = False


def closed(content: Content) -> Content:
    """The same content, without a writer."""
    return replace(content, open_since=None, is_awaited=False, is_unfinished=False)


def has_only_new_time(name: str, status: os.stat_result, old: Content, changes: Changes) -> bool:
    """Whether the time of modification was set after a file's close. inotify reports that as a write (fsnotify_change)."""
    if status.st_mtime_ns == status.st_ctime_ns:
        return False  # a write sets both times
    if old.open_since is not None and name not in changes.written:
        return False
    return name in changes.written or name in changes.moved or status.st_size == old.origin.size


def looks_replaced(old: Origin, new: Origin, status: os.stat_result, occasion: Occasion) -> bool:
    """Whether a file was moved into place, or a link was switched to it, if no event tells."""
    if old.real_path not in {"", new.real_path}:
        return True
    if new.inode == old.inode:
        return False
    # A file that was deleted and created again has a new inode too. But a write leaves its two times equal.
    if status.st_mtime_ns != status.st_ctime_ns:
        return True
    if not occasion.is_polling or not old.inode:
        return False
    # So does a rename in the same tick of the clock as the write. That changes the directory too, and a later write does not.
    return status.st_ctime_ns <= Path(new.real_path).parent.stat().st_mtime_ns


def after_quiet(path: str, old: Content, content: Content, occasion: Occasion) -> tuple[Content, float]:
    """Apply rule 5. Return the content, which is the same object if nothing has changed, and when to look again."""
    if content.open_since is not None:  # rule 1
        return content, min(WRITER_POLL_SECONDS, max(0.0, content.open_since + WRITER_SECONDS - occasion.now))
    if content.error:  # rule 2
        return content, inf
    now, written_at = occasion.now, content.origin.written_at
    quiet_seconds = _QUIET_SECONDS
    wait_ends = old.waiting is not None and written_at is not None and now >= written_at + quiet_seconds
    if wait_ends and is_being_written(path, was_seen_writing=False):  # the next command has opened it, and is slow
        quiet_seconds = WRITER_SECONDS
    if written_at is None or not written_at <= now < written_at + quiet_seconds:
        return replace(content, waiting=None, is_restless=False, doubted_since=None), inf
    listing = with_lost_parts(old.listing, Listing(content.vips, content.named), now, WRITER_SECONDS)
    doubted_since = content.doubted_since
    if doubted_since is not None and now - doubted_since >= WRITER_SECONDS:
        doubted_since = None
    oldest = min(listing.missing_since.values(), default=now if doubted_since is None else doubted_since)
    updated = replace(
        content,
        waiting=listing if listing.missing_since else None,
        is_restless=now - oldest >= _NOT_QUIET_SECONDS,
        doubted_since=doubted_since,
    )
    if not updated.awaits_quiet:
        return updated, inf
    return content if updated == content else updated, min(written_at + quiet_seconds - now, WRITER_POLL_SECONDS)


def merged_state(contents: Mapping[str, Content]) -> SourceState:
    """The state of all files, by rule 3."""
    problems: list[SourceProblem] = []
    unknown: set[VIPKey | None] = set()
    for path, content in contents.items():
        if content.error:
            problems.append(SourceProblem(path, content.complaint))
        if content.is_awaited:
            problems.append(SourceProblem(path, BEING_WRITTEN, kind="ignored"))
        elif content.is_restless and not content.error:
            problems.append(SourceProblem(path, NOT_QUIET, kind="ignored"))
        problems += content.problems
        unknown |= content.unknown
    warnings = tuple(warning for content in contents.values() for warning in content.warnings)
    unfinished = frozenset(vip.key for content in contents.values() if content.is_unfinished for vip in content.vips)
    state = SourceState.of_places(_described(contents), problems, unknown)
    awaits_removals = any(content.awaits_quiet for content in contents.values())
    return replace(state, warnings=warnings, unfinished=unfinished, awaits_removals=awaits_removals)


def _described(contents: Mapping[str, Content]) -> Iterator[tuple[str, VIP]]:
    """The VIPs in effect, each with its file. One whose removal waits is no duplicate if it has moved to another file."""
    lost: dict[VIPKey, tuple[str, VIP]] = {}
    for path, content in contents.items():
        waiting = content.waiting
        for vip in content.listing.vips:
            if waiting is not None and waiting.has_lost(vip.key):
                lost.setdefault(vip.key, (path, vip))
            else:
                yield path, vip
    for content in contents.values() if lost else ():
        for vip in content.vips:
            lost.pop(vip.key, None)
    yield from lost.values()


def host_names_of(contents: Mapping[str, Content]) -> dict[VIPKey, NamesOfVIP]:
    """The host names of each VIP, from the first file that has that VIP."""
    named = {path: content.listing.named for path, content in contents.items()}
    if not any(named.values()):
        return {}
    first = {vip.key: named[path] for path, vip in reversed(list(_described(contents)))}
    return {key: of_file[key] for key, of_file in first.items() if key in of_file}
