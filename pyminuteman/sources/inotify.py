"""Watches a directory by inotify(7), without threads.

No change after :meth:`DirectoryWatch.renew` is missed: the next :meth:`DirectoryWatch.wait` names it, or reports that
everything may have changed (queue overflow, replaced directory). Memory is bounded.

The directory is watched rather than its files, because a file replaced by a rename is a new inode. The parent is watched too,
because the directory or a symlink to it may be replaced.
"""

import ctypes
import errno
import os
import struct
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple, Self

import trio

from pyminuteman._system.libc import libc
from pyminuteman.sources.base import SourceError

# sys/inotify.h
IN_MODIFY: Final = 0x2
IN_ATTRIB: Final = 0x4
IN_CLOSE_WRITE: Final = 0x8
IN_MOVED_FROM: Final = 0x40
IN_MOVED_TO: Final = 0x80
IN_CREATE: Final = 0x100
IN_DELETE: Final = 0x200
IN_DELETE_SELF: Final = 0x400
IN_MOVE_SELF: Final = 0x800
IN_UNMOUNT: Final = 0x2000
IN_Q_OVERFLOW: Final = 0x4000
IN_IGNORED: Final = 0x8000
IN_ONLYDIR: Final = 0x0100_0000

_INSIDE: Final = IN_ATTRIB | IN_CLOSE_WRITE | IN_MOVED_FROM | IN_MOVED_TO | IN_CREATE | IN_DELETE
_WHOLE: Final = IN_CLOSE_WRITE | IN_MOVED_TO
"""Events after which a file is complete."""
_BEGUN_OR_GONE: Final = IN_CREATE | IN_MOVED_FROM | IN_DELETE
_GONE: Final = IN_DELETE_SELF | IN_MOVE_SELF | IN_UNMOUNT | IN_IGNORED
_HEADER: Final = struct.Struct("=iIII")
_READ_BYTES: Final = 1 << 16
_NAMES_MAX: Final = 4096
"""Limit on the names kept between scans; above it, everything counts as changed."""
_HINTS: Final = {
    errno.EMFILE: "too many programs of this user watch files: raise the sysctl fs.inotify.max_user_instances",
    errno.ENOSPC: "too many files are watched by this user: raise the sysctl fs.inotify.max_user_watches",
}


class Event(NamedTuple):
    """One record of inotify(7). The name is empty when it is about the watched directory itself."""

    watch: int
    mask: int
    name: str


def parse_events(buffer: bytes) -> Iterator[Event]:
    """Parse the buffer of one read from an inotify descriptor."""
    at = 0
    while at < len(buffer):
        watch, mask, _cookie, size = _HEADER.unpack_from(buffer, at)
        at += _HEADER.size
        name = buffer[at : at + size].partition(b"\0")[0]
        at += size
        yield Event(watch, mask, os.fsdecode(name))


def _checked(result: int, path: str) -> int:
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, _HINTS.get(number, os.strerror(number)), path)
    return result


class Inotify:
    """An inotify instance; close it.

    Raises:
        OSError: No instance is available; the message has the fix.
    """

    def __init__(self) -> None:
        self._descriptor = _checked(libc().inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC), "inotify")

    def add(self, path: Path, mask: int) -> int:
        """Add or modify a watch, following symlinks. Return the watch descriptor.

        Raises:
            OSError: The path is missing, unreadable or (with IN_ONLYDIR) not a directory, or there are too many watches.
        """
        return _checked(libc().inotify_add_watch(self._descriptor, os.fsencode(path), ctypes.c_uint32(mask)), str(path))

    def remove(self, watch: int) -> None:
        """Remove a watch. It is not an error if the kernel has already removed it."""
        libc().inotify_rm_watch(self._descriptor, watch)

    async def read(self) -> list[Event]:
        while True:
            await trio.lowlevel.wait_readable(self._descriptor)
            try:
                return list(parse_events(os.read(self._descriptor, _READ_BYTES)))
            except BlockingIOError:
                continue

    def close(self) -> None:
        """End all watches. A second call does nothing."""
        if self._descriptor >= 0:
            trio.lowlevel.notify_closing(self._descriptor)
            os.close(self._descriptor)
            self._descriptor = -1


@dataclass(slots=True)
class Changes:
    """Possible changes in a directory since the last scan.

    Attributes:
        everything: Events were lost, or the directory was replaced.
        names: Files that had events.
        whole: The subset that is complete (closed, or moved here).
        moved: The subset that was moved here, and not written since. The directory's own name stands for the directory.
        written: The subset that was written and closed under this name.
    """

    everything: bool
    names: set[str]
    whole: set[str]
    moved: set[str] = field(default_factory=set, compare=False)
    written: set[str] = field(default_factory=set, compare=False)

    def __bool__(self) -> bool:
        return self.everything or bool(self.names)


