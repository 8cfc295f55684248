"""VIPs in files, TOML or JSON: one file, or a directory of them.

1. A file is read only when complete: no writer has it open, and it was closed or moved into place, or has been unchanged for
   a moment. One that stays open is read after a minute. At the source's start it is read at once, but removes nothing.
2. An unreadable file keeps its last good content and blocks removals (:attr:`SourceState.unknown`). The status names the
   invalid line, and other files still apply.
3. Files are merged in name order, so the same files always give the same state. Of duplicate VIPs the first wins.
4. Deleting a file removes its VIPs. A directory that vanishes, or is replaced by an empty one, removes nothing.
5. A file that is written in place may get more from another command. So what it has lost stays until it has been quiet for two
   seconds, or for a minute if it is still open: see :mod:`pyminuteman.sources.waiting_removals`.
6. A reload says that all files are complete. It waits neither for their writers nor for quiet.

Reading and parsing happen in a thread: 10,000 VIPs with five backends each take three seconds as TOML, half of it as JSON.
"""

from __future__ import annotations

import os
import stat
import time
from collections.abc import AsyncIterator, Callable, Container, Iterable, Iterator, Mapping
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field, replace
from functools import partial
from hashlib import blake2b
from operator import eq
from pathlib import Path
from typing import Final, NamedTuple

import trio

from pyminuteman._util.nurseries import open_background
from pyminuteman.errors import ConfigurationError
from pyminuteman.parsing.fields import Invalid
from pyminuteman.parsing.text import decode, key_in_text, key_with_line, lines_of, parse
from pyminuteman.sources.base import LatestState, SourceError, SourceProblem, SourceState, SourceStatus, feeding
from pyminuteman.sources.document import VIPS_MAX, keep_last_good, read_document
from pyminuteman.sources.host_names.backend_names import NamesOfVIP
from pyminuteman.sources.host_names.file_names import FileNames, NameContext
from pyminuteman.sources.inotify import Changes, DirectoryWatch
from pyminuteman.sources.options import SourceSpec
from pyminuteman.sources.waiting_removals import Listing, with_lost_parts
from pyminuteman.sources.writers import WRITER_SECONDS, is_being_written
from pyminuteman.vips.check_files import require_files
from pyminuteman.vips.health_check import HealthCheck
from pyminuteman.vips.model import VIP, VIPKey

FORMATS: Final = ("toml", "json")
FILE_MAX_BYTES: Final = 64 << 20
"""100,000 VIPs with five backends each take about half of this."""
FILES_MAX: Final = 4096
"""Limit on the matching files in a directory."""
IGNORED: Final = "this file is ignored:"
"""The problem of a file that is no VIP file begins with this."""
BEING_WRITTEN: Final = (
    "a program has this file open for writing, so its new content counts when that closes it, or after a minute"
)
NOT_QUIET: Final = "this file is still being written, so what it no longer lists stays for now; 'minuteman reload' removes that"
_QUIET_SECONDS: Final = 2.0
"""A script that builds a file with several commands hardly ever pauses for longer."""
_NOT_QUIET_SECONDS: Final = 5.0
"""The status names a file whose removal has waited for this long."""
_OPEN_PATIENCE: Final = 5
"""A removal waits for quiet for at most a minute. It waits this many times longer for a writer that has the file open."""
_WRITER_POLL_SECONDS: Final = 1.0
"""How often an open file is looked at. The status names it only after that time, because most writers are quicker."""
_SETTLE_SECONDS: Final = 0.25
"""A file with no close event is read once it has been unchanged for this long."""
_VANISH_SECONDS: Final = 1.0
"""Grace period for a missing file: some editors move the old file away before they write the new one."""
_RESCAN_SECONDS: Final = 30.0
"""Rescan interval, for changes that inotify misses (symlink targets, network file systems)."""
_BACKUP_SUFFIXES: Final = (
    "~",
    ".bak",
    ".old",
    ".orig",
    ".off",
    ".disabled",
    ".swp",
    ".dpkg-old",
    ".dpkg-dist",
    ".rpmnew",
    ".rpmsave",
)
"""Suffixes of backup and disabled files, which are ignored without a warning."""
_RENAME_GRACE_SECONDS: Final = 1.0
"""A younger file with an unknown suffix may be about to be renamed."""
_UNWATCHED_SECONDS: Final = 2.0
"""Polling interval when inotify is unavailable or the directory is missing."""


