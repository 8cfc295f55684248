"""Reads and writes the files of a state directory whose disk may be full or read-only.

1. A running node gives its state directory a *spare* directory under ``/run``, which is memory and outlasts the process.
2. What the disk refuses goes there. A spare file is always newer than the one on the disk, so it is the one that is read.
3. :func:`save_spares` moves the spare files to the disk. A reboot before that loses them.
4. Without a spare directory, the disk's error is raised.

All functions block, and are thread safe.
"""

import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from hashlib import blake2b
from pathlib import Path
from typing import Final

from pyminuteman._system.whole_file import write_whole

_RUNTIME_DIRECTORIES: Final = ("/run/minuteman", "/run")
_lock: Final = threading.Lock()
"""Keeps a spare file from being moved while it is read or replaced."""
_listeners: Final[list[Callable[[], object]]] = []


@contextmanager
def on_spare_file(listener: Callable[[], object]) -> Iterator[None]:
    """During the block, call ``listener`` whenever this process has written a spare file. The writer's thread calls it."""
    _listeners.append(listener)
    try:
        yield
    finally:
        _listeners.remove(listener)


def make_spare(directory: Path) -> None:
    """Give a directory a spare one, if this user may."""
    if spare_of(directory) is not None:
        return
    for candidate in _candidates(directory):
        with suppress(OSError):
            candidate.mkdir(mode=0o700)
            return


def remove_spare(directory: Path) -> None:
    """Remove a spare directory if it is empty."""
    if (spare := spare_of(directory)) is not None:
        with _lock, suppress(OSError):
            spare.rmdir()


def spare_of(directory: Path) -> Path | None:
    for candidate in _candidates(directory):
        if not os.access(candidate, os.R_OK | os.W_OK | os.X_OK):
            continue
        if candidate.is_symlink():
            continue  # doctor runs as root, and the daemon's user must not choose where it writes
        return candidate
    return None


def _candidates(directory: Path) -> Iterator[Path]:
    name = f"minuteman-unsaved-{blake2b(os.fsencode(os.path.realpath(directory)), digest_size=8).hexdigest()}"
    given = os.environ.get("RUNTIME_DIRECTORY", "").partition(":")[0]  # systemd lets a service write only there
    return (Path(parent, name) for parent in (given, *_RUNTIME_DIRECTORIES) if parent)


def newest(path: Path) -> Path:
    """Where a file's present content is."""
    spare = spare_of(path.parent)
    if spare is not None and os.path.lexists(spare / path.name):
        return spare / path.name
    return path


def read_state(path: Path, max_bytes: int = -1) -> bytes:
    """A file's present content. Raises OSError."""
    with _lock, open(newest(path), "rb", opener=_open_nonblocking) as file:
        return file.read(max_bytes)


def write_state(path: Path, content: bytes, *, hand_over: Callable[[int, Path], None] | None = None) -> OSError | None:
    """Write a file atomically, with mode 0600. Return the disk's error if the file has gone to the spare directory.

    Raises:
        OSError: The disk's error, if the file could not be written in either place.
    """
    spare = spare_of(path.parent)
    if spare is None:
        write_whole(path, content, hand_over=hand_over)
        return None
    with _lock:
        if os.path.lexists(spare / path.name):  # it must stay the newer one, even if we crash before it is removed
            with suppress(OSError):
                write_whole(spare / path.name, content, hand_over=hand_over)
        try:
            write_whole(path, content, hand_over=hand_over)
        except OSError as error:
            try:
                write_whole(spare / path.name, content, hand_over=hand_over)
            except OSError:
                raise error from None
            for listener in _listeners.copy():  # another thread may change the list
                listener()
            return error
        (spare / path.name).unlink(missing_ok=True)
        return None


def remove_state(path: Path) -> None:
    """Remove a file from both places. Raises OSError."""
    with _lock:
        for file in (newest(path), path):
            if os.path.lexists(file):
                file.unlink()


def save_spares(directory: Path) -> dict[str, OSError]:
    """Move the spare files to their directory, and return the errors of those that stay, by name."""
    spare = spare_of(directory)
    if spare is None:
        return {}
    errors: dict[str, OSError] = {}
    for path in sorted(spare.glob("*.json")):  # not a lock, and not a file that is still being written
        try:
            with _lock:
                directory.mkdir(mode=0o700, parents=True, exist_ok=True)
                write_whole(directory / path.name, path.read_bytes())
                path.unlink()
        except OSError as error:
            if os.path.lexists(path):  # otherwise its writer has reached the disk meanwhile
                errors[path.name] = error
    return errors


def _open_nonblocking(path: str, flags: int) -> int:
    # Opening a FIFO would block otherwise.
    return os.open(path, flags | os.O_NONBLOCK)