class DirectoryWatch:
    """A watch on a directory, which may be created, deleted or replaced at any time. A context manager.

    Args:
        directory: The directory's path.
        follows_writes: Says for which names each write is a change. For the others, only the writer's close is.

    Attributes:
        being_written: Those of these names that have been written to, and not closed since.
        overflows: How often the kernel's queue overflowed.
        unwatched: The error that prevents watching, so that the caller has to poll; otherwise empty.
    """

    def __init__(self, directory: Path, follows_writes: Callable[[str], bool] | None = None) -> None:
        self.directory = directory
        self.being_written: set[str] = set()
        self._follows_writes = follows_writes
        self.overflows = 0
        self.unwatched = ""
        self._inotify: Inotify | None = None
        self._inside = self._above = -1
        self._watched: tuple[int, int] | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self._inotify is not None:
            self._inotify.close()
            self._inotify = None

    def renew(self) -> bool:
        """Watch the directory that is now at the path; call this before each scan. Return True if it was not watched yet.

        Raises:
            SourceError: The directory is missing. If its parent exists, :meth:`wait` reports its creation.
        """
        self.unwatched = ""
        try:
            if self._inotify is None:
                self._inotify = Inotify()
            if self._above < 0:
                self._above = self._inotify.add(self.directory.parent, _INSIDE | IN_DELETE_SELF | IN_MOVE_SELF | IN_ONLYDIR)
        except OSError as error:
            self.unwatched = error.strerror or str(error)
        try:
            status = self.directory.stat()
            there = (status.st_dev, status.st_ino)
            if there == self._watched and self._inside >= 0:
                return False
            self._forget()
            if self._inotify is not None:
                writes = IN_MODIFY if self._follows_writes else 0
                self._inside = self._inotify.add(self.directory, _INSIDE | writes | IN_DELETE_SELF | IN_MOVE_SELF | IN_ONLYDIR)
                self._watched = there
        except OSError as error:
            if error.errno not in _HINTS:
                self._forget()
                raise SourceError(f"{self.directory}: cannot be read: {error.strerror}") from None
            self.unwatched = error.strerror or str(error)
        return True

    def _forget(self) -> None:
        if self._inside >= 0 and self._inotify is not None and self._inside != self._above:
            self._inotify.remove(self._inside)
        self._inside, self._watched = -1, None
        self.being_written.clear()

    async def wait(self, seconds: float, *, quiet_seconds: float = 0.1, most_seconds: float = 1.0) -> Changes:
        """Wait up to ``seconds`` for an event, then collect more.

        Collecting ends after ``quiet_seconds`` of silence, or after ``most_seconds``.
        """
        changes = Changes(everything=False, names=set(), whole=set())
        inotify = self._inotify
        if inotify is None:
            await trio.sleep(seconds)
            return changes
        end = trio.current_time() + seconds
        while not changes:
            with trio.move_on_at(end) as scope:
                events = await self._read(inotify)
                self._take(events, changes)
                if not events:
                    await trio.sleep(quiet_seconds)  # a busy log in this directory must not wake us at each of its lines
            if scope.cancelled_caught:
                return changes
        end = trio.current_time() + most_seconds
        with trio.move_on_after(quiet_seconds) as scope:
            while True:
                if events := await self._read(inotify):
                    self._take(events, changes)
                    scope.deadline = min(end, trio.current_time() + quiet_seconds)
        return changes

    async def _read(self, inotify: Inotify) -> list[Event]:
        """The next events, without the writes that are not followed."""
        follows = self._follows_writes or (lambda _name: False)
        return [event for event in await inotify.read() if event.mask != IN_MODIFY or follows(event.name)]

    def _take(self, events: list[Event], changes: Changes) -> None:
        for event in events:
            if event.mask & IN_Q_OVERFLOW:
                self.overflows += 1
                self.being_written.clear()  # a close may be among the lost events
                changes.everything = True
            elif event.watch == self._inside and event.name:
                self._name(event, changes)
            elif event.watch == self._inside and event.mask & _GONE:
                self._forget()
                changes.everything = True
            elif event.watch == self._above:
                if not event.name and event.mask & _GONE and self._inotify is not None:
                    self._inotify.remove(self._above)
                    self._above = -1
                changes.everything |= event.name in {"", self.directory.name}
                if event.mask & IN_MOVED_TO and event.name == self.directory.name:
                    changes.moved.add(event.name)

    def _name(self, event: Event, changes: Changes) -> None:
        was_written = event.name in self.being_written
        if event.mask & (_WHOLE | _BEGUN_OR_GONE):
            self.being_written.discard(event.name)
        elif event.mask & IN_MODIFY and len(self.being_written) < _NAMES_MAX:
            self.being_written.add(event.name)
        if len(changes.names) >= _NAMES_MAX:
            changes.everything = True
            return
        changes.names.add(event.name)
        if event.mask & _WHOLE:
            changes.whole.add(event.name)
        elif event.mask & (_BEGUN_OR_GONE | IN_MODIFY):
            changes.whole.discard(event.name)
        if event.mask & IN_MOVED_TO:
            changes.moved.add(event.name)
            changes.written.discard(event.name)
        elif event.mask & IN_CLOSE_WRITE and was_written:  # touch closes a file too, but writes nothing
            changes.moved.discard(event.name)
            changes.written.add(event.name)