@dataclass(frozen=True, slots=True)
class FileReading:
    """A parsed file.

    Attributes:
        vips: The valid VIPs, sorted by key and unique.
        problems: Skipped or suspicious items.
        wrong: Keys of the invalid VIPs; None stands for one that cannot be identified.
        lacks_files: Whether a check's program or CA file is missing, so that the same text may be valid later.
        named: The backends with host names, which ``vips`` lack.
        warnings: What is valid, but hardly ever meant.
    """

    vips: tuple[VIP, ...]
    problems: tuple[SourceProblem, ...] = ()
    wrong: frozenset[VIPKey | None] = frozenset()
    lacks_files: bool = False
    named: Mapping[VIPKey, NamesOfVIP] = field(default_factory=dict, hash=False)
    warnings: tuple[SourceProblem, ...] = field(default=(), repr=False)


Interpret = Callable[[str, Path], FileReading]
"""A parser that takes a file's text and path; raises ConfigurationError if the whole text is invalid."""


def read_text_as(kind: str, text: str, path: Path) -> FileReading:
    """Parse a TOML or JSON file; raise ConfigurationError if the document as a whole is invalid.

    ``kind`` is one of :data:`FORMATS`, or empty to detect it from the extension or else the content.
    """
    kind = (
        kind or {".toml": "toml", ".json": "json"}.get(path.suffix.lower()) or ("json" if text.lstrip()[:1] == "{" else "toml")
    )
    data = parse(kind, text, str(path))
    complete: dict[HealthCheck, bool] = {}

    def require_once(check: HealthCheck) -> None:
        if not complete.setdefault(check, False):
            require_files(check)
            complete[check] = True

    try:
        reading = read_document(data, require_once)
    except Invalid as error:
        raise ConfigurationError(path, key_in_text(kind, text, error.place), error.reason) from None
    named = {key: NamesOfVIP(str(path), backends, key in reading.paired) for key, backends in reading.named.items()}
    if not reading.faults and not reading.warnings:
        return FileReading(reading.vips, named=named)
    lines = lines_of(kind, text)
    problems = [SourceProblem(f"{path}: {key_with_line(lines, fault.place)}", str(fault)) for fault in reading.faults]
    warnings = tuple(SourceProblem(f"{path}: {key_with_line(lines, place)}", reason) for place, reason in reading.warnings)
    wrong = frozenset(fault.key for fault in reading.faults)
    return FileReading(
        reading.vips, tuple(problems), wrong, lacks_files=not all(complete.values()), named=named, warnings=warnings
    )


class _Origin(NamedTuple):
    """Which file was last read under a name, and how it had got there."""

    real_path: str = ""
    inode: tuple[int, ...] = ()
    size: int = -1
    modified_ns: int = 0
    written_at: float | None = None
    """When it was last written in place, by trio's clock. None if it was moved into place."""
    was_open: bool = False


@dataclass(frozen=True, slots=True)
class _Content:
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
    origin: _Origin = field(default_factory=_Origin)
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
class _Occasion:
    """What a scan knows before it looks at the files. ``is_start`` says that the source has given no state yet."""

    changes: Changes
    being_written: Container[str]
    now: float
    wall: float
    is_start: bool
    is_reload: bool = False
    is_polling: bool = False


@dataclass(frozen=True, slots=True)
class _Scan:
    contents: Mapping[str, _Content]
    again_seconds: float
    """Delay until the next scan, unless an event comes first."""
    unsettled: bool = False
    """A file that has never been read is still being written."""
    files_read: int = 0
    state: SourceState | None = None
    """The merged state; None if unchanged."""
    directory: tuple[int, ...] = ()
    """The device and inode of the directory."""
    is_partial: bool = False
    """A file has changed too recently to be read."""


