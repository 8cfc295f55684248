"""VIPs in files, TOML or JSON: one file, or a directory of them.

1. A file is read only when complete: no writer has it open, and it was closed or moved into place, or has been unchanged for
   a moment. One that stays open is read after a minute. At the source's start it is read at once, but removes nothing.
2. An unreadable file keeps its last good content and blocks removals (:attr:`SourceState.unknown`). The status names the
   invalid line, and other files still apply.
3. Files are merged in name order, so the same files always give the same state. Of duplicate VIPs the first wins.
4. Deleting a file removes its VIPs. A directory that vanishes, or is replaced by an empty one, removes nothing.
5. A file that is written in place may get more from another command. So what it has lost stays until it has been quiet for two
   seconds: see :mod:`pyminuteman.sources.waiting_removals`.
6. A reload says that all files are complete. It waits neither for their writers nor for quiet.

Reading and parsing happen in a thread: 10,000 VIPs with five backends each take three seconds as TOML, half of it as JSON.
"""

import os
import stat
import time
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field, replace
from functools import partial
from hashlib import blake2b
from operator import eq
from pathlib import Path
from typing import Final

import trio

from pyminuteman._util.nurseries import open_background
from pyminuteman.errors import ConfigurationError
from pyminuteman.parsing.fields import Invalid
from pyminuteman.parsing.text import decode, key_in_text, key_with_line, lines_of, parse
from pyminuteman.sources.base import LatestState, SourceError, SourceProblem, SourceState, SourceStatus, feeding
from pyminuteman.sources.document import VIPS_MAX, keep_last_good, read_document
from pyminuteman.sources.file_contents import (
    WRITER_POLL_SECONDS,
    Content,
    Occasion,
    Origin,
    after_quiet,
    closed,
    has_only_new_time,
    host_names_of,
    looks_replaced,
    merged_state,
)
from pyminuteman.sources.host_names.backend_names import NamesOfVIP
from pyminuteman.sources.host_names.file_names import FileNames, NameContext
from pyminuteman.sources.inotify import Changes, DirectoryWatch
from pyminuteman.sources.options import SourceSpec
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


@dataclass(frozen=True, slots=True)
class _Scan:
    contents: Mapping[str, Content]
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
        self._contents: Mapping[str, Content] = {}  # survives reopening the source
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
                    wait, moved = _UNWATCHED_SECONDS, set[str]()
                    if is_reload := self._requests.begin():  # a network file system may show old times until a file is opened
                        changes.names.update(Path(path).name for path in self._contents)
                    try:
                        watch.renew()
                        wall = time.time()  # noqa: TID251 - compared with times of files
                        now = trio.current_time()
                        occasion = Occasion(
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
                        if result.is_partial:
                            moved = changes.moved  # the scan that reads those files must know how they came
                        else:
                            self._requests.answer()
                    counters["watched"] = int(not watch.unwatched)
                    if watch.unwatched:
                        wait = min(wait, _UNWATCHED_SECONDS)
                    changes = Changes(everything=True, names=set(), whole=set())
                    with self._requests.pause:
                        changes = await watch.wait(wait)
                    changes.moved |= moved - changes.written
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
            names.take(scan.state, host_names_of(scan.contents))
        return True

    # The methods below run in a thread and must not modify the source.

    def _scan(self, directory: Path, previous: Mapping[str, Content], occasion: Occasion) -> _Scan:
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
                    current, seconds = after_quiet(path, old, current, occasion)
                    next_scan = min(next_scan, seconds)
            except _UnsettledError:
                current, next_scan = replace(old, stamp=()), min(next_scan, _SETTLE_SECONDS)
                unsettled |= not old.ever_good
                is_partial = True
            except OSError as error:
                if isinstance(error, FileNotFoundError) and not Path(path).is_symlink():
                    continue  # deleted since it was listed
                current = replace(closed(old), stamp=(), digest=b"", problems=(), error=f"cannot be read: {error.strerror}")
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
        return _Scan(ordered, next_scan, unsettled, files_read, None if same else merged_state(ordered), identity, is_partial)

    def _unread(self, occasion: Occasion) -> Content:
        return Content(doubted_since=occasion.now if occasion.is_start and self.doubts_new_writes else None)

    def _changed(self, path: str, status: os.stat_result, old: Content, occasion: Occasion) -> Content:
        """The content of a file that may have changed, by rule 1."""
        name, age = path.rpartition("/")[2], occasion.wall - status.st_ctime
        since = occasion.now - max(0.0, age) if old.open_since is None else old.open_since
        waited = occasion.now - since
        is_overdue = occasion.now >= since + WRITER_SECONDS
        if occasion.is_reload or is_overdue or _stamp(status) == old.stamp:
            return self._read_edit(path, status, old, occasion)
        is_only_new_time = has_only_new_time(name, status, old, occasion.changes)
        if not is_being_written(path, was_seen_writing=name in occasion.being_written and not is_only_new_time):
            is_complete = name in occasion.changes.whole or is_only_new_time
            if abs(age) < _SETTLE_SECONDS and not is_complete:
                raise _UnsettledError
            return self._read_edit(path, status, old, occasion)
        if occasion.is_start and not old.ever_good:
            # A program may hand us its temporary file without closing it, and must not have to wait for its VIPs.
            content = self._read_edit(path, status, old, occasion)
            if not content.error and (self._kind or name.rpartition(".")[2]) == "json":
                return content  # JSON that was cut off is invalid
            return replace(content, stamp=(), open_since=since, is_awaited=True, is_unfinished=True)
        is_awaited = old.is_awaited or waited >= WRITER_POLL_SECONDS
        if old.open_since is not None and old.is_awaited == is_awaited:
            return old  # the same object, so that the files are not merged again
        return replace(old, stamp=(), open_since=since, is_awaited=is_awaited)

    def _read_edit(self, path: str, status: os.stat_result, old: Content, occasion: Occasion) -> Content:
        """Read a file, and note whether rule 5 applies to it."""
        content = self._read(Path(path), closed(old), status)
        origin = Origin(os.path.realpath(path), (status.st_dev, status.st_ino), status.st_size, status.st_mtime_ns)
        changes, file = occasion.changes, Path(path)
        is_same = origin.inode == old.origin.inode and content.digest == old.digest
        is_time_set = bool(content.digest) and status.st_mtime_ns != status.st_ctime_ns
        if occasion.is_reload or file.name in changes.moved:
            written_at = None
        elif is_same and (origin.modified_ns == old.origin.modified_ns or is_time_set):  # nothing was written
            written_at = old.origin.written_at
        elif file.name in changes.written:
            written_at = occasion.now
        elif file.parent.name in changes.moved or looks_replaced(old.origin, origin, status, occasion):
            written_at = None
        else:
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

    def _ignored(self, path: str) -> Content:
        reason = f"{IGNORED} file names in this directory must end in {' or '.join(sorted(self._suffixes))}"
        return Content(problems=(SourceProblem(path, reason, kind="ignored"),), ever_good=True)

    def _read(self, path: Path, old: Content, status: os.stat_result) -> Content:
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
        return Content(
            stamp, digest, vips, reading.problems, reading.wrong, ever_good=True, named=named, warnings=reading.warnings
        )


class _UnsettledError(Exception):
    """The file is being written."""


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