class _Requests:
    """Lets other tasks ask for a scan, and wait for one that has begun after they asked."""

    def __init__(self) -> None:
        self.pause = trio.CancelScope()
        self._next: trio.Event | None = None
        self._begun: list[trio.Event] = []

    def ask(self) -> trio.Event:
        self._next = self._next or trio.Event()
        self.pause.cancel()
        return self._next

    def begin(self) -> bool:
        """Return whether this scan was asked for, or completes one that was."""
        self.pause = trio.CancelScope()
        if self._next is not None:
            self._begun.append(self._next)
            self._next = None
        return bool(self._begun)

    def answer(self) -> None:
        while self._begun:
            self._begun.pop().set()


class FileSource:
    """VIPs in a file, or in all ``*.toml`` and ``*.json`` of a directory; hidden files are ignored.

    Args:
        path: The file or directory. It need not exist yet, and may be replaced.
        kind: Format of a single file, one of :data:`FORMATS`; empty to detect it.
        name: The source's name; ``file:PATH`` by default.
        interpret: A parser for another format.
        suffixes: Which files of a directory to read.

    Raises:
        ConfigurationError: The path is invalid.
    """

    def __init__(
        self,
        path: Path | str,
        *,
        kind: str = "",
        name: str = "",
        interpret: Interpret | None = None,
        suffixes: Iterable[str] = (".toml", ".json"),
    ) -> None:
        if "\0" in str(path):
            raise ConfigurationError(None, "path", f"{str(path)!r} is not a path: it has a zero byte")
        self.path = Path(path).absolute()
        self.name = name or f"file:{self.path}"
        self.status = SourceStatus(
            counters=dict.fromkeys(("looks", "states", "failures", "files_read", "overflows", "watched"), 0)
        )
        self._kind = kind
        self._interpret = interpret or partial(read_text_as, kind)
        self._suffixes = frozenset(suffixes)
        self._contents: Mapping[str, _Content] = {}  # survives reopening the source
        self._last_directory: tuple[int, ...] = ()
        self._requests = _Requests()
        self.name_context = NameContext(str(self.path))
        """A node puts its own addresses and its saved ones here."""
        self.doubts_new_writes = False
        """Internal. Whether the first state removes nothing if a file has just been written in place.

        Only a reader that waits for further states may set it.
        """

    def states(self) -> AbstractAsyncContextManager[AsyncIterator[SourceState]]:
        return feeding(self._run)

    async def _run(self, latest: LatestState) -> None:
        def put(state: SourceState) -> None:
            self.status.counters["states"] += latest.put(state)

        names = FileNames(put, self.name_context)
        async with open_background() as nursery:
            nursery.start_soon(names.run)
            await self._watch(names)

    async def _watch(self, names: FileNames) -> None:
        changes = Changes(everything=True, names=set(), whole=set())
        published, counters = False, self.status.counters
        while True:
            directory = self._directory()
            overflows = 0
            is_ours = self._is_included if directory == self.path else partial(eq, self.path.name)
            with DirectoryWatch(directory, is_ours) as watch:
                while directory == self._directory():
                    wait = _UNWATCHED_SECONDS
                    if is_reload := self._requests.begin():  # a network file system may show old times until a file is opened
                        changes.names.update(Path(path).name for path in self._contents)
                    try:
                        watch.renew()
                        wall = time.time()  # noqa: TID251 - compared with times of files
                        now = trio.current_time()
                        occasion = _Occasion(
                            changes, set(watch.being_written), now, wall, not published, is_reload, bool(watch.unwatched)
                        )
                        scan = partial(self._scan, directory, self._contents, occasion)
                        result = await trio.to_thread.run_sync(scan, abandon_on_cancel=True)
                    except SourceError as error:
                        self._failed(str(error))
                        self._requests.answer()
                        if directory != self.path:
                            self._last_directory = ()  # the next directory may get the same inode
                    else:
                        self._last_directory = result.directory
                        self._contents, wait = result.contents, result.again_seconds
                        published |= self._publish(names, result, published=published)
                        if not result.is_partial:
                            self._requests.answer()
                    counters["watched"] = int(not watch.unwatched)
                    if watch.unwatched:
                        wait = min(wait, _UNWATCHED_SECONDS)
                    changes = Changes(everything=True, names=set(), whole=set())
                    with self._requests.pause:
                        changes = await watch.wait(wait)
                    counters["overflows"] += watch.overflows - overflows
                    overflows = watch.overflows
                changes.everything = True

    def _directory(self) -> Path:
        return self.path if self.path.is_dir() else self.path.parent

    def _failed(self, reason: str) -> None:
        self.status.counters["failures"] += 1
        self.status.failed(trio.current_time(), reason)

    def _publish(self, names: FileNames, scan: _Scan, *, published: bool) -> bool:
        self.status.counters["looks"] += 1
        self.status.counters["files_read"] += scan.files_read
        errors = [SourceProblem(path, content.complaint) for path, content in scan.contents.items() if content.error]
        if errors:
            more = f" (and {len(errors) - 1} more files)" if len(errors) > 1 else ""
            self._failed(f"{errors[0]}{more}")
            self.status.problem = errors[0]
        elif not scan.unsettled:
            self.status.good(trio.current_time())
        if not published and scan.unsettled:
            return False  # the file will settle shortly
        if scan.state is not None:
            names.take(scan.state, _named(scan.contents))
        return True

    # The methods below run in a thread and must not modify the source.

    def _scan(self, directory: Path, previous: Mapping[str, _Content], occasion: _Occasion) -> _Scan:
        unsettled, files_read, now, wall = False, 0, occasion.now, occasion.wall
        is_partial = False
        names, odd, is_young = self._names(directory, wall)
        identity = self._identify(directory, is_emptied=not names and any(content.vips for content in previous.values()))
        next_scan = _RENAME_GRACE_SECONDS if is_young else _RESCAN_SECONDS
        contents = {path: previous[path] if path in previous else self._ignored(path) for path in odd}
        # Paths are strings here, because making a Path takes longer than all the rest that is done for an unchanged file.
        prefix = f"{directory}".rstrip("/")
        for name in names:
            path = f"{prefix}/{name}"
            old = previous.get(path) or self._unread(occasion)
            try:
                status = os.stat(path)  # noqa: PTH116 - see above
                if _stamp(status) == old.stamp and name not in occasion.changes.names:
                    current = old
                else:
                    current = self._changed(path, status, old, occasion)
                    files_read += current.open_since is None
                if current is not old or current.awaits_quiet or current.open_since is not None:
                    current, seconds = _after_quiet(path, old, current, occasion)
                    next_scan = min(next_scan, seconds)
            except _UnsettledError:
                current, next_scan = replace(old, stamp=()), min(next_scan, _SETTLE_SECONDS)
                unsettled |= not old.ever_good
                is_partial = True
            except OSError as error:
                if isinstance(error, FileNotFoundError) and not Path(path).is_symlink():
                    continue  # deleted since it was listed
                current = replace(_closed(old), stamp=(), digest=b"", problems=(), error=f"cannot be read: {error.strerror}")
            contents[path] = current if current.missing_since is None else replace(current, missing_since=None)
        for key in previous.keys() - contents.keys():
            since = previous[key].missing_since
            gone = 0.0 if since is None else now - since
            if gone < _VANISH_SECONDS:
                contents[key] = replace(previous[key], stamp=(), missing_since=now if since is None else since)
                next_scan = min(next_scan, _VANISH_SECONDS - gone)
        if (count := sum(len(content.vips) for content in contents.values())) > VIPS_MAX:
            raise SourceError(f"{self.path}: there are {count} VIPs; the limit is {VIPS_MAX}")
        ordered = dict(sorted(contents.items()))
        same = not occasion.is_start and list(map(id, ordered.values())) == list(map(id, previous.values()))
        return _Scan(ordered, next_scan, unsettled, files_read, None if same else _merge(ordered), identity, is_partial)

    def _unread(self, occasion: _Occasion) -> _Content:
        return _Content(doubted_since=occasion.now if occasion.is_start and self.doubts_new_writes else None)

    def _changed(self, path: str, status: os.stat_result, old: _Content, occasion: _Occasion) -> _Content:
        """The content of a file that may have changed, by rule 1."""
        name, age = path.rpartition("/")[2], occasion.wall - status.st_ctime
        since = occasion.now - max(0.0, age) if old.open_since is None else old.open_since
        waited = occasion.now - since
        is_overdue = occasion.now >= since + WRITER_SECONDS
        if occasion.is_reload or is_overdue or _stamp(status) == old.stamp:
            return self._read_edit(path, status, old, occasion)
        has_only_new_time = _has_only_new_time(name, status, old, occasion.changes)
        if not is_being_written(path, was_seen_writing=name in occasion.being_written and not has_only_new_time):
            is_complete = name in occasion.changes.whole or has_only_new_time
            if abs(age) < _SETTLE_SECONDS and not is_complete:
                raise _UnsettledError
            return self._read_edit(path, status, old, occasion)
        if occasion.is_start and not old.ever_good:
            # A program may hand us its temporary file without closing it, and must not have to wait for its VIPs.
            content = self._read_edit(path, status, old, occasion)
            if not content.error and (self._kind or name.rpartition(".")[2]) == "json":
                return content  # JSON that was cut off is invalid
            return replace(content, stamp=(), open_since=since, is_awaited=True, is_unfinished=True)
        is_awaited = old.is_awaited or waited >= _WRITER_POLL_SECONDS
        if old.open_since is not None and old.is_awaited == is_awaited:
            return old  # the same object, so that the files are not merged again
        return replace(old, stamp=(), open_since=since, is_awaited=is_awaited)

    def _read_edit(self, path: str, status: os.stat_result, old: _Content, occasion: _Occasion) -> _Content:
        """Read a file, and note whether rule 5 applies to it."""
        content = self._read(Path(path), _closed(old), status)
        origin = _Origin(os.path.realpath(path), (status.st_dev, status.st_ino), status.st_size, status.st_mtime_ns)
        changes, file = occasion.changes, Path(path)
        is_same = origin.inode == old.origin.inode and content.digest == old.digest
        is_time_set = bool(content.digest) and status.st_mtime_ns != status.st_ctime_ns
        if occasion.is_reload or file.name in changes.moved:
            written_at = None
        elif is_same and (origin.modified_ns == old.origin.modified_ns or is_time_set):  # nothing was written
            origin = origin._replace(was_open=old.origin.was_open)
            written_at = old.origin.written_at
        elif file.name in changes.written:
            written_at = occasion.now
        elif file.parent.name in changes.moved or _looks_replaced(old.origin, origin, status, occasion):
            written_at = None
        else:
            origin = origin._replace(was_open=old.open_since is not None)
            written_at = occasion.now - max(0.0, occasion.wall - status.st_ctime)
        origin = origin._replace(written_at=written_at)
        return replace(content, origin=origin, waiting=old.waiting, doubted_since=old.doubted_since)

    def _identify(self, directory: Path, *, is_emptied: bool) -> tuple[int, ...]:
        """The directory's device and inode. Raises SourceError if the files are missing because it is another directory."""
        try:
            status = directory.stat()
        except OSError as error:
            raise SourceError(f"{directory}: cannot be read: {error.strerror}") from None
        identity = status.st_dev, status.st_ino
        if is_emptied and identity != self._last_directory:
            # An unmounted file system leaves such a directory, and so does a tool that is about to fill it again.
            raise SourceError(
                f"{directory} was replaced by an empty directory, so its VIPs stay; "
                f"to remove them, put a file there that has only a comment, such as empty{max(self._suffixes)}"
            )
        return identity

    def _names(self, directory: Path, wall: float) -> tuple[list[str], list[str], bool]:
        """Return the names of the files to read, the ignored paths to warn about, and whether another is too young for that."""
        if directory != self.path:
            try:
                self.path.lstat()
            except FileNotFoundError:
                raise SourceError(f"{self.path}: there is no such file or directory") from None
            except OSError as error:
                raise SourceError(f"{self.path}: cannot be read: {error.strerror}") from None
            return [self.path.name], [], False
        names: list[str] = []
        ages: dict[str, float] = {}
        try:
            with os.scandir(directory) as entries:
                for entry in entries:
                    if self._is_included(entry.name):
                        names.append(entry.name)
                    elif len(ages) < FILES_MAX and _is_odd(entry):
                        ages[str(directory / entry.name)] = wall - entry.stat().st_ctime
        except OSError as error:
            raise SourceError(f"{directory}: cannot be read: {error.strerror}") from None
        if len(names) > FILES_MAX:
            raise SourceError(f"{directory}: there are {len(names)} files; the limit is {FILES_MAX}")
        odd = [path for path, age in ages.items() if not 0 <= age < _RENAME_GRACE_SECONDS]
        return names, odd, len(odd) < len(ages)

    def _is_included(self, name: str) -> bool:
        if name.startswith("."):
            return False
        return os.path.splitext(name)[1].lower() in self._suffixes  # noqa: PTH122 - a Path takes five times as long

    def _ignored(self, path: str) -> _Content:
        reason = f"{IGNORED} file names in this directory must end in {' or '.join(sorted(self._suffixes))}"
        return _Content(problems=(SourceProblem(path, reason, kind="ignored"),), ever_good=True)

    def _read(self, path: Path, old: _Content, status: os.stat_result) -> _Content:
        stamp: tuple[int, ...] = ()
        digest = b""
        try:
            stamp, raw = _read_bytes(path)
            if stamp != _stamp(status):  # a writer has come since we looked for one
                raise _UnsettledError
            digest = blake2b(raw, digest_size=16).digest()
            if digest == old.digest:
                return replace(old, stamp=stamp)
            text = decode(raw, str(path))
            if not text.strip():  # typical of a full disk or a failed command
                raise ConfigurationError(
                    path, "", "it is empty; a file without VIPs must contain {} (JSON) or a comment (other formats)"
                )
            reading = self._interpret(text, path)
        except ConfigurationError as error:
            reason = ": ".join(filter(None, (error.key, error.reason)))
            return replace(old, stamp=stamp, digest=digest, problems=(), error=reason)
        vips = keep_last_good(reading.vips, reading.wrong, old.listing.vips)
        if reading.lacks_files:  # they may be installed later, so every scan reads it again
            stamp, digest = (), b""
        kept = {vip.key for vip in vips}.difference(vip.key for vip in reading.vips)
        old_named = old.listing.named
        named = {key: old_named[key] for key in kept & old_named.keys()} | dict(reading.named)
        return _Content(
            stamp, digest, vips, reading.problems, reading.wrong, ever_good=True, named=named, warnings=reading.warnings
        )


class _UnsettledError(Exception):
    """The file is being written."""


def _closed(content: _Content) -> _Content:
    return replace(content, open_since=None, is_awaited=False, is_unfinished=False)


def _has_only_new_time(name: str, status: os.stat_result, old: _Content, changes: Changes) -> bool:
    """Whether the time of modification was set after a file's close. inotify reports that as a write (fsnotify_change)."""
    if status.st_mtime_ns == status.st_ctime_ns:
        return False  # a write sets both times
    if old.open_since is not None and name not in changes.written:
        return False
    return name in changes.written or name in changes.moved or status.st_size == old.origin.size


def _looks_replaced(old: _Origin, new: _Origin, status: os.stat_result, occasion: _Occasion) -> bool:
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


def _after_quiet(path: str, old: _Content, content: _Content, occasion: _Occasion) -> tuple[_Content, float]:
    """Apply rule 5. Return the content, which is the same object if nothing has changed, and when to look again."""
    if content.open_since is not None:  # rule 1
        return content, min(_WRITER_POLL_SECONDS, max(0.0, content.open_since + WRITER_SECONDS - occasion.now))
    if content.error:  # rule 2
        return content, _RESCAN_SECONDS
    now, written_at = occasion.now, content.origin.written_at
    was_seen_writing = path.rpartition("/")[2] in occasion.being_written
    is_open = content.origin.was_open and is_being_written(path, was_seen_writing=was_seen_writing)
    quiet_seconds = WRITER_SECONDS if is_open else _QUIET_SECONDS
    if written_at is None or not written_at <= now < written_at + quiet_seconds:
        return replace(content, waiting=None, is_restless=False, doubted_since=None), _RESCAN_SECONDS
    longest_seconds = WRITER_SECONDS * (_OPEN_PATIENCE if is_open else 1)
    listing = with_lost_parts(old.listing, Listing(content.vips, content.named), now, longest_seconds)
    doubted_since = content.doubted_since
    if doubted_since is not None and now - doubted_since >= longest_seconds:
        doubted_since = None
    oldest = min(listing.missing_since.values(), default=now if doubted_since is None else doubted_since)
    updated = replace(
        content,
        waiting=listing if listing.missing_since else None,
        is_restless=now - oldest >= _NOT_QUIET_SECONDS,
        doubted_since=doubted_since,
    )
    if not updated.awaits_quiet:
        return updated, _RESCAN_SECONDS
    return content if updated == content else updated, min(written_at + quiet_seconds - now, _WRITER_POLL_SECONDS)


def _is_odd(entry: os.DirEntry[str]) -> bool:
    """Whether an ignored file may have been meant to be read."""
    if entry.name.startswith((".", "README")) or entry.name.endswith(_BACKUP_SUFFIXES):
        return False
    try:
        return stat.S_ISREG(entry.stat().st_mode)  # the entry keeps this result, so a second call cannot fail
    except OSError:  # deleted since it was listed
        return False


def _stamp(status: os.stat_result) -> tuple[int, ...]:
    return status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns


def _read_bytes(path: Path) -> tuple[tuple[int, ...], bytes]:
    # O_NONBLOCK: opening a FIFO, which is rejected below, must not wait for a writer.
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)
    with os.fdopen(descriptor, "rb") as file:
        status = os.fstat(descriptor)
        if not stat.S_ISREG(status.st_mode):
            raise ConfigurationError(path, "", "is not a file")
        if status.st_size > FILE_MAX_BYTES:
            raise ConfigurationError(path, "", f"it has {status.st_size} bytes; the limit is {FILE_MAX_BYTES}")
        raw = file.read(status.st_size + 1)
        if len(raw) != status.st_size or _stamp(os.fstat(descriptor)) != _stamp(status):
            raise _UnsettledError
    return _stamp(status), raw


def _merge(contents: Mapping[str, _Content]) -> SourceState:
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


def _described(contents: Mapping[str, _Content]) -> Iterator[tuple[str, VIP]]:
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


def _named(contents: Mapping[str, _Content]) -> dict[VIPKey, NamesOfVIP]:
    """The host names of each VIP, from the first file that has that VIP."""
    named = {path: content.listing.named for path, content in contents.items()}
    if not any(named.values()):
        return {}
    first = {vip.key: named[path] for path, vip in reversed(list(_described(contents)))}
    return {key: of_file[key] for key, of_file in first.items() if key in of_file}


def paths_read(source: FileSource) -> list[str]:
    """The files that a source has read, after their directory if it lists one."""
    files = [path for path, content in source._contents.items() if content.digest or content.vips]  # noqa: SLF001
    return list(dict.fromkeys([str(source.path), *files]))


def declare_complete(source: FileSource) -> trio.Event:
    """Make a source read its files by rule 6, as soon as it is open. The event is set when it has."""
    return source._requests.ask()  # noqa: SLF001


async def read_again(source: FileSource) -> bool:
    """Make an open source read its files now, and return whether they have changed. The caller sets the deadline."""

    def meaning() -> object:
        contents = source._contents.items()  # noqa: SLF001 - of this module
        return {path: (content.listing, content.problems, content.error) for path, content in contents}

    before = meaning()
    await declare_complete(source).wait()
    return meaning() != before


def from_spec(spec: SourceSpec) -> FileSource:
    """``file:/etc/minuteman/vips.d``; the option ``format`` is for files without a known extension."""
    return FileSource(spec.file(), kind=spec.choice("format", ("", *FORMATS)))
